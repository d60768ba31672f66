"""Connections for one request at a time, blocking and for asyncio. Reset one after any exception."""

import asyncio
import contextlib
import functools
import ipaddress
import queue
import select
import socket
import ssl
import struct
import threading
import time
from collections.abc import Callable
from typing import Any, Protocol, Self, TypeVar, cast

from ._http import Node, Reply, TransportError, parse_response
from ._steps import Send

T = TypeVar("T")

#: An idle connection is replaced before its node closes it, after five minutes.
KEEP_ALIVE_S = 60
RECEIVE_BYTES = 64 << 10
#: A socket keeps a timeout that is off by less than this, which saves two system calls for each request.
TIMEOUT_SLACK_S = 0.005


class Watcher(Protocol):
    """Decides at intervals whether a request that gets no response should wait on."""

    def check_interval_s(self, step: Send) -> float: ...

    def is_stalled(self, step: Send) -> bool: ...


#: A watcher with the request that it watches.
Watched = tuple[Watcher, Send]


class Connection:
    """A blocking connection."""

    def __init__(self, node: Node, tls: ssl.SSLContext | None, ends_at: float) -> None:
        self._timeout_s = -1.0
        self._used_at = 0.0
        try:
            self.socket = _connect(node, ends_at)
            try:
                self._negotiate(node, tls, ends_at)
            except BaseException:
                self.close()
                raise
        except (OSError, TransportError) as cause:
            raise _failure(cause, ends_at, may_have_arrived=False) from cause
        self._has_input = _input_check(self.socket.fileno())

    def exchange(
        self, request: bytes, ends_at: float, watch: Watched | None = None, *, is_tunnel: bool = False
    ) -> Reply:
        parser = parse_response(is_tunnel=is_tunnel)
        reply = next(parser)
        unsent = memoryview(request)
        try:
            try:
                while unsent:
                    unsent = unsent[self._wait(self.socket.send, unsent, ends_at, watch) :]
            except (ConnectionError, ssl.SSLError):
                # A node that refuses a request may respond and close before it has read the body.
                pass

            while reply is None:
                reply = parser.send(self._wait(self.socket.recv, RECEIVE_BYTES, ends_at, watch))
        except OSError as cause:
            raise _failure(cause, ends_at, may_have_arrived=True) from cause

        # Python ignores an interrupt that arrives while it collects an unfinished generator.
        next(parser, None)
        return reply

    def is_reusable(self) -> bool:
        return time.monotonic() - self._used_at < KEEP_ALIVE_S and not self._has_input()

    def close(self) -> None:
        self.socket.close()

    def reset(self) -> None:
        """Abandons the request, so that a node that has not started it never will."""
        _reset_on_close(self.socket)
        self.close()

    def _negotiate(self, node: Node, tls: ssl.SSLContext | None, ends_at: float) -> None:
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if node.tunnel and (status := self.exchange(node.tunnel, ends_at, is_tunnel=True).status) >= 300:
            raise ConnectionError(f"the proxy refused the connection with status {status}")

        if tls and node.tls_name:
            self._limit(ends_at)
            self.socket = tls.wrap_socket(self.socket, server_hostname=node.tls_name)

    def _wait(
        self, transfer: Callable[[Any], T], argument: object, ends_at: float, watch: Watched | None
    ) -> T:
        while watch and (checks_at := time.monotonic() + watch[0].check_interval_s(watch[1])) < ends_at:
            try:
                self._limit(checks_at)
                return transfer(argument)
            except TimeoutError as cause:
                failure = _failure(cause, checks_at, may_have_arrived=True)
                if watch[0].is_stalled(watch[1]):
                    raise failure from cause

        self._limit(ends_at)
        return transfer(argument)

    def _limit(self, ends_at: float) -> None:
        self._used_at = time.monotonic()
        left_s = ends_at - self._used_at
        if left_s <= 0:
            raise TimeoutError
        if not -TIMEOUT_SLACK_S < left_s - self._timeout_s < TIMEOUT_SLACK_S:
            self.socket.settimeout(left_s)
            self._timeout_s = left_s


