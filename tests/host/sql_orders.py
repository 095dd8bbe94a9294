"""A SqliteStateMachine whose requests are SQL scripts, and whose replies are their errors."""

import sqlite3
from types import SimpleNamespace

from pyraft.host import Request, SqliteStateMachine


class Orders(SqliteStateMachine):
    schema = """
        CREATE TABLE IF NOT EXISTS orders (item PRIMARY KEY);
        INSERT OR IGNORE INTO orders VALUES ('first');
        CREATE TEMP TABLE report (item);
    """

    def apply_request(self, connection, request):
        try:
            connection.executescript(request.data.decode())
        except sqlite3.Error as error:
            return str(error).encode()
        return b""

    def run(self, sql):
        return self.apply([Request(1, 1, sql.encode())])[0].decode()

    def install(self):
        self.rebuild(SimpleNamespace(saved=b"1"), lambda new: new.execute("INSERT INTO orders VALUES ('rebuilt')"))

    def column(self, sql="SELECT item FROM orders ORDER BY rowid"):
        return [value for (value,) in self.connection.execute(sql)]


def variant(**attributes):
    """Return a subclass of Orders, as another deploy has it."""
    return type("Other", (Orders,), attributes)
