"""Runs `set_up_connection` of a SqliteStateMachine, which happens at every start and for every snapshot.

After a save, the rows belong to the log, and only a migration may change them: a call that changes the schema or
`user_version`, which the next start does not repeat. A migration may begin with rows, and decide by what its writes
return. So they run on trial, in a transaction that the application cannot commit:

    a change of the schema or of user_version follows     they are kept, and the rest of the call is free
    they leave the same rows, as a seed does              they are undone, which also keeps the rowids
    they leave other rows                                 they are undone and refused

A trial ends with the call, or before a statement that a transaction would hinder or undo, such as a setting.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any, Final

from pyraft.host.machines.sqlite_connection import WRITING_VERBS, StateConnection, only_reads
from pyraft.host.machines.sqlite_schema import DEFINING_VERBS, is_saved, unless_kept
from pyraft.host.machines.sqlite_touched_rows import TouchedRows

_READING_PRAGMA: Final = re.compile(r"\bPRAGMA\s+(?:\w+\.)?\w+_(?:version|x?info|list|check)\b", re.IGNORECASE)
_MAIN: Final = 0
_COMPILED: Final = count()
_REFUSED: Final = (
    "set_up_connection changes the rows of {}, which no other replica would do at this point of the log. Propose the "
    "change as a request, or put a new state's first rows into `schema`. If it is a migration, raise "
    "PRAGMA user_version before its writes"
)
_INTERRUPTED: Final = ". If later writes would restore the rows, move this statement before the first write: {}"


def run_set_up(
    connection: StateConnection, set_up: Callable[[sqlite3.Connection], None], *, is_capture: bool = False
) -> bool:
    """Call `set_up`, and return True if it has written on a new state, or outside a migration.

    Raises `sqlite3.OperationalError` if it changes saved rows outside a migration.
    A capture shows the rows as the log has left them, so on its connection such changes are just undone.
    """
    if not is_saved(connection):
        set_up(connection)
        return connection.total_changes > 0
    connection.set_up = trial = _Trial(connection, is_capture=is_capture)
    try:
        set_up(connection)
        trial.undo()
        return trial.has_written and connection.set_up is trial
    finally:
        connection.set_up = None


class _Trial:
    """Runs the statements of one call of `set_up_connection`, until it turns out to be a migration."""

    def __init__(self, connection: StateConnection, *, is_capture: bool) -> None:
        self._connection = connection
        self._is_capture = is_capture
        self.has_written = False
        self._is_open = False
        self._touched = TouchedRows(connection)
        self._skips_writes = False
        """True if a capture has undone a change of rows, on which later writes may build."""
        self._changes_before = 0
        self._is_nested = False
        """True if the trial has begun in a transaction of the application, which is still open."""
        self._has_begun = False
        """True if the application has begun a transaction during the trial, which is still open."""
        self._refusal = ""
        """It is raised again at each step, since the application may catch it."""

    def run(self, verb: str, execute: Callable[..., object], sql: str, *parameters: object) -> None:
        """Call `execute`, a method of the application's cursor, for a statement."""
        self._check()
        connection, statement = self._connection, partial(execute, sql, *parameters)
        if verb in WRITING_VERBS and not only_reads(verb, sql):
            self._write(execute, sql, *parameters)
            return
        changed = _changed_schemas(connection, verb, sql)
        if _MAIN in changed:
            self._touched.drop_triggers()
            statement()
            self._close()
            connection.set_up = None
            return
        is_reading = _READING_PRAGMA.search(sql) if verb == "PRAGMA" else not verb or only_reads(verb, sql)
        if changed or not (is_reading or verb in DEFINING_VERBS):
            self.undo(before=sql)
        statement()

    def take_control(self, verb: str) -> bool:
        """Map a BEGIN, COMMIT, END or ROLLBACK onto the open trial; return whether it was intercepted."""
        self._check()
        if not self._is_open:
            return False
        if verb == "ROLLBACK" and self._is_nested:
            self._is_open = False
            return False
        if verb == "BEGIN":
            self._connection.query("SAVEPOINT pyraft_begun")
        elif verb == "ROLLBACK" and self._has_begun:
            self._connection.finish_cursors()
            self._connection.query("ROLLBACK TO pyraft_begun")
        self._is_nested, self._has_begun = False, verb == "BEGIN"
        return True

    def touch(self, number: int, *key: object) -> None:
        """Note a row that the trial has written to."""
        self._touched.note(number, *key)

    def undo(self, before: str = "") -> None:
        """Undo the open trial, if there is one. Raises `sqlite3.OperationalError` if it has left other rows.

        `before` is the statement that ends the trial; empty at the end of the call.
        """
        self._check()
        if self._is_open:
            connection = self._connection
            is_compared = connection.total_changes != self._changes_before and (before or not self._is_capture)
            after = self._touched.digests() if is_compared else {}
            connection.finish_cursors()
            connection.query("ROLLBACK TO pyraft_trial")
            self._close()
            restored = self._touched.digests() if is_compared else {}
            changed = ", ".join(sorted(table for table in after if after[table] != restored[table]))
            if changed and self._is_capture:
                self._skips_writes = True
            elif changed:
                self._refusal = _REFUSED.format(changed) + (before and _INTERRUPTED.format(before.strip()))
                self._check()

    def _check(self) -> None:
        if self._refusal:
            raise sqlite3.OperationalError(self._refusal)
        self._is_open &= self._connection.in_transaction  # SQLite rolls back after some errors

    def _write(self, execute: Any, sql: str, *parameters: object) -> None:
        connection = self._connection
        if not (tables := _written_tables(connection, sql)):
            self.undo(before=sql)  # The rows of a TEMP table must outlast the trial.
            execute(sql, *parameters)
            return
        self.has_written = True
        if not self._is_open:
            self._open()
        if self._is_capture and (self._skips_writes or not self._lock()):
            sqlite3.Cursor.executemany(execute.__self__, "DELETE FROM pyraft_saved", [])  # sets `rowcount` to 0
            return
        for table in tables:
            self._touched.follow(table)
        unless_kept(connection, partial(execute, sql, *parameters), lambda *_: False)  # hides the triggers' actions

    def _open(self) -> None:
        connection = self._connection
        self._is_nested, self._has_begun = connection.in_transaction, False
        if not self._is_nested:
            connection.query("BEGIN")
        connection.query("SAVEPOINT pyraft_trial")
        self._is_open, self._touched, self._changes_before = True, TouchedRows(connection), connection.total_changes

    def _lock(self) -> bool:
        """Take the write lock; return False at once if the state has it for unsaved requests."""
        timeout = self._connection.number("busy_timeout")
        self._connection.query("PRAGMA busy_timeout=0")
        try:
            self._connection.query("DELETE FROM pyraft_saved WHERE 0")
        except sqlite3.OperationalError as error:
            if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_BUSY:
                raise
            return False
        finally:
            self._connection.query(f"PRAGMA busy_timeout={timeout}")
        return True

    def _close(self) -> None:
        """Leave the connection in a transaction only if the application has one."""
        if self._is_open:
            self._is_open = False
            self._connection.query("RELEASE pyraft_trial" if self._is_nested or self._has_begun else "COMMIT")


