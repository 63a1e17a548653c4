"""flip.py IMAGE OFFSET FILE...: flips a bit of each file in the image of its disk, below the file system."""

import fcntl
import os
import struct
import sys

FIEMAP = 0xC020660B
FIEMAP_SYNC = 1


def physical(fd: int, offset: int) -> int:
    request = bytearray(struct.pack("QQIIII", offset, 1, FIEMAP_SYNC, 0, 1, 0) + bytes(56))
    fcntl.ioctl(fd, FIEMAP, request)
    logical, start, length = struct.unpack_from("QQQ", request, 32)
    assert logical <= offset < logical + length, "the file has no block there"
    return int(start + offset - logical)


def main(image: str, offset: int, paths: list[str]) -> None:
    disk = os.open(image, os.O_RDWR)
    for path in paths:
        fd = os.open(path, os.O_RDONLY)
        at = physical(fd, offset)
        os.pwrite(disk, bytes([os.pread(disk, 1, at)[0] ^ 0x10]), at)
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
        os.close(fd)


main(sys.argv[1], int(sys.argv[2]), sys.argv[3:])
