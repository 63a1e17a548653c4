"""Mail-like work on a spool, and a ledger of what it was promised.

faults.py SPOOL ORDERS BRICK...: several folders at once are written to, each by a thread of its own. An operation that
succeeds, with the fsync that makes it last, is a promise; one that fails may have happened or not. The file ORDERS has one line:
"hold N" stops the work between two operations ("held hold N" is the answer), "check N" compares everything with the promises, on
the mount and on every brick, and lets the work go on ("checked PROMISES check N"); what was lost ends it. "check-power N" does so
after a power cut of all disks. "ready" is said when the folders are there.
"""
import errno
import os
import random
import sys
import threading
import time

spool, orders, bricks = sys.argv[1], sys.argv[2], sys.argv[3:]
FILES_MAX = 40


def compared(found, promised):
    """Describes how a content differs, to help with debugging."""
    same = next((at for at, pair in enumerate(zip(found, promised)) if pair[0] != pair[1]), min(len(found), len(promised)))
    rest = found[same:]
    if rest and not any(rest):
        return f"equal up to {same}, then zeros"
    if rest and found.endswith(promised[same - len(rest):same]):
        return f"equal up to {same}, then its last {len(rest)} bytes again"
    return f"equal up to {same}, then {len(rest)} others; {promised.find(rest[:16])} is where they belong"


def is_torn(found, content, kept, lost_power):
    """Whether an append of which nothing was promised may have left this. The first `kept` bytes were promised. Where the power
    went between an append and its sync, ext4 may have the new length and zeros."""
    if len(found) < kept or len(found) > len(content):
        return False
    there = found.rstrip(b"\0") if lost_power else found
    return content.startswith(there if len(there) > kept else found[:kept])


