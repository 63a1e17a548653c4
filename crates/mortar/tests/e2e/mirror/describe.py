"""Prints all that a mirror must keep of a tree, a line for each name: describe.py FOLDER."""

import hashlib
import os
import stat
import sys

first_names: dict[int, str] = {}


def describe(path: str) -> None:
    facts = os.lstat(path)
    words = [ascii(path), oct(facts.st_mode), f"{facts.st_uid}:{facts.st_gid}", str(facts.st_mtime_ns)]
    if stat.S_ISLNK(facts.st_mode):
        words.append(ascii(os.readlink(path)))
    else:
        names = sorted(name for name in os.listxattr(path) if name.startswith(("user.", "system.posix")))
        words += [f"{name}={os.getxattr(path, name).hex()}" for name in names]
    if stat.S_ISREG(facts.st_mode):
        with open(path, "rb") as file:
            words += [str(facts.st_size), hashlib.file_digest(file, "sha1").hexdigest()]
        words += [f"links={facts.st_nlink}", ascii(first_names.setdefault(facts.st_ino, path))]
    print(*words)
    if stat.S_ISDIR(facts.st_mode):
        for name in sorted(os.listdir(path)):
            describe(os.path.join(path, name))


os.chdir(sys.argv[1])
describe(".")
