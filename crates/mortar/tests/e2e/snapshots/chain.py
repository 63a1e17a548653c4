"""A numbered chain of files, which several hosts write in turns: chain.py write FOLDER TURN, or check FOLDER."""

import os
import sys
import time
from pathlib import Path

HOSTS = 2


def write(folder: Path, turn: int) -> None:
    """Makes every second link when it sees the one before, as a mail is delivered, and notes it in a shared page."""
    number = turn
    page = os.open(folder / "page", os.O_WRONLY | os.O_CREAT)
    while not (folder / "stop").exists():
        if number > 0 and not (folder / f"{number - 1}.").exists():
            time.sleep(0.002)
            continue
        (folder / f"draft{number}").write_text(f"{number}\n" * 500)
        os.pwrite(page, b"%8d" % number, 0)
        (folder / f"draft{number}").rename(folder / f"{number}.")
        number += HOSTS


def check(folder: Path) -> None:
    """Prints the chain's length, if the folder is as it was at one moment."""
    names = os.listdir(folder)
    numbers = sorted(int(name[:-1]) for name in names if name.endswith("."))
    length = len(numbers)
    assert numbers == list(range(length)), f"a gap in {numbers}"
    drafts = [name for name in names if name.startswith("draft")]
    assert drafts in ([], [f"draft{length}"]), f"{drafts} beside {length} links"
    for number in numbers:
        assert (folder / f"{number}.").read_text() == f"{number}\n" * 500, number
    noted = int((folder / "page").read_text() or -1)
    assert noted == length - 1 or (drafts and noted == length), f"the page has {noted} beside {length} links"
    print(length)


if sys.argv[1] == "write":
    write(Path(sys.argv[2]), int(sys.argv[3]))
else:
    check(Path(sys.argv[2]))
