"""Changes a tree at random: churn.py FOLDER SEED COUNT. Names come from a small set, so that they collide and swap."""

import errno
import os
import random
import shutil
import stat
import struct
import sys
from collections.abc import Callable

NAMES = ["a", "b", "c", "d", "e", "f", "g h", "ü", os.fsdecode(b"\xff\n")]
MIB = 1 << 20
# What comes of choosing paths blindly.
HARMLESS = {errno.EEXIST, errno.ENOTEMPTY, errno.EINVAL, errno.EISDIR, errno.ENOTDIR, errno.ENOENT, errno.ENODATA}


class Churn:
    def __init__(self, root: str, seed: int) -> None:
        self.root = root
        self.chance = random.Random(seed)

    def folder(self) -> str:
        path = self.root
        while self.chance.random() < 0.75:
            below = sorted(entry.path for entry in os.scandir(path) if entry.is_dir(follow_symlinks=False))
            if not below:
                break
            path = self.chance.choice(below)
        return path

    def name(self) -> str:
        return os.path.join(self.folder(), self.chance.choice(NAMES))

    def file(self) -> str:
        files = sorted(entry.path for entry in os.scandir(self.folder()) if entry.is_file(follow_symlinks=False))
        if not files:
            raise FileNotFoundError(errno.ENOENT, "no file there")
        return self.chance.choice(files)

    def offset(self) -> int:
        return self.chance.choice([0, 1, 4095, 70_000, 4 * MIB - 3, 9 * MIB + 5])

    def contents(self) -> bytes:
        size = self.chance.choice([1, 100, 4096, 9000, 200_000])
        return bytes(size) if self.chance.random() < 0.2 else self.chance.randbytes(size)

    def create(self) -> None:
        with open(self.name(), "xb") as file:
            file.write(self.contents())

    def write(self) -> None:
        with open(self.file(), "r+b") as file:
            file.seek(self.offset())
            file.write(self.contents())

    def append(self) -> None:
        with open(self.file(), "ab") as file:
            file.write(self.contents())

    def swap(self) -> None:
        """A folder changes places with the one that it is in."""
        child = self.folder()
        parent = os.path.dirname(child)
        if self.root not in (child, parent):
            os.rename(child, parent + "~")
            os.rename(parent, os.path.join(parent + "~", f"was{self.chance.random()}"))
            os.rename(parent + "~", parent)

    def move_folder(self) -> None:
        if (path := self.folder()) != self.root:
            os.rename(path, self.name())

    def remove_folder(self) -> None:
        if (path := self.folder()) != self.root and self.chance.random() < 0.1:
            shutil.rmtree(path)

    def set_acl(self) -> None:
        entries = [(1, 7, -1), (2, 5, self.chance.randrange(1000)), (4, 5, -1), (16, 5, -1), (32, 0, -1)]
        value = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
        if self.chance.random() < 0.5:
            os.setxattr(self.file(), "system.posix_acl_access", value)
        else:
            os.setxattr(self.folder(), "system.posix_acl_default", value)

    def step(self) -> None:
        chance = self.chance
        changes: list[Callable[[], None]] = [
            *[self.create] * 4,
            *[self.write, self.append, lambda: os.mkdir(self.name()), lambda: os.rename(self.file(), self.name())] * 2,
            self.swap,
            self.remove_folder,
            self.set_acl,
            self.move_folder,
            lambda: os.unlink(self.name()),
            lambda: os.link(self.file(), self.name()),
            lambda: os.symlink(chance.choice(NAMES), self.name()),
            lambda: os.mknod(self.name(), stat.S_IFIFO | 0o640),
            lambda: os.truncate(self.file(), self.offset()),
            lambda: os.chown(self.name(), chance.randrange(50), chance.randrange(50), follow_symlinks=False),
            lambda: os.chmod(chance.choice([self.file, self.folder])(), chance.choice([0o755, 0o2750, 0o4711, 0o1777])),
            lambda: os.setxattr(chance.choice([self.file, self.folder])(), "user.k", self.contents()[:60]),
            lambda: os.removexattr(self.file(), "user.k"),
        ]
        try:
            chance.choice(changes)()
        except OSError as error:
            if error.errno not in HARMLESS:
                raise


churn = Churn(sys.argv[1], int(sys.argv[2]))
for _ in range(int(sys.argv[3])):
    churn.step()
