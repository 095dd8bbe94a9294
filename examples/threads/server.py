"""An XML-RPC server with a thread for each request. It trusts every program on its machine, but no web page.

python -m examples.threads.server ID PORT [--first-start]
"""

import signal
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from socketserver import ThreadingMixIn
from typing import Any
from xmlrpc.server import SimpleXMLRPCRequestHandler, SimpleXMLRPCServer

from .node_thread import NodeThread


class Server(ThreadingMixIn, SimpleXMLRPCServer):
    daemon_threads = True
    request_queue_size = 1024  # by default, only five connections can wait


class Handler(SimpleXMLRPCRequestHandler):
    def do_POST(self) -> None:  # noqa: N802
        if "Origin" in self.headers:  # a browser adds it to the POST of any web page
            self.send_error(403, "web pages may not call this server")
        else:
            super().do_POST()


def main(node_id: int, port: int, first_start: bool) -> None:
    server = Server(("127.0.0.1", port), Handler, allow_none=True, use_builtin_types=True)
    with server, NodeThread(node_id, first_start) as node:
        methods: list[Callable[..., Any]] = [node.put, node.get]
        for method in methods:
            server.register_function(method)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            while not node.ended.done():
                time.sleep(0.2)  # Ctrl-C ends a sleep on every system
        finally:
            server.shutdown()


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # stop as on Ctrl-C
    with suppress(KeyboardInterrupt):
        main(int(sys.argv[1]), int(sys.argv[2]), "--first-start" in sys.argv)
