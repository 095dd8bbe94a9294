"""StateConnection: the connection of a SqliteStateMachine, whose transaction only the host may end.

One transaction holds all requests since the last save, and is committed together with the index of the last one. A
commit in between would store requests without their index, and a restart would apply them again. A rollback would take
back requests that were acknowledged. So each request runs in a savepoint, and that is all the application can end:

    commit(), COMMIT, END, BEGIN     keep what the request has done so far
    rollback(), ROLLBACK             undo what the request has done since then
    with connection:                 one of the two, as usual
    executescript()                  as commit(), then statement by statement

If SQLite ends the transaction itself, or a statement fails for a reason that other nodes do not have, nothing more is
applied or saved, even if the application has caught the error. The next start applies the log from the last save on.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import lru_cache, wraps
from types import TracebackType
from typing import Any, Final, Literal, Self

from pyraft.host.base import forks

_GAP: Final = r"(?>(?:[\s;\ufeff]++|--[^\n]*+|/\*.*?\*/)*)"
_CONTROL: Final = re.compile(
    rf"{_GAP}(?:BEGIN|COMMIT|END|(?P<rollback>ROLLBACK)(?!(?:{_GAP}\w++){{0,2}}{_GAP}TO\b))\b",
    re.IGNORECASE | re.DOTALL,
)
_TOKEN: Final = re.compile(r"""'[^']*+'|"[^"]*+"|`[^`]*+`|\[[^]]*+]|--[^\n]*+|/\*.*?\*/|;""", re.DOTALL)
_BEGIN_REQUEST: Final = "SAVEPOINT pyraft_request"
_END_REQUEST: Final = "RELEASE pyraft_request"
_UNDO_REQUEST: Final = "ROLLBACK TO pyraft_request"
_SAME_EVERYWHERE: Final = frozenset(
    {
        sqlite3.SQLITE_ERROR,
        sqlite3.SQLITE_CONSTRAINT,
        sqlite3.SQLITE_MISMATCH,
        sqlite3.SQLITE_TOOBIG,
        sqlite3.SQLITE_RANGE,
        sqlite3.SQLITE_AUTH,
        sqlite3.SQLITE_LOCKED,
        sqlite3.SQLITE_READONLY,
        sqlite3.SQLITE_INTERRUPT,
    }
)
"""Errors that follow from the request, the tables and the application's own rules (an authorizer, `query_only`, a
progress handler). The others come from the machine: a full disk, a damaged file."""

_ENDED: Final = (
    "the transaction with the requests since the last save has ended early. SQLite rolls it back after some errors of "
    "the disk, and for OR ROLLBACK, ON CONFLICT ROLLBACK and RAISE(ROLLBACK): write ABORT there instead, or override "
    "the clause of a table with INSERT OR ABORT"
)

_execute: Final = sqlite3.Connection.execute