def _written_tables(connection: StateConnection, sql: str) -> list[str]:
    """Return the tables of the database `main` that `sql` may write to. The statement is only compiled."""
    tables: set[str] = set()

    def note(table: str, is_in_trigger: bool) -> bool:
        tables.add(table)
        return False

    # The comment avoids the cache of statements: only compiling asks the authorizer.
    compile_only = partial(sqlite3.Cursor(connection).executemany, f"{sql}\n-- {next(_COMPILED)}", [])
    with suppress(sqlite3.ProgrammingError):  # It only reads, or running it raises the same error.
        unless_kept(connection, compile_only, note)
    return sorted(tables)


def _changed_schemas(connection: StateConnection, verb: str, sql: str) -> set[int]:
    """Return the numbers of the databases whose schema or `user_version` would be changed by `sql`."""
    if verb not in DEFINING_VERBS and not (verb == "PRAGMA" and "user_version" in sql.lower()):
        return set()
    try:
        program = connection.query(f"EXPLAIN {sql}")
    except sqlite3.Error:  # The statement itself will raise it.
        return set()
    cookies = {(database, value) for _, code, database, _, value, *_ in program if code == "SetCookie"}
    if verb == "PRAGMA":
        cookies.discard((_MAIN, connection.number("user_version")))
    return {database for database, _ in cookies}
