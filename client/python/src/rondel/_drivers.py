"""Performs the steps of operations over pooled connections, and turns operations into public methods."""

import asyncio
import functools
import os
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Iterator
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar

from ._arguments import Parameters
from ._http import TransportError
from ._merging import AsyncMerger, Merger
from ._nodes import Nodes
from ._order import KeyOrder, Place
from ._pools import AsyncPool, Pool
from ._steps import Pager, Send, Sleep, Steps

T = TypeVar("T")
P = ParamSpec("P")
Operations = TypeVar("Operations")
Operations_co = TypeVar("Operations_co", covariant=True)


class StoppedError(Exception):
    """An operation was abandoned at a pause."""


class Driver:
    """Runs operations in the calling thread. Threads may share it."""

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        self._merger = Merger(Pool(nodes))
        self._pid = os.getpid()

    def run(self, steps: Steps[T], stop: threading.Event | None = None, *, queued: bool = True) -> T:
        """Returns the operation's result. Raises `StoppedError` if `stop` is set at one of its pauses.

        Unless `queued`, its requests neither wait for other calls nor make them wait.
        """
        # A forked child that used its parent's sockets could read the parent's responses.
        if self._pid != os.getpid():
            self._merger.pool.close()
            self._merger = Merger(Pool(self._nodes))
            self._pid = os.getpid()

        try:
            step = next(steps)
            while True:
                if isinstance(step, Send):
                    try:
                        reply = self._merger.send(step) if queued else self._merger.pool.send_now(step)
                    except TransportError as error:
                        step = steps.throw(error)
                    except BaseException:
                        self._nodes.record_cancellation(step)
                        raise
                    else:
                        step = steps.send(reply)
                elif isinstance(step, Sleep) and (stop or threading.Event()).wait(step.seconds):
                    raise StoppedError
                else:
                    step = next(steps)
        except StopIteration as end:
            result: T = end.value
            return result

    def close(self) -> None:
        self._nodes.close()
        self._merger.pool.close()


class LoopResources:
    """An asyncio client's connections and queues in one event loop. No other loop can use them."""

    def __init__(self, nodes: Nodes) -> None:
        self.merger = AsyncMerger(AsyncPool(nodes))
        self.order = KeyOrder()
        #: Once started, this closes the connections when the loop shuts down its asynchronous generators.
        self.lifetime = self._close_at_shutdown()

    async def _close_at_shutdown(self) -> AsyncGenerator[None, None]:
        try:
            yield
        finally:
            self.merger.pool.close()
            # A transport closes its socket in the loop's next turn.
            await asyncio.sleep(0)


class AsyncDriver:
    """Runs operations in the calling task. Event loops may share it."""

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        #: By loop and process.
        self._loops: dict[tuple[asyncio.AbstractEventLoop, int], LoopResources] = {}

    async def run(self, steps: Steps[T], *, queued: bool = True) -> T:
        """As `Driver.run`."""
        place = (asyncio.get_running_loop(), os.getpid())
        resources = self._loops.get(place) or await self._add_loop(place)
        send = resources.merger.send if queued else resources.merger.pool.send_now

        held: Place | None = None
        has_succeeded = False
        try:
            step = next(steps)
            while True:
                if isinstance(step, Send):
                    try:
                        reply = await send(step)
                    except TransportError as error:
                        step = steps.throw(error)
                    except asyncio.CancelledError:
                        self._nodes.record_cancellation(step)
                        raise
                    else:
                        step = steps.send(reply)
                elif isinstance(step, Sleep):
                    await asyncio.sleep(step.seconds)
                    step = next(steps)
                else:
                    held = resources.order.join(step)
                    step = steps.send(held.blocked and await resources.order.wait(held, step.ends_at))
        except StopIteration as end:
            has_succeeded = True
            result: T = end.value
            return result
        finally:
            if held:
                resources.order.leave(held, has_succeeded=has_succeeded)

    async def close(self) -> None:
        """Closes the running loop's connections. Those of another loop close when it ends."""
        self._nodes.close()
        if resources := self._loops.pop((asyncio.get_running_loop(), os.getpid()), None):
            await resources.lifetime.aclose()

    async def _add_loop(self, place: tuple[asyncio.AbstractEventLoop, int]) -> LoopResources:
        # The copy lets loops in other threads add themselves meanwhile.
        for earlier in self._loops.copy():
            if earlier[0].is_closed():
                self._loops.pop(earlier, None)

        resources = self._loops[place] = LoopResources(self._nodes)
        await anext(resources.lifetime)
        return resources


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
    parameters = Parameters(operation)

    @functools.wraps(operation)
    def method(self: Handle[Operations], /, *args: P.args, **kwargs: P.kwargs) -> T:
        parameters.check(args, kwargs)
        return self._driver.run(operation(self._operations, *args, **kwargs))

    return method


def awaitable(
    operation: Callable[Concatenate[Operations, P], Steps[T]],
) -> Callable[Concatenate[AsyncHandle[Operations], P], Coroutine[Any, Any, T]]:
    """Returns a coroutine method with the operation's parameters and docstring."""
    parameters = Parameters(operation)

    @functools.wraps(operation)
    async def method(self: AsyncHandle[Operations], /, *args: P.args, **kwargs: P.kwargs) -> T:
        parameters.check(args, kwargs)
        return await self._driver.run(operation(self._operations, *args, **kwargs))

    return method


def iterating(
    listing: Callable[Concatenate[Operations, P], Pager[T]],
) -> Callable[Concatenate[Handle[Operations], P], Iterator[T]]:
    """Returns a method that iterates lazily over the listing's pages."""
    parameters = Parameters(listing)

    @functools.wraps(listing)
    def method(self: Handle[Operations], /, *args: P.args, **kwargs: P.kwargs) -> Iterator[T]:
        parameters.check(args, kwargs)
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
    parameters = Parameters(listing)

    @functools.wraps(listing)
    async def method(self: AsyncHandle[Operations], /, *args: P.args, **kwargs: P.kwargs) -> AsyncIterator[T]:
        parameters.check(args, kwargs)
        fetch_page = listing(self._operations, *args, **kwargs)
        continuation = None
        while True:
            items, continuation = await self._driver.run(fetch_page(continuation))
            for item in items:
                yield item
            if continuation is None:
                return

    return method