class StateConnection(sqlite3.Connection):
    """An ordinary connection, except between `hold` and `save`."""

    _is_held = False
    """The host's transaction is open, and its commit has not begun."""
    _is_saving = False
    _is_applying = False
    _problem = ""

    # -- for the state machine

    def hold(self) -> None:
        """Begin the host's transaction, unless it is open. Raises as `check`."""
        self.check()
        if not self._is_held:
            if not self.in_transaction:
                _execute(self, "BEGIN IMMEDIATE")
            self._is_held = True
            # Only `save` deletes this row: it shows a commit that went past this class to the next start.
            _execute(self, "REPLACE INTO pyraft_saved VALUES (2, x'')")

    def run_request(self, apply: Callable[[sqlite3.Connection, Any], bytes], request: object) -> bytes:
        """Return what `apply` returns for `request`. Raises what that raises, and as `check`."""
        self._is_applying = True
        try:
            _execute(self, _BEGIN_REQUEST)
            reply = apply(self, request)
            self.check()
            _execute(self, _END_REQUEST)
        except BaseException as error:
            self.check()
            self._problem = f"a request was applied in part: {error!r}"
            raise
        finally:
            self._is_applying = False
        return reply

    def save(self, saved: bytes) -> None:
        """Commit all requests together with `saved`, while other threads may read. Raises as `check`."""
        self.check()
        self._is_saving, self._is_held = True, False
        try:
            if not self.in_transaction:
                _execute(self, "BEGIN IMMEDIATE")
            _execute(self, "REPLACE INTO pyraft_saved VALUES (1, ?)", (saved,))
            _execute(self, "DELETE FROM pyraft_saved WHERE id = 2")
            _execute(self, "COMMIT")
        except BaseException as error:
            self._problem = f"the last commit has failed: {error!r}"
            raise
        self._is_saving = False

    def number(self, pragma: str) -> int:
        """Return the value of a pragma, whatever the application's `row_factory` is."""
        cursor = sqlite3.Cursor(self)
        return int(cursor.execute(f"PRAGMA {pragma}").fetchall()[0][0])

    def shrink(self, pages: int) -> None:
        """Take so many free pages off the end of the database, after `save`."""
        if not self.in_transaction:
            sqlite3.Cursor(self).executescript(f"PRAGMA incremental_vacuum({pages})")

    def check(self) -> None:
        """Raise RuntimeError, from then on always, if the tables may differ from what the applied requests make."""
        forks.check(self)
        # In this order: `save` lets go of the transaction before it ends it, in another thread.
        if not self._problem and not self.in_transaction and self._is_held:
            self._problem = _ENDED
        if self._problem:
            raise RuntimeError(f"the SQLite state cannot be used until it is opened again: {self._problem}")

    def note_error(self, error: Exception) -> None:
        """Take note of an error that the application is about to get, and may catch."""
        code = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR) & 0xFF
        if self._is_applying and not self._problem:
            if isinstance(error, MemoryError) or code not in _SAME_EVERYWHERE:
                self._problem = f"a request has failed on this node alone: {error!r}; check the disk and its space"
            elif not self.in_transaction:
                self._problem = f"after {error!r}, {_ENDED}"

    def take_control(self, sql: str) -> bool:
        """Do what stands for `sql` if it would begin or end the host's transaction; return whether it would."""
        self.check()
        control = _control(sql) if self._is_held or self._is_saving else None
        if control is not None and self._is_applying:
            for statement in control:
                _execute(self, statement)
        return control is not None

    # -- for the application

    def cursor(self, factory: Any = sqlite3.Cursor) -> Any:
        """As in sqlite3."""
        return super().cursor(_guarded(factory) if isinstance(factory, type) else factory)

    def execute(self, sql: str, parameters: Any = (), /) -> sqlite3.Cursor:
        """As in sqlite3."""
        return super().cursor(_Cursor).execute(sql, parameters)

    def executemany(self, sql: str, parameters: Any, /) -> sqlite3.Cursor:
        """As in sqlite3."""
        cursor = super().cursor(_Cursor)
        cursor.executemany(sql, parameters)
        return cursor

    def executescript(self, script: str, /) -> sqlite3.Cursor:
        """As in sqlite3."""
        cursor = super().cursor(_Cursor)
        cursor.executescript(script)
        return cursor

    def close(self) -> None:
        """As in sqlite3. In a forked child it does nothing."""
        if not forks.is_inherited(self):
            # While a cursor is unfinished, as in the traceback of a failed request, closing would keep the lock.
            with suppress(sqlite3.Error):
                super().rollback()
            super().close()

    def commit(self) -> None:
        """Keep what the present request has done; the host commits it."""
        if not self.take_control("COMMIT"):
            super().commit()

    def rollback(self) -> None:
        """Undo what the present request has done since it began, or since its last `commit`."""
        if not self.take_control("ROLLBACK"):
            super().rollback()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> Literal[False]:
        if not self.take_control("COMMIT" if kind is None else "ROLLBACK"):
            super().__exit__(kind, error, trace)
        return False


def _noting(method: Callable[..., Any]) -> Any:
    """Return a method of a cursor that tells the connection of its errors."""

    @wraps(method)
    def call(cursor: Any, *arguments: Any, **options: Any) -> Any:
        try:
            return method(cursor, *arguments, **options)
        except (sqlite3.Error, MemoryError) as error:
            cursor.connection.note_error(error)
            raise

    return call


class _Cursor(sqlite3.Cursor):
    """A cursor that asks its connection before each statement."""

    connection: StateConnection

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        connection = self.connection
        try:
            return self if connection.take_control(sql) else super().execute(sql, parameters)
        except (sqlite3.Error, MemoryError) as error:
            connection.note_error(error)
            raise

    @_noting
    def executemany(self, sql: str, parameters: Any, /) -> Self:
        self.connection.check()
        return super().executemany(sql, parameters)

    @_noting
    def executescript(self, script: str, /) -> sqlite3.Cursor:
        if not self.connection.take_control("COMMIT"):
            return super().executescript(script)
        for statement in _statements(script):
            _Cursor.execute(self, statement).fetchall()
        return self

    fetchone = _noting(sqlite3.Cursor.fetchone)
    fetchmany = _noting(sqlite3.Cursor.fetchmany)
    fetchall = _noting(sqlite3.Cursor.fetchall)
    __next__ = _noting(sqlite3.Cursor.__next__)


@lru_cache(maxsize=64)
def _guarded(kind: type) -> type:
    """Return the application's class of cursors with _Cursor between it and sqlite3's."""
    if issubclass(kind, _Cursor):
        return kind
    return _Cursor if kind is sqlite3.Cursor else type(kind.__name__, (kind, _Cursor), {})


def _control(sql: str) -> tuple[str, ...] | None:
    """Return the statements that stand for `sql` within a request; None if it neither begins nor ends a transaction."""
    found = _CONTROL.match(sql)
    if found is None:
        return None
    return (_UNDO_REQUEST,) if found["rollback"] else (_END_REQUEST, _BEGIN_REQUEST)


def _statements(script: str) -> Iterator[str]:
    """Yield the statements of a script. A semicolon may also stand in a string, a comment or a trigger."""
    begin = 0
    for token in _TOKEN.finditer(script):
        if token[0] == ";" and sqlite3.complete_statement(script[begin : token.end()]):
            yield script[begin : token.end()]
            begin = token.end()
    yield script[begin:]