class Folder:
    def __init__(self, name):
        self.name, self.chance = name, random.Random(name)
        # `files` is certain: name -> content. `doubts` holds failed operations, each with the names and content it may
        # have left.
        self.files, self.doubts, self.count, self.promises = {}, [], 0, 0
        # The operations that failed in this round, to help with debugging.
        self.failures = []
        self.mutex = threading.Lock()
        os.mkdir(f"{spool}/{name}")

    def path(self, name):
        return f"{spool}/{self.name}/{name}"

    def sync(self):
        fd = os.open(f"{spool}/{self.name}", os.O_RDONLY)
        try:
            os.fsync(fd)
        finally:
            os.close(fd)

    def write(self, name, flags, data):
        fd = os.open(self.path(name), os.O_WRONLY | flags, 0o600)
        try:
            if os.write(fd, data) != len(data):
                raise OSError("a short write")
            os.fsync(fd)
        finally:
            os.close(fd)

    def step(self):
        """One operation. Whatever fails leaves its names in doubt until the next check."""
        name = self.chance.choice(sorted(self.files)) if self.files else None
        kind = self.chance.random()
        if name is None or (kind < 0.4 and len(self.files) < FILES_MAX):
            self.count += 1
            name, data = f"m{self.count}", self.data()
            self.attempt([name], [data], may_lack=True, torn=True, work=lambda: self.write(name, os.O_CREAT | os.O_EXCL, data))
            return
        old = self.files.pop(name)
        if kind < 0.6:
            more = self.data()
            self.attempt([name], [old + more], may_lack=False, torn=len(old), work=lambda: self.write(name, os.O_APPEND, more))
        elif kind < 0.8:
            self.count += 1
            new = f"r{self.count}"
            self.attempt([new, name], [old], may_lack=False, work=lambda: os.rename(self.path(name), self.path(new)))
        else:
            self.attempt([name], [old], may_lack=True, gone=True, work=lambda: os.unlink(self.path(name)))

    def attempt(self, names, contents, may_lack, work, torn=None, gone=False):
        try:
            work()
            self.sync()
        except OSError as error:
            self.doubts.append((names, contents[0], may_lack, torn))
            self.failures.append(f"{self.name}/{names[0]}: to make it {len(contents[0])} bytes failed with {error!r}")
            time.sleep(0.02)
            return
        self.promises += 1
        if not gone:
            self.files[names[0]] = contents[0]

    def data(self):
        return self.chance.randbytes(self.chance.choice([1, 500, 4096, 20000]))

    def run(self):
        while True:
            with self.mutex:
                self.step()
            time.sleep(0.001)

    def found(self, root):
        found = {}
        for name in os.listdir(f"{root}/{self.name}"):
            with open(f"{root}/{self.name}/{name}", "rb") as file:
                found[name] = file.read()
        return found

    def found_again(self):
        """The files on the mount. Retries, because the mount may not have reconnected to the bricks yet."""
        end = time.monotonic() + 10
        while True:
            try:
                return self.found(spool)
            except OSError as error:
                if error.errno != errno.ENOTCONN or time.monotonic() > end:
                    raise
            time.sleep(0.05)

    def check(self, lost_power):
        """What is wrong, as lines."""
        wrong, found = [], self.found_again()
        for names, content, may_lack, torn in self.doubts:
            there = [name for name in names if name in found]
            if not there and not may_lack:
                wrong.append(f"{self.name}: none of {names} is left")
            # They are one file: what is appended to one would show in the other, in a round that is not to blame.
            if len(there) > 1:
                wrong.append(f"{self.name}: a failed rename left both of {names}")
            for name in there:
                kept = 0 if torn is True else len(content) if torn is None else torn
                if not is_torn(found[name], content, kept, lost_power):
                    how = compared(found[name], content)
                    wrong.append(f"{self.name}/{name}: not what was written ({len(found[name])} of {len(content)} bytes): {how}")
                self.files[name] = found[name]
        if self.doubts:
            self.make_last()
        self.doubts = []
        wrong += self.differences("the mount", found)
        for brick in bricks:
            wrong += self.differences(brick, self.found(brick))
        if wrong:
            wrong += self.failures
            time.sleep(2)
            wrong += [f"2 s later: {line}" for line in self.differences("the mount", self.found(spool))]
        self.failures = []
        return wrong

    def make_last(self):
        """Syncs all files: what failed operations left may be in memory only, and counts as promised from now on."""
        for name in self.files:
            fd = os.open(self.path(name), os.O_RDONLY)
            try:
                os.fsync(fd)
            finally:
                os.close(fd)
        self.sync()

    def differences(self, where, found):
        for name in sorted(self.files.keys() | found.keys()):
            if self.files.get(name) != found.get(name):
                size = lambda files: f"{len(files[name])} bytes" if name in files else "nothing"
                how = compared(found[name], self.files[name]) if name in found and name in self.files else "one is missing"
                yield f"{self.name}/{name}: {size(found)} on {where}, promised {size(self.files)}: {how}"


def fail(args):
    """Exits on an exception in a thread, which would otherwise look like a load without errors."""
    print(f"{args.exc_type.__name__}: {args.exc_value}", flush=True)
    os._exit(1)


threading.excepthook = fail
folders = [Folder(f"folder{number}") for number in range(3)]
for folder in folders:
    threading.Thread(target=folder.run, daemon=True).start()
print("ready", flush=True)
last = ""
while True:
    time.sleep(0.005)
    with open(orders) as file:
        order = file.read()
    if not order.endswith("\n") or order == last:
        continue
    last = order
    if order.startswith("hold"):
        for folder in folders:
            folder.mutex.acquire()
        print("held", order, end="", flush=True)
        continue
    lost_power = order.startswith("check-power")
    wrong = [line for folder in folders for line in folder.check(lost_power)]
    if wrong:
        print("\n".join(wrong), flush=True)
        os._exit(1)
    print("checked", sum(folder.promises for folder in folders), order, end="", flush=True)
    for folder in folders:
        folder.mutex.release()
