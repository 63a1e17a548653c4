"""What a feature costs: the rate of small pieces of work in one folder, divided by their rate in another.

Usage: ratio.py WITH WITHOUT [ROUNDS [COMMAND]]. The folders take turns, because the speed of a machine drifts. COMMAND
runs before each piece of work, with a number as $1, for example to take a snapshot.
"""

import os
import random
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

MAILS = 100
IMAGE_BYTES = 32 << 20
ARCHIVE = tempfile.NamedTemporaryFile()


def store(path: Path, data: bytes, is_synced: bool) -> None:
    with path.open("wb", buffering=0) as file:
        file.write(data)
        if is_synced:
            os.fsync(file.fileno())


def mails(folder: Path) -> None:
    for number in range(MAILS):
        store(folder / f"draft{number}", b"x" * 4000, True)
        (folder / f"draft{number}").rename(folder / f"{number}.")


def flags_and_removals(folder: Path) -> None:
    for number in range(MAILS):
        (folder / f"{number}.").rename(folder / f"{number}.S")
    for number in range(MAILS):
        (folder / f"{number}.S").unlink()


def creates(folder: Path) -> None:
    for number in range(400):
        store(folder / f"file{number}", b"x" * 8192, False)


def untar(folder: Path) -> None:
    subprocess.check_call(["tar", "-C", folder, "-xf", ARCHIVE.name])


def stream(folder: Path) -> None:
    store(folder / "image", b"x" * IMAGE_BYTES, True)


def overwrites(folder: Path) -> None:
    with (folder / "image").open("r+b", buffering=0) as file:
        for offset in random.sample(range(0, IMAGE_BYTES, 64 << 10), 100):
            os.pwrite(file.fileno(), b"y" * 4096, offset)
            os.fdatasync(file.fileno())


def sync(folder: Path) -> None:
    opened = os.open(folder, os.O_RDONLY)
    os.fsync(opened)
    os.close(opened)


def seconds(work: Callable[[Path], None], folder: Path) -> float:
    began = time.monotonic()
    work(folder)
    sync(folder)
    return time.monotonic() - began


def main(with_it: str, without: str, rounds: str = "24", command: str = "true") -> None:
    subprocess.check_call(["tar", "-C", "/usr/include", "-cf", ARCHIVE.name, "linux"])
    folders = [Path(with_it) / "ratio", Path(without) / "ratio"]
    works = [mails, flags_and_removals, creates, untar, stream, overwrites]
    ratios: dict[str, list[float]] = {work.__name__: [] for work in works}
    for turn in range(int(rounds)):
        for folder in folders:
            folder.mkdir()
        for number, work in enumerate(works, turn * len(works)):
            subprocess.check_call(["sh", "-c", command, "sh", str(number)], stdout=subprocess.DEVNULL)
            took = {folder: seconds(work, folder) for folder in folders[:: 1 if turn % 2 else -1]}
            ratios[work.__name__].append(took[folders[1]] / took[folders[0]])
        for folder in folders:
            shutil.rmtree(folder)
            sync(folder.parent)
    for name, measured in ratios.items():
        low, median, high = statistics.quantiles(measured)
        print(f"{name:20} median {median:.2f}, quartiles {low:.2f} to {high:.2f}")


main(*sys.argv[1:])
