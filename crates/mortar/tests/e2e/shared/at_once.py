"""at_once.py RULE DIRECTORY HOST SECONDS: one of several hosts that use the same files at the same moment, each with several processes.

RULE is what local file systems keep whoever is at work. The program fails when it sees the rule broken, and prints what it has done. With
"result" for HOST it reads what all of them have printed, and fails unless that is what there is."""
import collections, contextlib, errno, fcntl, mmap, os, sys, time

GONE = (FileNotFoundError,)
rule, directory, host, seconds = sys.argv[1], sys.argv[2], sys.argv[3], float(sys.argv[4])
PROCESSES = 40 if rule == 'crowd' else 3
end = time.monotonic() + seconds


def going():
    return time.monotonic() < end


def whole(path):
    with open(path) as file:
        return file.read()


class Append:
    """Records written with O_APPEND stand whole in the file, each once."""
    def work(self, me, number):
        log, count = os.open('log', os.O_WRONLY | os.O_APPEND | os.O_CREAT), 0
        while going():
            record = f'{me}.{count} '.ljust((count * 577 + number * 101) % 6000 + 40, 'x') + '\n'
            assert os.write(log, record.encode()) == len(record)
            yield f'{me}.{count}:{len(record)}'
            count += 1

    def result(self, done):
        found = [f'{line.split()[0]}:{len(line)}' for line in open('log') if line.strip()]
        assert sorted(found) == sorted(done), f'{len(found)} records of {len(done)}, {len(set(done) - set(found))} missing or torn'


class Replace:
    """A file that is replaced by rename is always there, whole, and never older than before."""
    def work(self, me, number):
        if me == 'kolab.0':
            for version in range(1 << 30):
                if not going():
                    return
                with open('next', 'w') as new:
                    new.write(f'{version:08}' * 400)
                os.rename('next', 'file')
        last = 0
        while going():
            os.stat('file')
            os.chmod('file', 0o644)
            text = whole('file')
            assert text == text[:8] * 400, f'{len(text)} bytes, not whole'
            assert int(text[:8]) >= last, 'older than before'
            last = int(text[:8])
            yield from ()

    def result(self, done):
        pass


class Mail:
    """Mails that any host delivers are taken by one host each, and whole."""
    def work(self, me, number):
        count = 0
        while going():
            if number % 2 == 0:
                name = f'{me}.{count}'
                count += 1
                with open(f'tmp/{name}', 'x') as mail:
                    mail.write(name * 300)
                    mail.flush()
                    os.fsync(mail.fileno())
                os.rename(f'tmp/{name}', f'new/{name}')
                yield f'in:{name}'
                continue
            for name in os.listdir('new'):
                try:
                    os.rename(f'new/{name}', f'cur/{name}')
                except GONE:
                    continue
                assert whole(f'cur/{name}') == name * 300, 'a mail is not whole'
                yield f'out:{name}'

    def result(self, done):
        taken = collections.Counter(name[4:] for name in done if name.startswith('out:'))
        assert all(times == 1 for times in taken.values()), f'taken twice: {taken.most_common(3)}'
        sent, there = {name[3:] for name in done if name.startswith('in:')}, os.listdir('new') + os.listdir('cur')
        assert sorted(there) == sorted(sent), f'{len(there)} mails of {len(sent)}'


class Lock:
    """An fcntl lock has one owner, which sees what the previous owner wrote."""
    call = fcntl.lockf

    def take(self, me):
        self.call(self.file, fcntl.LOCK_EX)
        return True

    def give_back(self):
        self.call(self.file, fcntl.LOCK_UN)

    def work(self, me, number):
        with open('lock', 'a') as self.file:
            while going():
                if not self.take(me):
                    continue
                value = int(whole('counter')) + 1
                with open(f'counter.{me}', 'w') as new:
                    new.write(str(value))
                os.rename(f'counter.{me}', 'counter')
                self.give_back()
                yield f'{value}'

    def result(self, done):
        assert sorted(map(int, done)) == list(range(1, int(whole('counter')) + 1)), f'{whole("counter")} after {len(done)} turns'


class Flock(Lock):
    """The rule of `Lock`, with flock(2)."""
    call = fcntl.flock


class Dotlock(Lock):
    """The rule of `Lock`, with a lock file that is made by link(2), in a folder that other processes list."""
    def take(self, me):
        open(me, 'w').close()
        try:
            os.link(me, 'dotlock')
            return True
        except FileExistsError:
            os.listdir()
            return False
        finally:
            os.unlink(me)

    def give_back(self):
        os.unlink('dotlock')