class AsyncConnection(asyncio.BufferedProtocol):
    """A connection of one event loop."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._buffer = memoryview(bytearray(RECEIVE_BYTES))
        self._reply: asyncio.Future[Reply] | None = None
        self._used_at = 0.0

    @classmethod
    async def open(cls, node: Node, tls: ssl.SSLContext, ends_at: float) -> Self:
        loop = asyncio.get_running_loop()
        connect = loop.create_connection
        context = tls if node.tls_name else None
        try:
            async with asyncio.timeout(ends_at - time.monotonic()):
                if node.tunnel:
                    tunnel = await asyncio.to_thread(Connection, node, None, ends_at)
                    opening = connect(cls, sock=tunnel.socket, ssl=context, server_hostname=node.tls_name)
                elif isinstance(loop, asyncio.BaseEventLoop):
                    opening = connect(cls, *node.address, ssl=context, happy_eyeballs_delay=0.25)
                else:
                    # uvloop can't race a host's addresses.
                    opening = connect(cls, *node.address, ssl=context)
                return (await opening)[1]
        except OSError as cause:
            raise _failure(cause, 0, may_have_arrived=False) from cause

    async def exchange(self, request: bytes, ends_at: float, watch: Watched) -> Reply:
        if self._transport.is_closing():
            raise TransportError("connection", "the connection was closed", may_have_arrived=False)

        self._parser = parse_response()
        next(self._parser)
        self._reply = self._loop.create_future()
        self._used_at = time.monotonic()

        self._schedule_check(ends_at, watch)
        try:
            self._transport.write(request)
            return await self._reply
        finally:
            self._timer.cancel()
            self._reply = None
            self._parser.close()

    def is_reusable(self) -> bool:
        is_idle = not self._transport.is_closing() and not self._transport.get_write_buffer_size()
        return is_idle and time.monotonic() - self._used_at < KEEP_ALIVE_S and not self._has_input()

    def close(self) -> None:
        self._transport.abort()

    def reset(self) -> None:
        """As `Connection.reset`."""
        # uvloop raises ValueError for the socket of a closed transport.
        if not self._transport.is_closing():
            _reset_on_close(self._socket)
        self.close()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._socket = transport.get_extra_info("socket")
        self._has_input = _input_check(self._socket.fileno())

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        if self._reply is None or self._reply.done():
            self.close()
            return

        self._has_received = True
        try:
            if reply := self._parser.send(bytes(self._buffer[:nbytes])):
                self._reply.set_result(reply)
        except TransportError as error:
            self._reply.set_exception(error)

    def connection_lost(self, exc: Exception | None) -> None:
        if self._reply is None or self._reply.done():
            return

        if exc:
            self._reply.set_exception(_failure(exc, 0, may_have_arrived=True))
        else:
            self.buffer_updated(0)

    def _schedule_check(self, ends_at: float, watch: Watched) -> None:
        left_s = ends_at - time.monotonic()
        interval_s = watch[0].check_interval_s(watch[1])
        self._has_received = False
        if interval_s < left_s:
            self._timer = self._loop.call_later(interval_s, self._check, ends_at, watch)
        else:
            self._timer = self._loop.call_later(left_s, self.connection_lost, TimeoutError())

    def _check(self, ends_at: float, watch: Watched) -> None:
        if not self._has_received and watch[0].is_stalled(watch[1]):
            self.connection_lost(TimeoutError())
        else:
            self._schedule_check(ends_at, watch)


def _connect(node: Node, ends_at: float) -> socket.socket:
    """Divides the time among a host's addresses. `create_connection` would give all of it to each."""
    addresses = _resolve(node, ends_at)
    while True:
        share_s = max((ends_at - time.monotonic()) / len(addresses), 0.001)
        host, _ = socket.getnameinfo(addresses.pop(0)[4], socket.NI_NUMERICHOST | socket.NI_NUMERICSERV)
        try:
            return socket.create_connection((host, node.address[1]), share_s)
        except OSError:
            if not addresses:
                raise


def _resolve(node: Node, ends_at: float) -> list[Any]:
    """Looks a name up in a thread, since `getaddrinfo` has no timeout."""
    outcomes: queue.SimpleQueue[list[Any] | Exception] = queue.SimpleQueue()

    def look_up() -> None:
        try:
            outcomes.put(socket.getaddrinfo(*node.address, type=socket.SOCK_STREAM))
        except Exception as error:
            outcomes.put(error)

    if _is_ip_address(node.address[0]):
        look_up()
    else:
        try:
            threading.Thread(target=look_up, name="rondel-dns", daemon=True).start()
        except RuntimeError:
            # No thread can start while the interpreter exits.
            look_up()

    try:
        outcome = outcomes.get(timeout=max(0, ends_at - time.monotonic()))
    except queue.Empty:
        raise TimeoutError from None
    if isinstance(outcome, Exception):
        raise outcome
    return outcome


def _is_ip_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def _reset_on_close(connected: socket.socket) -> None:
    """Makes `close` send RST. A node can't tell FIN from the half-close of a client that still waits."""
    # The socket may be closed already.
    with contextlib.suppress(OSError):
        connected.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def _input_check(descriptor: int) -> Callable[[], object]:
    """Returns a test for input. On an idle connection, that means that the node has closed it."""
    if not hasattr(select, "poll"):
        return lambda: select.select([descriptor], [], [], 0)[0]

    poller = select.poll()
    poller.register(descriptor, select.POLLIN)
    return functools.partial(poller.poll, 0)


def _failure(cause: Exception, ends_at: float, *, may_have_arrived: bool) -> TransportError:
    if isinstance(cause, ssl.SSLCertVerificationError):
        advice = "`ca` or RONDEL_CA must name a file with the output of `rondel security ca`"
        return TransportError("tls", f"{cause.verify_message}; {advice}", may_have_arrived=False)
    if not isinstance(cause, TimeoutError):
        return TransportError("connection", str(cause) or repr(cause), may_have_arrived=may_have_arrived)

    # An early timeout comes from the application's signal handler, and must end the call.
    if cause.errno is None and time.monotonic() < ends_at - 10 * TIMEOUT_SLACK_S:
        raise cause
    return TransportError("timeout", "timed out", may_have_arrived=may_have_arrived)
