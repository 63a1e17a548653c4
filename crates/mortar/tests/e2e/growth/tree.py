"""A tree of files whose names and contents are known, for volumes that grow, shrink and break meanwhile.

tree.py make ROOT LEDGER FILES: writes the files and the ledger, a line "SHA256 PATH" each.
tree.py check ROOT LEDGER: every file is there with its contents, listed once, and nothing else is.
tree.py watch ROOT LEDGER STOP: lists everything again and again until the file STOP exists; prints how often.

tree.py look ROOT LEDGER STOP: the same by looking every name up, without listings.

A directory is listed brick by brick, so a listing may miss a file that moves to a brick that was listed before. While files
move, a file that a listing misses must be there when it is looked up. GlusterFS's client may also list such a file twice.
"""
import collections
import hashlib
import os
import sys
import time

PER_FOLDER = 100


def content(number):
    """Of up to 16 KiB, a few of them empty, no two of the same length and contents."""
    return (f"file {number}\n".encode() * 1400)[: number * 7919 % 16384]


def make(root, ledger, files):
    with open(ledger, "w") as lines:
        for number in range(files):
            folder = f"{root}/{number // PER_FOLDER}/cur"
            if number % PER_FOLDER == 0:
                os.makedirs(folder)
            path, body = f"{folder}/{number}.mail:2,S", content(number)
            with open(path, "wb") as file:
                file.write(body)
            lines.write(f"{hashlib.sha256(body).hexdigest()} {path}\n")


def read(ledger):
    with open(ledger) as lines:
        return {path: digest for digest, path in (line.rstrip("\n").split(" ", 1) for line in lines)}


def names(root):
    """Every file that readdir lists, including duplicates."""
    found = []
    for mailbox in os.listdir(root):
        folder = f"{root}/{mailbox}/cur"
        found.extend(f"{folder}/{name}" for name in os.listdir(folder))
    return found


def compare(found, wanted, when):
    count = collections.Counter(found)
    twice = sorted(path for path, times in count.items() if times > 1)
    missing, foreign = sorted(wanted.keys() - count.keys()), sorted(count.keys() - wanted.keys())
    if twice or missing or foreign:
        sys.exit(
            f"{when}: {len(twice)} twice {twice[:5]}, {len(missing)} missing {missing[:5]}, "
            f"{len(foreign)} foreign {foreign[:5]}"
        )


def check(root, ledger):
    wanted = read(ledger)
    compare(names(root), wanted, "check")
    for path, digest in wanted.items():
        with open(path, "rb") as file:
            found = hashlib.sha256(file.read()).hexdigest()
        if found != digest:
            sys.exit(f"{path}: {os.stat(path)} has {found}, wanted {digest}")
    print(f"{len(wanted)} files as written")


def rounds(stop):
    """Yields round numbers until the file `stop` exists. Pauses after each: rebalance slows down on a busy volume."""
    number = 0
    while not os.path.exists(stop):
        began = time.monotonic()
        yield number
        number += 1
        time.sleep(time.monotonic() - began)


def watch(root, ledger, stop):
    wanted, times, moving = read(ledger), 0, 0
    for times in rounds(stop):
        found = names(root)
        passed = [path for path in wanted.keys() - set(found) if os.path.exists(path)]
        compare(found + passed, wanted, f"listing {times}")
        moving += len(passed)
    print(f"{times + 1} listings that missed {moving} moving files")


def refusal(path):
    """The error of looking `path` up, or None."""
    try:
        os.stat(path)
    except OSError as error:
        return str(error)


def look(root, ledger, stop):
    wanted, times = read(ledger), 0
    for times in rounds(stop):
        refused = [reason for reason in map(refusal, wanted) if reason]
        if refused:
            sys.exit(f"round {times}: {len(refused)} refused {refused[:5]}")
    print(f"{times + 1} rounds of lookups")


command, root, ledger, *rest = sys.argv[1:]
if command == "make":
    make(root, ledger, int(rest[0]))
elif command == "check":
    check(root, ledger)
elif command == "look":
    look(root, ledger, rest[0])
else:
    watch(root, ledger, rest[0])