class Exclusive:
    """Of all processes that create one file with O_EXCL, or one directory, exactly one succeeds."""
    def work(self, me, number):
        count = 0
        while going():
            count += 1
            with contextlib.suppress(FileExistsError):
                open(f'new/f{count}', 'x').close()
                yield f'f{count}'
            with contextlib.suppress(FileExistsError):
                os.mkdir(f'new/d{count}')
                yield f'd{count}'

    def result(self, done):
        assert sorted(done) == sorted(os.listdir('new')), f'{len(done)} winners of {len(os.listdir("new"))} names'


class Overwrite:
    """Of all processes that create or empty one file and write a record, the last one's record stays."""
    def work(self, me, number):
        while going():
            # The clock gives all the same new name at the same moment.
            name = f'new/{int(time.time() * 20)}'
            with open(name, 'w') as file:
                file.write(me.ljust(20))
            yield f'{name}:{me}'
            time.sleep(-time.time() % 0.05)

    def result(self, done):
        for name in {record.split(':')[0] for record in done}:
            assert f'{name}:{whole(name).strip()}' in done, f'{name} has {whole(name)!r}'


class Listing:
    """A name that is there the whole time is in every listing, once."""
    def work(self, me, number):
        mine, count = collections.deque(), 0
        while going():
            count += 1
            mine.append(f'{me}.{count}')
            open(f'new/{mine[-1]}', 'x').close()
            if len(mine) > 20:
                os.unlink(f'new/{mine.popleft()}')
            listed = os.listdir('new')
            assert len(set(listed)) == len(listed), 'a name is listed twice'
            assert {name for name in listed if name.startswith(f'{me}.')} == set(mine), 'not the names that are there'
        yield from mine

    def result(self, done):
        assert sorted(done) == sorted(os.listdir('new'))


class Busy:
    """A file that all change, move and remove is there or not. A process may meet ESTALE once: see the limits in docs/semantics.md."""
    def work(self, me, number):
        steps = [lambda: os.chmod('b', 0o600), lambda: os.utime('b'), lambda: os.truncate('b', 5), lambda: open('b', 'a').close(),
                 lambda: os.rename('b', 'c'), lambda: os.rename('c', 'b'), lambda: os.unlink('b')]
        was_stale = False
        while going():
            number += 1
            try:
                with contextlib.suppress(*GONE):
                    steps[number % len(steps)]()
            except OSError as error:
                if error.errno != errno.ESTALE or was_stale:
                    raise
                was_stale = True
        yield from ()

    def result(self, done):
        pass


class Grow:
    """Readers and mappings of a growing file find all that its size promises."""
    def work(self, me, number):
        if me == 'kolab.0':
            file, count = os.open('grows', os.O_WRONLY | os.O_APPEND), 0
            while going():
                count += 1
                os.write(file, b'y' * (1 + count * 37 % 977))
                time.sleep(0.001)
            return
        file, last = os.open('grows', os.O_RDONLY), 0
        while going():
            size = os.fstat(file).st_size
            assert size >= last, f'{size} bytes after {last}'
            assert os.pread(file, 100, size - 100) == b'y' * 100, 'not the contents that the size promises'
            with mmap.mmap(file, size, prot=mmap.PROT_READ) as mapped:
                assert mapped[size - 1] == ord('y'), 'zeros in a mapping'
            last = size
            yield from ()

    def result(self, done):
        pass


rules = {'append': Append, 'replace': Replace, 'mail': Mail, 'lock': Lock, 'flock': Flock, 'dotlock': Dotlock, 'crowd': Dotlock,
         'exclusive': Exclusive, 'overwrite': Overwrite, 'listing': Listing, 'busy': Busy, 'grow': Grow}
os.chdir(directory)
if host == 'begin':
    for made in ('tmp', 'new', 'cur'):
        os.mkdir(made)
    for name, text in (('file', '0' * 3200), ('counter', '0'), ('grows', 'y' * 5000)):
        with open(name, 'w') as file:
            file.write(text)
elif host == 'result':
    rules[rule]().result([line for path in sys.argv[5:] for line in whole(path).split()])
else:
    workers = []
    for number in range(PROCESSES):
        worker = os.fork()
        if not worker:
            # One write at the end: processes share the output.
            done = list(rules[rule]().work(f'{host}.{number}', number))
            os.write(1, '\n'.join([*done, '']).encode())
            os._exit(0)
        workers.append(worker)
    assert not any(os.waitpid(worker, 0)[1] for worker in workers), 'see above'
