"""One application, a chain of hashes, as each kind of state machine. Equal replies mean equal histories."""

import pickle
import sqlite3
import time
from contextlib import contextmanager
from hashlib import blake2b
from random import Random

from pyraft.host import LargeDict, SqliteStateMachine, Versions
from pyraft.host.durable_rocksdb import RocksStateMachine
from rafttest.host_sim import Application

_HEAD = b"head"
_VERSION = b"version"


class Chain(Application):
    """A request names a key, and the length of its new value; 0 deletes it."""

    padding = 0
    """Blanks at the end of each request."""

    def make_machine(self):
        return Plain(None)

    def make_request(self, random, number):
        return b"key-%d %d" % (random.randrange(8), random.choice((0, 1, 1, 100, 100, 20_000))) + b" " * self.padding


class Pairs:
    """What the kinds share. Each has `get`, `put` (None deletes) and `items`."""

    def head(self):
        """Return the number of requests so far, and the reply to the last one."""
        head = self.get(_HEAD) or bytes(8)
        return int.from_bytes(head[:8]), head[8:]

    def step(self, request, seen=b""):
        place, last = self.head()
        key, size = request.data[8:].split()  # after its number
        reply = blake2b(last + seen + request.data + (self.get(key) or b""), digest_size=8).digest()
        self.put(key, reply * (int(size) // 8 + 1) if int(size) else None)
        self.put(_HEAD, (place + 1).to_bytes(8) + reply)
        return reply

    def digest(self):
        return self.head()[1]


class InMemory(Pairs):
    def __init__(self, directory):
        self.pairs = {}

    def get(self, key):
        return self.pairs.get(key)

    def put(self, key, value):
        if value is not None:
            self.pairs[key] = value
        elif key in self.pairs:
            del self.pairs[key]

    def items(self):
        return sorted(self.pairs.items())

    def apply(self, requests):
        return [self.step(request) for request in requests]

    def close(self):
        pass


class Plain(InMemory):
    def capture(self):
        pairs = self.pairs.copy()
        return lambda: pickle.dumps(pairs)

    def install(self, data):
        self.pairs = pickle.loads(data)


class InFiles(InMemory):
    def __init__(self, directory):
        self.pairs = LargeDict()

    def capture(self):
        return _Files(self.pairs.capture())

    def install_files(self, reader):
        pairs = LargeDict()
        pairs.update((name.encode(), reader.read(name)) for name in reader.names)
        self.pairs = pairs


class _Files:
    def __init__(self, pairs):
        self._pairs = pairs
        self.close = pairs.close

    def write(self, writer):
        for key, value in self._pairs.items():
            with writer.open(key.decode()) as file:
                file.write(value)


class Durable(Pairs):
    """Both durable kinds have versions. Each reply depends on the one in force."""

    versions = Versions(newest=2)

    @property
    def version(self):
        return int(self.get(_VERSION) or 1)

    def apply_request(self, handle, request):
        if (to := self.versions.requested(request.data)) is not None:
            self.put(_VERSION, b"%d" % max(to, self.version))
            return b""
        return self.carry_out(handle, request)


_SQL = (
    "INSERT INTO parents VALUES ({n})",
    "INSERT INTO parents VALUES ({n})",
    "INSERT OR IGNORE INTO parents VALUES ({n}); SELECT last_insert_rowid(), changes(), total_changes()",
    "DELETE FROM parents WHERE id = {n} RETURNING id",
    "INSERT INTO children VALUES ({n})",
    "INSERT INTO late VALUES ({n}); COMMIT",
    "PRAGMA defer_foreign_keys = ON; INSERT INTO children VALUES ({n}); INSERT OR IGNORE INTO parents VALUES (1)",
    "DELETE FROM late WHERE parent = {n}",
    "CREATE TABLE extra{n} AS SELECT * FROM parents",
    "CREATE TABLE IF NOT EXISTS extra{n} (id); DROP TABLE extra{n}",
    "CREATE TEMP TABLE scratch{n} (id)",
    "INSERT INTO staged VALUES ({n}); SELECT count(*) FROM staged",
    "PRAGMA case_sensitive_like = ON",
    "SELECT last_insert_rowid(), changes()",
)
_SEEN = """SELECT twice(count(*)), (SELECT count(*) FROM late), (SELECT n FROM deleted), 'a' LIKE 'A',
    'a' < 'b' COLLATE backwards FROM children"""


class InSqlite(Durable, SqliteStateMachine):
    schema = """
        CREATE TABLE IF NOT EXISTS pairs (key BLOB PRIMARY KEY, value BLOB);
        CREATE TABLE IF NOT EXISTS parents (id INTEGER PRIMARY KEY CHECK (id != 3));
        CREATE TABLE IF NOT EXISTS children (parent REFERENCES parents ON DELETE CASCADE);
        CREATE TABLE IF NOT EXISTS late (parent REFERENCES parents DEFERRABLE INITIALLY DEFERRED);
        CREATE TABLE IF NOT EXISTS deleted AS SELECT 0 AS n;
        CREATE TRIGGER IF NOT EXISTS counts AFTER DELETE ON children BEGIN UPDATE deleted SET n = n + 1; END;
    """

    def __init__(self, directory):
        super().__init__(directory)
        self.connection.execute("PRAGMA foreign_keys = ON")
        self.connection.execute("CREATE TEMP TABLE staged (id)")
        self.connection.create_function("twice", 1, lambda number: 2 * number)
        self._kept = self.connection

    def set_up_connection(self, connection):
        connection.create_collation("backwards", lambda one, other: (one < other) - (one > other))

    def begin_reading(self):
        self._cursor = self.connection.execute("SELECT name FROM sqlite_master")
        self._cursor.fetchone()

    def _run_sql(self, random):
        """Return what drawn statements give."""
        seen = []
        try:
            with self._kept as connection:
                for statement in random.choice(_SQL).format(n=random.randrange(4)).split(";"):
                    seen += connection.execute(statement).fetchall()
        except sqlite3.Error as error:
            seen.append(str(error))
        return seen

    def get(self, key):
        row = self.connection.execute("SELECT value FROM pairs WHERE key = ?", (key,)).fetchone()
        return row and row[0]

    def put(self, key, value):
        self.connection.execute("INSERT OR REPLACE INTO pairs VALUES (?, ?)", (key, value))

    def items(self):
        return self.connection.execute("SELECT * FROM pairs WHERE value NOT NULL ORDER BY key").fetchall()

    def carry_out(self, connection, request):
        """Use the transaction of a request as applications do; the first writes to `pairs` must leave no trace."""
        seen = [self.version, connection.execute(_SEEN).fetchall(), self._run_sql(Random(request.data[:8]))]
        connection.executescript("BEGIN; DELETE FROM pairs; ROLLBACK")
        connection.executemany("INSERT INTO pairs VALUES (?, ?)", [(b"undone", b"")])
        connection.rollback()
        try:
            with connection:
                connection.cursor().execute("INSERT INTO pairs VALUES (?, ?)", (b"undone", b""))
                raise LookupError
        except LookupError:
            reply = self.step(request, repr(seen).encode())
        connection.commit()
        return reply


class InRocksdb(Durable, RocksStateMachine):
    def __init__(self, directory):
        super().__init__(directory)
        self._kept = self.pairs

    def get(self, key):
        return self._kept.get(key)

    def put(self, key, value):
        return self.pairs.delete(key) if value is None else self.pairs.put(key, value)

    def items(self):
        return list(self.pairs.items())

    def carry_out(self, pairs, request):
        """Change a pair that an iterator has yet to reach."""
        items = pairs.items(b"seen")
        next(items, None)
        pairs.put(b"seen-1", b"")
        pairs.put(b"seen-2", request.data[:8])
        return self.step(request, repr([self.version, *items]).encode())


KINDS = {"plain": Plain, "files": InFiles, "sqlite": InSqlite, "rocksdb": InRocksdb}
_IN_THREADS = ("install", "install_files", "save", "sync")
_ON_THE_LOOP = ("saved", "digest")


def watched(kind, directory, world, node, group):
    """Return a state machine that tells `world` what it applies, and any use after `release`."""
    machine = KINDS[kind](directory)
    history, random, users = world.history(group), Random(world.next_number()), []
    inner_apply, inner_capture, is_released = machine.apply, machine.capture, False

    @contextmanager
    def use(what, may_be_slow):
        if is_released:
            world.report("H17", f"node {node} calls {what} of the closed group {group}")
        users.append(what)
        try:
            if may_be_slow and random.random() < 0.1:
                time.sleep(random.random() / 20)  # other things happen meanwhile
            yield
        finally:
            users.remove(what)

    def guard(what, function, may_be_slow):
        def guarded(*arguments):
            with use(what, may_be_slow):
                return function(*arguments)

        return guarded

    def apply(requests):
        place = machine.head()[0]
        if kind == "sqlite" and random.random() < 0.3:
            machine.begin_reading()
        try:
            replies = inner_apply(requests)
        except Exception as error:  # the host may close only this group, and the test would open it again
            world.report("H8", f"node {node} cannot apply a request of group {group}", error)
            raise
        chained = [at for at, one in enumerate(requests) if not one.data.startswith(Durable.versions.prefix)]
        numbered = [(int.from_bytes(requests[at].data[:8]), requests[at]) for at in chained]
        history.apply(node, place, numbered, [replies[at] for at in chained])
        return replies

    def capture():
        captured = inner_capture()
        if callable(captured):
            return guard("the function of capture", captured, True)
        captured.write = guard("Capture.write", captured.write, True)
        captured.close = guard("Capture.close", captured.close, False)
        return captured

    def release():
        nonlocal is_released
        is_released = True
        if users:
            world.report("H17", f"group {group} is closed on node {node}, and a thread is still in {users}")
        else:
            machine.close()

    for name in (*_IN_THREADS, *_ON_THE_LOOP):
        if hasattr(machine, name):
            setattr(machine, name, guard(name, getattr(machine, name), name in _IN_THREADS))
    machine.apply, machine.capture = guard("apply", apply, False), guard("capture", capture, False)
    machine.release = release
    return machine
