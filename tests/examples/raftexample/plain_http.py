"""Blocking requests to a node of raftexample, and a relay that lets a test step in between a client and a node."""

import json
import socket
import threading
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import urlsplit

from examples.raftexample.client import write_all


def send(url, method, target, body=None, headers=None, seconds=30):
    """Return the status and the body of the response."""
    with closing(HTTPConnection(urlsplit(url).netloc, timeout=seconds)) as connection:
        connection.request(method, target, body, headers or {})
        with connection.getresponse() as response:
            return response.status, response.read()


def ask(*request, **options):
    """Return the JSON of the response, which is {} if it has no body."""
    return json.loads(send(*request, **options)[1] or "{}")


def write(url, changes, **options):
    """Put the values of `changes` in one transaction, in which None deletes a key. Return the response."""
    return ask(url, "POST", "/-/txn", json.dumps(write_all(changes)), **options)


def revision_of(url):
    return ask(url, "GET", "/-/keys?limit=1&values=false")["revision"]


def lose_history(url):
    """Push all earlier changes out of the history."""
    for _ in range(5):
        assert send(url, "PUT", "/other", bytes(1 << 20))[0] == 204


class _Request(BaseHTTPRequestHandler):
    def forward(self):
        """Send the request to the node, and return all bytes of the response."""
        del self.headers["Connection"]
        headers = "".join(f"{name}: {value}\r\n" for name, value in self.headers.items())
        head = f"{self.command} {self.path} {self.request_version}\r\n{headers}Connection: close\r\n\r\n"
        with socket.create_connection(self.server.node, timeout=30) as connection, connection.makefile("rb") as file:
            connection.sendall(head.encode() + self.body)
            return file.read()

    def do_GET(self):
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        response = self.server.respond(self)
        with suppress(ConnectionError):  # The client may have given up.
            self.wfile.write(response)

    do_POST = do_PUT = do_GET


@contextmanager
def relay(url, respond):
    """Yield a URL that leads to the node at `url`. For each request, `respond` returns the bytes that the client gets.

    It may change `request.path` first, and calls `request.forward()` to get the node's response.
    """
    with HTTPServer(("127.0.0.1", 0), _Request) as server:
        server.node, server.respond = (urlsplit(url).hostname, urlsplit(url).port), respond
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()
