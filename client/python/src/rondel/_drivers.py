"""Performs the steps of operations over pooled connections, and turns operations into public methods."""

import asyncio
import contextlib
import functools
import os
import threading
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Iterator
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar

import httpx

from ._settings import Settings, is_loopback
from ._steps import Pager, Reply, Send, Sleep, Steps

T = TypeVar("T")
P = ParamSpec("P")
Connection = TypeVar("Connection")
Operations = TypeVar("Operations")
Operations_co = TypeVar("Operations_co", covariant=True)

#: An idle connection is replaced before its node closes it, after five minutes.
KEEP_ALIVE_S = 60
#: Calls of an asyncio client that run at once in one event loop. This bounds its connections to each node.
ASYNC_CALLS_MAX = 48


class Pool(Generic[Connection]):
    """Lends connections, each to one request at a time.

    A connection is an httpx client of its own. A shared one checks all its sockets for each waiting request,
    which takes more time than the requests themselves once a few dozen run at once.
    """

    def __init__(self, settings: Settings, connect: Callable[..., Connection]) -> None:
        self._settings = settings
        self._connect: Callable[..., Connection] = connect
        self._is_closed = False
        self._reset()

    @contextlib.contextmanager
    def borrow(self, node: str) -> Iterator[Connection]:
        if self._is_closed:
            raise RuntimeError("the client is closed")
        # A forked child that used its parent's sockets could read the parent's responses.
        if self._pid != os.getpid():
            self._reset()

        try:
            connection = self._idle[node].pop()
        except IndexError:
            limits = httpx.Limits(keepalive_expiry=KEEP_ALIVE_S)
            connection = self._connect(
                verify=self._settings.tls, limits=limits, trust_env=not is_loopback(node)
            )
            self._all.append(connection)

        try:
            yield connection
        finally:
            self._idle[node].append(connection)

    def drain(self) -> list[Connection]:
        """Refuses further requests, and returns the connections to close."""
        self._is_closed = True
        return self._all

    def _reset(self) -> None:
        self._idle: dict[str, list[Connection]] = {node: [] for node in self._settings.urls}
        self._all: list[Connection] = []
        self._pid = os.getpid()


class StoppedError(Exception):
    """An operation was abandoned at a pause."""


class Driver:
    """Runs operations in the calling thread. Threads may share it."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._pool = Pool(settings, httpx.Client)

    def run(self, steps: Steps[T], stop: threading.Event | None = None) -> T:
        """Returns the operation's result. Raises `StoppedError` if `stop` is set at one of its pauses."""
        try:
            step = next(steps)
            while True:
                if isinstance(step, Sleep):
                    if (stop or threading.Event()).wait(step.seconds):
                        raise StoppedError
                    step = next(steps)
                    continue

                try:
                    with self._pool.borrow(step.node) as connection:
                        reply = self._send(connection, step)
                except httpx.RequestError as error:
                    step = steps.throw(error)
                else:
                    step = steps.send(reply)
        except StopIteration as end:
            result: T = end.value
            return result

    def close(self) -> None:
        for connection in self._pool.drain():
            connection.close()

    def _send(self, connection: httpx.Client, step: Send) -> Reply:
        ends_at = time.monotonic() + step.timeout_s
        response = connection.send(_request(step, self._settings), stream=True)
        try:
            chunks = []
            for chunk in response.iter_bytes():
                chunks.append(chunk)
                # httpx limits each read, but not their sum.
                if time.monotonic() > ends_at:
                    raise httpx.ReadTimeout("timed out")
            return Reply(response.status_code, response.headers, b"".join(chunks))
        finally:
            response.close()


class LoopResources:
    """An asyncio client's connections and call slots in one event loop. No other loop can use them."""

    def __init__(self, settings: Settings) -> None:
        self.pool = Pool(settings, httpx.AsyncClient)
        self.slots = asyncio.Semaphore(ASYNC_CALLS_MAX)
        #: Once started, this closes the connections when the loop shuts down its asynchronous generators.
        self.lifetime = self._close_at_shutdown()

    async def _close_at_shutdown(self) -> AsyncGenerator[None, None]:
        try:
            yield
        finally:
            for connection in self.pool.drain():
                await connection.aclose()


