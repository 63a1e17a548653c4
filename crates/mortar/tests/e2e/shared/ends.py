"""ends.py HERE THERE: the owner of a lock finds the end of the file where the last owner left it.

HERE and THERE are one directory on two hosts. The races are short, so each case repeats for some seconds."""
import fcntl, itertools, mmap, multiprocessing, os, random, sys, time
from collections.abc import Callable, MutableSequence

SECONDS = 10
hosts = sys.argv[1:]
processes = multiprocessing.get_context('fork')


def append(file: int, end: int) -> int:
    os.pwrite(file, b'record\n', end)
    os.fsync(file)
    return end + 7


def rewrite(file: int, _end: int) -> int:
    size = random.randrange(5000, 14000)
    os.ftruncate(file, size)
    os.pwrite(file, bytes(size), 0)
    return size


def take_turns(path: str, size: MutableSequence[int], change: Callable[[int, int], int], turns: int) -> None:
    random.seed()
    file = os.open(path, os.O_RDWR)
    for _ in range(turns):
        time.sleep(random.choice([0.002, 0.02]))
        fcntl.lockf(file, fcntl.LOCK_EX)
        end = os.lseek(file, 0, os.SEEK_END)
        assert end == size[0], f'{path} ends at {end}, not at {size[0]}'
        size[0] = change(file, end)
        fcntl.lockf(file, fcntl.LOCK_UN)


def reopen(path: str, size: MutableSequence[int], until: float) -> None:
    """An open(2) meets the truncation of the other host, which then lets the file grow again."""
    random.seed()
    while time.monotonic() < until:
        with open(path, 'r+b', buffering=0) as file:
            fcntl.lockf(file, fcntl.LOCK_EX)
            end = file.seek(0, os.SEEK_END)
            assert end == size[0], f'{path} ends at {end}, not at {size[0]}'
            if random.random() < 0.3:
                file.seek(file.truncate(random.randrange(end + 1)))
            file.write(bytes(random.randrange(1, 3000)))
            size[0] = file.tell()


def append_in_turn() -> None:
    """The kernel does not ask for the size before an append, nor before it uses a mapping."""
    files = [os.open(f'{host}/log', os.O_RDWR | os.O_CREAT | os.O_APPEND) for host in hosts]
    for turn, file in enumerate(files * 3, start=1):
        fcntl.flock(file, fcntl.LOCK_EX)
        os.write(file, bytes(mmap.PAGESIZE))
        assert os.lseek(file, 0, os.SEEK_CUR) == turn * mmap.PAGESIZE
        fcntl.flock(file, fcntl.LOCK_UN)


def keep_listing(directory: str, name: str) -> None:
    while True:
        time.sleep(0.01)
        open(f'{directory}/{name}', 'w').close()
        os.listdir(directory)
        os.unlink(f'{directory}/{name}')


def on_new_files(directory: str, change: Callable[[int, int], int], turns: int, is_listed: bool) -> None:
    os.mkdir(f'{hosts[0]}/{directory}')
    sizes = {f'{directory}/{number}': processes.RawArray('q', [0]) for number in range(4)}
    for name in sizes:
        open(f'{hosts[0]}/{name}', 'w').close()
    owners = [processes.Process(target=take_turns, args=(f'{host}/{name}', size, change, turns))
              for host in hosts for name, size in sizes.items()]
    listers = [processes.Process(target=keep_listing, args=(f'{host}/{directory}', f'busy{at}'))
               for at, host in enumerate(hosts) if is_listed]
    for process in owners + listers:
        process.start()
    for process in owners:
        process.join()
    for process in listers:
        process.kill()
    assert not any(process.exitcode for process in owners)


numbers = itertools.count()
# A recall meets the first lookup of a file; a listing meets the question for a size that has fallen.
for case in [(append, 2, False), (rewrite, 30, True)]:
    until = time.monotonic() + SECONDS
    while time.monotonic() < until:
        on_new_files(f'ends{next(numbers)}', *case)

append_in_turn()
open(f'{hosts[0]}/reopened', 'w').close()
size, until = processes.RawArray('q', [0]), time.monotonic() + SECONDS
owners = [processes.Process(target=reopen, args=(f'{host}/reopened', size, until)) for host in hosts]
for process in owners:
    process.start()
for process in owners:
    process.join()
assert not any(process.exitcode for process in owners)
