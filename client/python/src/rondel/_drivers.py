"""Performs the steps of operations over pooled connections, and turns operations into public methods."""

import asyncio
import contextlib
import functools
import os
import threading
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar

import httpx

from ._settings import Settings, is_loopback
from ._steps import Pager, Reply, Send, Sleep, Steps

T = TypeVar("T")
P = ParamSpec("P")
Operations = TypeVar("Operations")
Operations_co = TypeVar("Operations_co", covariant=True)

#: Connections to each node. Idle ones are dropped before the node closes them, after five minutes.
POOL_LIMITS = httpx.Limits(max_connections=64, max_keepalive_connections=64, keepalive_expiry=60)
#: Calls of an asyncio client that run at once. The other connections are left for locks.
ASYNC_CALLS_MAX = 48


class StoppedError(Exception):
    """An operation was abandoned at a pause."""


class Driver:
    """Runs operations in the calling thread. Threads may share it."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._open()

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
                    reply = self._send(step)
                except httpx.RequestError as error:
                    step = steps.throw(error)
                else:
                    step = steps.send(reply)
        except StopIteration as end:
            result: T = end.value
            return result

    def close(self) -> None:
        for pool in self._pools.values():
            pool.close()

    def _open(self) -> None:
        self._pools = {url: httpx.Client(**_pool_options(url, self._settings)) for url in self._settings.urls}
        self._pid = os.getpid()

    def _send(self, step: Send) -> Reply:
        # A forked child that used its parent's sockets could read the parent's responses.
        if self._pid != os.getpid():
            self._open()

        ends_at = time.monotonic() + step.timeout_s
        response = self._pools[step.node].send(_request(step, self._settings), stream=True)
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


class AsyncDriver:
    """Runs operations in one asyncio event loop."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._pools = {url: httpx.AsyncClient(**_pool_options(url, settings)) for url in settings.urls}
        # httpx rescans its whole queue for each request, so thousands of tasks must wait elsewhere.
        self._slots = asyncio.Semaphore(ASYNC_CALLS_MAX)

    async def run(self, steps: Steps[T], *, queued: bool = True) -> T:
        """Returns the operation's result. If `queued`, it and its deadline begin once a slot is free."""
        async with self._slots if queued else contextlib.nullcontext():
            try:
                step = next(steps)
                while True:
                    if isinstance(step, Sleep):
                        await asyncio.sleep(step.seconds)
                        step = next(steps)
                        continue

                    reply = await self._send(step)
                    step = steps.send(reply) if isinstance(reply, Reply) else steps.throw(reply)
            except StopIteration as end:
                result: T = end.value
                return result

    async def close(self) -> None:
        for pool in self._pools.values():
            await pool.aclose()

    async def _send(self, step: Send) -> Reply | httpx.RequestError:
        try:
            async with asyncio.timeout(step.timeout_s):
                response = await self._pools[step.node].send(_request(step, self._settings))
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


def _pool_options(url: str, settings: Settings) -> dict[str, Any]:
    return {"verify": settings.tls, "limits": POOL_LIMITS, "trust_env": not is_loopback(url)}


def _request(step: Send, settings: Settings) -> httpx.Request:
    # Failures before a request is sent must surface first, since they prove that it had no effect.
    timeout = httpx.Timeout(step.timeout_s, connect=step.timeout_s / 2, pool=step.timeout_s / 3)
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
