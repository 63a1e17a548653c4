"""Random changes of a tree, and a judge of lists of changes.

churn.py change FOLDER SEED COUNT
churn.py judge OLDER NEWER LIST      LIST is what `snapshot diff` has printed for the two trees
"""
import os
import random
import shutil
import stat
import sys


def paths(top: str) -> list[str]:
    return sorted(os.path.join(above, name) for above, dirs, files in os.walk(top) for name in dirs + files)


def change(top: str, chance: random.Random) -> None:
    known = paths(top)
    dirs = [top] + [path for path in known if os.path.isdir(path) and not os.path.islink(path)]
    old, new = chance.choice(known or [top + "/none"]), f"{chance.choice(dirs)}/n{chance.randrange(6)}"
    step = chance.randrange(16)
    if step < 3:
        with open(new, "xb") as file:
            file.write(chance.randbytes(chance.randrange(100_000)))
    elif step < 5:
        os.mkdir(new)
    elif step < 8:
        os.rename(old, new)
    elif step == 8:
        os.link(old, new, follow_symlinks=False)
    elif step == 9:
        os.symlink("nowhere", new)
    elif step == 10:
        shutil.rmtree(old) if old in dirs and len(paths(old)) < 6 else os.unlink(old)
    elif step < 13:
        with open(old, "r+b") as file:
            file.seek(chance.choice([0, 70_000, 4 << 20, 9 << 20]))
            file.write(chance.randbytes(5000))
    elif step == 13:
        os.truncate(old, chance.choice([0, 1000, 5 << 20]))
    elif step == 14:
        os.chown(old, chance.randrange(3), 0, follow_symlinks=False)
        os.chmod(old, chance.choice([0o700, 0o2755, 0o644]))
    else:
        os.setxattr(old, f"user.{chance.randrange(2)}", chance.randbytes(4))


def facts(top: str) -> dict[str, tuple[object, ...]]:
    def of(path: str) -> tuple[object, ...]:
        found = os.lstat(path)
        contents = open(path, "rb").read() if stat.S_ISREG(found.st_mode) else None
        names = [] if os.path.islink(path) else sorted(os.listxattr(path))
        return found.st_mode, found.st_uid, hash(contents), [os.getxattr(path, name) for name in names]

    return {path[len(top) :]: of(path) for path in paths(top)}


def judge(older: str, newer: str, lines: list[str]) -> None:
    """What is in the newer tree is listed as added or modified, or is as it was under its former path."""
    before, after = facts(older), facts(newer)
    listed = {sign: [line[2:].rstrip("/") for line in lines if line[0] == sign] for sign in "+-MR"}
    renamed = {new: old.rstrip("/") for old, new in (line.split(" -> ") for line in listed["R"])}

    def former(path: str) -> str:
        above, _, name = path.rpartition("/")
        return renamed.get(path) or (f"{former(above)}/{name}" if path else "")

    for path, found in after.items():
        assert path in listed["+"] + listed["M"] or before.get(former(path)) == found, f"{path} is not listed"
    kept = {former(path) for path in after if path not in listed["+"]} | set(listed["M"])
    assert set(before) <= kept | set(listed["-"]), f"not listed: {set(before) - kept - set(listed['-'])}"
    assert set(listed["-"]) <= set(before) and set(listed["+"] + listed["M"]) <= set(after) | {""}


if sys.argv[1] == "change":
    chance = random.Random(int(sys.argv[3]))
    for _ in range(int(sys.argv[4])):
        try:
            change(sys.argv[2], chance)
        except OSError as error:
            assert error.errno in (1, 2, 17, 20, 21, 22, 39), error
else:
    judge(sys.argv[2], sys.argv[3], open(sys.argv[4]).read().splitlines())
