"""How the benchmark asks a node for something, outside the measured load."""

from __future__ import annotations

import http.client
import json
from typing import cast

Address = tuple[str, int]


def ask(address: Address, path: str, body: object = None, *, seconds: float = 5.0) -> object:
    """Send one request, a POST if there is a body, and return the JSON of the answer, or its text if it is none.

    Raises OSError if there is no answer, or it is an error.
    """
    connection = http.client.HTTPConnection(*address, timeout=seconds)
    try:
        if body is None:
            connection.request("GET", path)
        else:
            connection.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
        answer = connection.getresponse()
        text = answer.read().decode(errors="replace")
    except http.client.HTTPException as error:
        raise ConnectionError(f"{address[0]}:{address[1]}{path}: {error!r}") from error
    finally:
        connection.close()
    if answer.status >= http.client.BAD_REQUEST:
        raise ConnectionError(f"{address[0]}:{address[1]}{path}: {answer.status} {text[:200]}")
    try:
        return cast(object, json.loads(text))
    except ValueError:
        return text
