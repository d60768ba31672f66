"""HTTP/1.1 messages [RFC 9112], without I/O. A general HTTP client costs several times a whole get."""

import base64
import re
import urllib.parse
from collections.abc import Generator, Mapping
from dataclasses import dataclass
from typing import Any, Literal

from ._health import Health

JSON_HEADERS = {"Content-Type": "application/json"}

HEAD_BYTES_MAX = 64 << 10
BODY_BYTES_MAX = 2 << 30
#: The longest path and query that nodes accept, less room for the timeout.
TARGET_BYTES_MAX = 65_500

_STATUS = re.compile(rb"HTTP/1\.([01]) ([1-5]\d\d)[ \r]")
_FRAMING = re.compile(rb"\r\n(content-length|transfer-encoding|connection|x-rondel-impaired):[ \t]*([^\r]*)")
_CHUNK_SIZE = re.compile(rb"([0-9a-fA-F]{1,16})[ \t]*(;.*)?\r\n")


class TransportError(Exception):
    """An attempt has ended without a response. After `waiting`, the node is not to blame."""

    def __init__(
        self,
        kind: Literal["connection", "timeout", "tls", "invalid_response", "waiting"],
        message: str,
        *,
        may_have_arrived: bool = True,
    ) -> None:
        super().__init__(message)
        self.kind = kind
        self.may_have_arrived = may_have_arrived


@dataclass(slots=True)
class Reply:
    """A complete HTTP response."""

    status: int
    head: bytes
    body: bytes
    keeps_alive: bool = False
    #: In place of the body, a call's own result from a merged batch.
    result: dict[str, Any] | None = None
    #: Why the node asks clients to prefer another.
    impairment: str | None = None

    def header(self, name: str) -> str | None:
        found = re.search(rf"\r\n{name}:([^\r]*)", self.head.decode(errors="replace"), re.IGNORECASE)
        return found[1].strip() if found else None


class Node:
    """An HTTP listener, and the way to it."""

    def __init__(self, url: str, headers: Mapping[str, str], proxy: str | None = None) -> None:
        parts = urllib.parse.urlsplit(url)
        host = parts.hostname or ""
        port = parts.port or (443 if parts.scheme == "https" else 80)

        self.url = url
        self.health = Health(url)
        #: When a check last showed that the requests which wait at this node should go elsewhere.
        self.stalled_at = 0.0
        self.address = (host, port)
        self.tls_name = host if parts.scheme == "https" else None
        #: The request that opens a tunnel through the proxy.
        self.tunnel = b""
        self._prefix = parts.path
        self._headers = _header_lines({"Host": parts.netloc, **headers})
        if proxy is None:
            return

        via = urllib.parse.urlsplit(proxy)
        login = urllib.parse.unquote(f"{via.username}:{via.password or ''}")
        proxy_headers = _header_lines({"Proxy-Authorization": basic_login(login)} if via.username else {})
        self.address = (via.hostname or "", via.port or 80)
        if self.tls_name:
            authority = parts.netloc if parts.port else f"{parts.netloc}:{port}"
            self.tunnel = f"CONNECT {authority} HTTP/1.1\r\nHost: {authority}\r\n{proxy_headers}\r\n".encode()
        else:
            self._prefix = url
            self._headers += proxy_headers

    def encode(self, method: str, target: str, headers: Mapping[str, Any], body: bytes) -> bytes:
        lines = "Content-Type: application/json\r\n" if headers is JSON_HEADERS else _header_lines(headers)
        return (
            f"{method} {self._prefix}{target} HTTP/1.1\r\n"
            f"{self._headers}{lines}Content-Length: {len(body)}\r\n\r\n"
        ).encode("latin-1") + body


def basic_login(login: str) -> str:
    return "Basic " + base64.b64encode(login.encode()).decode()


def parse_response(*, is_tunnel: bool = False) -> Generator[Reply | None, bytes, None]:
    """Once started, takes received bytes, or `b""` at their end. Yields `None` until it has the response."""
    buffer = bytearray()
    status = 100
    while status < 200:
        while (end := buffer.find(b"\r\n\r\n", 0, HEAD_BYTES_MAX)) < 0:
            if buffer and (len(buffer) >= HEAD_BYTES_MAX or not b"HTTP/".startswith(buffer[:5])):
                raise _malformed()
            buffer += _more((yield None))

        head = bytes(buffer[: end + 2])
        del buffer[: end + 4]
        if not (start := _STATUS.match(head)):
            raise _malformed()
        status = int(start[2])
        keeps_alive = start[1] == b"1"

    framing: dict[bytes, bytes] = {}
    for name, value in _FRAMING.findall(head.lower()):
        if framing.setdefault(name, value) != value and name != b"connection":
            raise _malformed()
    keeps_alive &= framing.get(b"connection", b"keep-alive") == b"keep-alive"

    if is_tunnel or status in (204, 304):
        body = bytearray()
    elif b"transfer-encoding" in framing:
        body = yield from _chunks(buffer)
    elif b"content-length" in framing:
        digits = framing[b"content-length"].rstrip()
        if not digits.isdigit() or len(digits) > 20:
            raise _malformed()

        size = _limited(int(digits))
        while len(buffer) < size:
            buffer += _more((yield None))
        body = buffer[:size]
        del buffer[:size]
    else:
        while received := (yield None):
            buffer += received
            _limited(len(buffer))
        body = buffer
        keeps_alive = False

    # Surplus bytes would be taken for the next request's response.
    reply = Reply(status, head, bytes(body), keeps_alive and not buffer)
    if b"x-rondel-impaired" in framing:
        reply.impairment = framing[b"x-rondel-impaired"].decode(errors="replace")
    yield reply


def _chunks(buffer: bytearray) -> Generator[None, bytes, bytearray]:
    body = bytearray()
    while True:
        if not (start := _CHUNK_SIZE.fullmatch((yield from _line(buffer)))):
            raise _malformed()
        if not (size := int(start[1], 16)):
            break

        _limited(len(body) + size)
        while len(buffer) < size:
            buffer += _more((yield))
        body += buffer[:size]
        del buffer[:size]
        if (yield from _line(buffer)) != b"\r\n":
            raise _malformed()

    while (yield from _line(buffer)) != b"\r\n":
        pass
    return body


def _line(buffer: bytearray) -> Generator[None, bytes, bytes]:
    while (end := buffer.find(b"\r\n")) < 0:
        if len(buffer) > HEAD_BYTES_MAX:
            raise _malformed()
        buffer += _more((yield))

    line = bytes(buffer[: end + 2])
    del buffer[: end + 2]
    return line


def _more(received: bytes) -> bytes:
    if not received:
        raise TransportError("connection", "the connection was closed before the response was complete")
    return received


def _limited(size: int) -> int:
    if size > BODY_BYTES_MAX:
        raise TransportError("invalid_response", f"the response exceeds {BODY_BYTES_MAX} bytes")
    return size


def _malformed() -> TransportError:
    return TransportError(
        "invalid_response",
        "the response is not HTTP: use a node's `http` listener, by default on port 8098, not its"
        " Protocol Buffers listener",
    )


def _header_lines(headers: Mapping[str, str | bytes]) -> str:
    lines = ""
    for name, value in headers.items():
        text = value.decode("latin-1") if isinstance(value, bytes) else value
        if re.search(r"[^ -~\x80-\xff]", text):
            raise ValueError(f"the header {name} has an invalid character")
        lines += f"{name}: {text}\r\n"
    return lines