class AsyncDriver:
    """Runs operations in the calling task. Event loops may share it."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._loops: dict[asyncio.AbstractEventLoop, LoopResources] = {}
        self._is_closed = False

    async def run(self, steps: Steps[T], *, queued: bool = True) -> T:
        """Returns the operation's result. If `queued`, it and its deadline begin once a slot is free."""
        resources = await self._resources()

        async with resources.slots if queued else contextlib.nullcontext():
            try:
                step = next(steps)
                while True:
                    if isinstance(step, Sleep):
                        await asyncio.sleep(step.seconds)
                        step = next(steps)
                        continue

                    reply = await self._send(resources.pool, step)
                    step = steps.send(reply) if isinstance(reply, Reply) else steps.throw(reply)
            except StopIteration as end:
                result: T = end.value
                return result

    async def close(self) -> None:
        """Closes the running loop's connections. Those of another loop close when it ends."""
        self._is_closed = True
        if resources := self._loops.pop(asyncio.get_running_loop(), None):
            await resources.lifetime.aclose()

    async def _resources(self) -> LoopResources:
        if self._is_closed:
            raise RuntimeError("the client is closed")

        loop = asyncio.get_running_loop()
        if resources := self._loops.get(loop):
            return resources

        # The copy lets loops in other threads add themselves meanwhile.
        for earlier in self._loops.copy():
            if earlier.is_closed():
                self._loops.pop(earlier, None)

        resources = self._loops[loop] = LoopResources(self._settings)
        await anext(resources.lifetime)
        return resources

    async def _send(self, pool: Pool[httpx.AsyncClient], step: Send) -> Reply | httpx.RequestError:
        try:
            async with asyncio.timeout(step.timeout_s):
                with pool.borrow(step.node) as connection:
                    response = await connection.send(_request(step, self._settings))
        except TimeoutError:
            return httpx.ReadTimeout("timed out")
        except httpx.RequestError as error:
            return error
        return Reply(response.status_code, response.headers, response.content)


class Handle(Generic[Operations_co]):
    """A public object whose blocking methods run the operations of an inner one."""

    def __init__(self, driver: Driver, operations: Operations_co) -> None:
        self._driver = driver
        self._operations = operations


class AsyncHandle(Generic[Operations_co]):
    """A public object whose coroutines run the operations of an inner one."""

    def __init__(self, driver: AsyncDriver, operations: Operations_co) -> None:
        self._driver = driver
        self._operations = operations


def blocking(
    operation: Callable[Concatenate[Operations, P], Steps[T]],
) -> Callable[Concatenate[Handle[Operations], P], T]:
    """Returns a blocking method with the operation's parameters and docstring."""

    @functools.wraps(operation)
    def method(self: Handle[Operations], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._driver.run(operation(self._operations, *args, **kwargs))

    return method


def awaitable(
    operation: Callable[Concatenate[Operations, P], Steps[T]],
) -> Callable[Concatenate[AsyncHandle[Operations], P], Coroutine[Any, Any, T]]:
    """Returns a coroutine method with the operation's parameters and docstring."""

    @functools.wraps(operation)
    async def method(self: AsyncHandle[Operations], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await self._driver.run(operation(self._operations, *args, **kwargs))

    return method


def iterating(
    listing: Callable[Concatenate[Operations, P], Pager[T]],
) -> Callable[Concatenate[Handle[Operations], P], Iterator[T]]:
    """Returns a method that iterates lazily over the listing's pages."""

    @functools.wraps(listing)
    def method(self: Handle[Operations], /, *args: P.args, **kwargs: P.kwargs) -> Iterator[T]:
        fetch_page = listing(self._operations, *args, **kwargs)
        continuation = None
        while True:
            items, continuation = self._driver.run(fetch_page(continuation))
            yield from items
            if continuation is None:
                return

    return method


def async_iterating(
    listing: Callable[Concatenate[Operations, P], Pager[T]],
) -> Callable[Concatenate[AsyncHandle[Operations], P], AsyncIterator[T]]:
    """Returns a method for `async for` over the listing's pages."""

    @functools.wraps(listing)
    async def method(self: AsyncHandle[Operations], /, *args: P.args, **kwargs: P.kwargs) -> AsyncIterator[T]:
        fetch_page = listing(self._operations, *args, **kwargs)
        continuation = None
        while True:
            items, continuation = await self._driver.run(fetch_page(continuation))
            for item in items:
                yield item
            if continuation is None:
                return

    return method


def _request(step: Send, settings: Settings) -> httpx.Request:
    # A failure to connect must surface first, since it proves that the request had no effect.
    timeout = httpx.Timeout(step.timeout_s, connect=step.timeout_s / 2)
    try:
        return httpx.Request(
            step.method,
            step.node + step.target,
            headers=settings.headers | step.headers,
            content=step.body,
            extensions={"timeout": timeout.as_dict()},
        )
    except httpx.InvalidURL as error:
        raise ValueError(f"a key or name does not fit into a URL: {error}") from None
