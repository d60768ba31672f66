"""A minimal asynchronous HTTP client, which leaves the CPU to the servers under test."""

import asyncio
import re

from .polling import Request, Response

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]

CONTENT_LENGTH = re.compile(rb"\ncontent-length: *(\d+)")


class ConnectionPool:
    """Keep-alive connections to one server. A request never waits for another, and is never resent."""

    def __init__(self, ip: str, port: int) -> None:
        self._ip = ip
        self._port = port
        self._idle: list[Connection] = []

    async def send(self, request: Request, timeout_s: float) -> Response:
        head = (
            f"{request.method} {request.path} HTTP/1.1\r\nHost: {self._ip}:{self._port}\r\n"
            f"Content-Type: {request.content_type}\r\nContent-Length: {len(request.body)}\r\n\r\n"
        )

        writer = None
        try:
            async with asyncio.timeout(timeout_s):
                reader, writer = await self._connect()
                writer.write(head.encode() + request.body)
                response, stays_open = await _read_response(reader)
        except (OSError, EOFError) as error:
            if writer:
                writer.close()
            return Response(0, type(error).__name__.encode())

        if stays_open:
            self._idle.append((reader, writer))
        else:
            writer.close()
        return response

    def close(self) -> None:
        for _, writer in self._idle:
            writer.close()

    async def _connect(self) -> Connection:
        while self._idle:
            reader, writer = self._idle.pop()
            if not reader.at_eof() and not writer.is_closing():
                return reader, writer
            writer.close()
        return await asyncio.open_connection(self._ip, self._port)


async def _read_response(reader: asyncio.StreamReader) -> tuple[Response, bool]:
    """Returns the next response, and whether the server keeps the connection open."""
    head = (await reader.readuntil(b"\r\n\r\n")).lower()

    body = b""
    if length := CONTENT_LENGTH.search(head):
        body = await reader.readexactly(int(length[1]))
    elif b"\ntransfer-encoding: chunked" in head:
        while size := int(await reader.readuntil(b"\r\n"), 16):
            body += (await reader.readexactly(size + 2))[:-2]
        # etcd sends trailers.
        while await reader.readuntil(b"\r\n") != b"\r\n":
            pass

    return Response(int(head.split(maxsplit=2)[1]), body), b"\nconnection: close" not in head
