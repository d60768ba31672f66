"""Single HTTP requests, and waiting for a condition."""

import http.client
import time
from collections.abc import Callable
from contextlib import closing
from typing import NamedTuple

# These bounds only detect a hang. They are far above what a busy machine needs.
WAIT_MAX_S = 120
REQUEST_TIMEOUT_S = 30

POLL_PAUSE_S = 0.5


class Request(NamedTuple):
    method: str
    path: str
    body: bytes = b""
    content_type: str = "text/plain"


class Response(NamedTuple):
    """A status of 0 means that no response came. The body then names the error."""

    status: int
    body: bytes


def send(ip: str, port: int, request: Request) -> Response:
    with closing(http.client.HTTPConnection(ip, port, timeout=REQUEST_TIMEOUT_S)) as connection:
        try:
            connection.request(
                request.method, request.path, request.body, {"Content-Type": request.content_type}
            )
            response = connection.getresponse()
            return Response(response.status, response.read())
        except (OSError, http.client.HTTPException) as error:
            return Response(0, type(error).__name__.encode())


def wait_until(what: str, condition: Callable[[], object], pause_s: float = POLL_PAUSE_S) -> None:
    deadline = time.monotonic() + WAIT_MAX_S
    while not condition():
        assert time.monotonic() < deadline, f"gave up waiting until {what}"
        time.sleep(pause_s)
