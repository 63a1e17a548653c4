"""slow_pages.py READER WRITER PID: the next owner of a lock maps what the last one wrote, though its mount is slow to drop pages.

READER and WRITER are one directory on two hosts, and PID is the reader's mount. strace delays that mount's notifications."""
import fcntl, mmap, os, subprocess, sys, threading, time

reader, writer, pid = sys.argv[1:]
written = os.open(f'{writer}/counter', os.O_RDWR | os.O_CREAT)


def threads() -> set[str]:
    return set(os.listdir(f'/proc/{pid}/task'))


def write(number: int) -> None:
    fcntl.lockf(written, fcntl.LOCK_EX)
    os.pwrite(written, bytes([number]), 0)
    os.fsync(written)
    fcntl.lockf(written, fcntl.LOCK_UN)


def use_the_directory() -> None:
    while not done.is_set():
        os.mkdir(f'{reader}/busy')
        os.rmdir(f'{reader}/busy')


# Threads for notifications end after ten idle seconds, so the ones that stay are the others.
time.sleep(11)
others = threads()
write(0)
read = os.open(f'{reader}/counter', os.O_RDWR)
mapping = mmap.mmap(read, 1, prot=mmap.PROT_READ)
assert mapping[0] == 0
write(1)
delay = 'strace -qq -o /dev/null -e trace=write,writev -e inject=write,writev:delay_enter=300000 -p'.split()
tracers = [subprocess.Popen([*delay, thread]) for thread in threads() - others]
assert tracers, 'no thread has dropped the page'
done = threading.Event()
user = threading.Thread(target=use_the_directory)
user.start()
try:
    for number in range(1, 20):
        fcntl.lockf(read, fcntl.LOCK_EX)
        assert mapping[0] == number, f'{mapping[0]} is mapped after {number} was written'
        fcntl.lockf(read, fcntl.LOCK_UN)
        write(number + 1)
finally:
    done.set()
    for tracer in tracers:
        tracer.terminate()
    user.join()
