"""Keeps the web pages in a local browser from calling the HTTP API, whichever routes it has."""

from __future__ import annotations

from aiohttp import web
from aiohttp.typedefs import Handler

from pyraft.admin import Access, AccessRefusedError, Role


def refuse_web_pages(application: web.Application, *, client_url: str = "", is_public: bool = False) -> None:
    """Make `application` refuse requests from the pages of other web sites.

    Unless the port `is_public`, it also refuses requests for a domain name other than that of `client_url`, because any
    site can point its own name at 127.0.0.1.
    """
    access = Access(None, client_url, is_public=is_public)

    @web.middleware
    async def check(request: web.Request, handler: Handler) -> web.StreamResponse:
        try:
            access.check(request.headers, Role.ADMIN)
        except AccessRefusedError as error:
            return web.Response(status=error.status, text=f"{error}\n")
        return await handler(request)

    application.middlewares.insert(0, check)
