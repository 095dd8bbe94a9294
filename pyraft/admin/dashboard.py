"""The self-contained web page at `/-/dashboard`, which fetches its data from the node that served it.

Its Content Security Policy allows only the page's own script, identified by hash, and requests to that node.
"""

from __future__ import annotations

import base64
import hashlib
from pathlib import Path
from typing import Final

from aiohttp import web

_FOLDER: Final = Path(__file__).parent / "page"


class Dashboard:
    """The dashboard's web page, as a handler for your own aiohttp server. The page is assembled once.

    Your server must also provide the routes that the page calls: `/-/overview` (served by `Overview`), `PATCH
    /-/members` and `POST /-/transfer`. With `has_data=True`, the page also calls `/-/keys`, `/-/locks` and `/-/jobs`.

    Example:
        ```python
        app.router.add_get("/", Dashboard().serve)
        ```
    """

    def __init__(self, *, has_data: bool = False) -> None:
        style, script = ((_FOLDER / name).read_text(encoding="utf-8") for name in ("style.css", "script.js"))
        page = (_FOLDER / "page.html").read_text(encoding="utf-8")
        if has_data:
            script += (_FOLDER / "data.js").read_text(encoding="utf-8")
            page = page.replace("<!-- data.html -->", (_FOLDER / "data.html").read_text(encoding="utf-8"))
        self._page = page.replace("/* style.css */", style).replace("/* script.js */", script)
        policy = (
            "default-src 'none'",
            f"script-src {_hash(script)}",
            f"style-src {_hash(style)}",
            "connect-src 'self'",
            "img-src data:",
            "base-uri 'none'",
            "form-action 'none'",
            "frame-ancestors 'none'",
        )
        self._headers = {
            "Content-Security-Policy": "; ".join(policy),
            "X-Content-Type-Options": "nosniff",
            "Referrer-Policy": "no-referrer",
            "Cache-Control": "no-cache",
        }

    async def serve(self, _: object = None) -> web.Response:
        """Answer an HTTP request with the dashboard's HTML page."""
        return web.Response(text=self._page, content_type="text/html", headers=self._headers)


def _hash(text: str) -> str:
    return f"'sha256-{base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()}'"
