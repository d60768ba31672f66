"""Bounded pools of connections, for threads and for an event loop.

A request holds one of its node's `max_connections` slots. Its connection returns to the pool only after a
complete response, so an interrupted or cancelled call can't affect a later one.

Commits and turns may wait long at a node, so they have slots of their own. They first take one for each key,
in sorted order, so that those of a hot key leave connections for the others.
"""

import asyncio
import contextlib
import queue
import threading
import time
from collections import defaultdict
from typing import Generic, TypeVar
from weakref import WeakValueDictionary

from ._connections import AsyncConnection, Connection
from ._http import Node, Reply, TransportError
from ._nodes import Nodes
from ._steps import Send

AnyConnection = TypeVar("AnyConnection", Connection, AsyncConnection)

#: The commits and turns that are under way for one key, and at least for one node.
KEY_SLOTS = 8
QUEUEING_SLOTS = 64


class Slots:
    """A fair semaphore whose release can be repeated, in case a signal handler has interrupted it."""

    def __init__(self, count: int) -> None:
        self._count = count
        self._lock = threading.RLock()
        self._holders: set[Send] = set()
        self._waiters: dict[Send, queue.SimpleQueue[None]] = {}

    def acquire(self, step: Send) -> bool:
        """Returns whether it had to wait. `release` must follow, also after an exception."""
        with self._lock:
            if len(self._holders) < self._count:
                self._holders.add(step)
                return False
            granted = self._waiters[step] = queue.SimpleQueue()

        try:
            granted.get(timeout=step.wait_s())
        except queue.Empty:
            raise _no_slot() from None
        return True

    def release(self, step: Send) -> None:
        with self._lock:
            self._holders.discard(step)
            self._waiters.pop(step, None)
            while self._waiters and len(self._holders) < self._count:
                first = next(iter(self._waiters))
                self._waiters[first].put(None)
                self._holders.add(first)
                del self._waiters[first]


class IdleConnections(Generic[AnyConnection]):
    """What both pools share."""

    def __init__(self, nodes: Nodes) -> None:
        self.nodes = nodes
        self._size = nodes.settings.max_connections
        self._idle: defaultdict[Node, list[AnyConnection]] = defaultdict(list)

    def close(self, *, keep: list[Node] | None = None) -> None:
        for node in self._idle.copy().keys() - (keep or ()):
            while connection := self._take(node):
                connection.close()
            self._idle.pop(node, None)

    def _take(self, node: Node) -> AnyConnection | None:
        while True:
            try:
                connection = self._idle[node].pop()
            except IndexError:
                return None

            if connection.is_reusable():
                return connection
            connection.close()

    def _put_back(self, node: Node, connection: AnyConnection, reply: Reply) -> None:
        node.health.record_answer(time.monotonic(), reply.impairment)

        idle = self._idle[node]
        if reply.keeps_alive and len(idle) < self._size and not self.nodes.is_closed:
            idle.append(connection)
        else:
            connection.close()

        if len(self._idle) > len(self.nodes.all):
            self.close(keep=self.nodes.all)

    def _queueing_limits(self, step: Send) -> list[tuple[object, int]]:
        """Returns the name and size of each semaphore that a commit or turn must acquire, in order."""
        if not step.queueing or step.queueing.has_ticket:
            return []

        limits: list[tuple[object, int]] = [(key, KEY_SLOTS) for key in sorted(set(step.queueing.keys))]
        return [*limits, (step.node, max(self._size, QUEUEING_SLOTS))]

    def _check_after_waiting(self, node: Node) -> None:
        if self.nodes.is_closed or self.nodes.has_better(node):
            raise _no_slot()


class Pool(IdleConnections[Connection]):
    """The blocking connections of one process."""

    def __init__(self, nodes: Nodes) -> None:
        super().__init__(nodes)
        self._slots: dict[str, Slots] = {}
        self._queues: WeakValueDictionary[object, Slots] = WeakValueDictionary()

    def send(self, step: Send) -> Reply:
        if step.queueing:
            needed = [
                self._queues.setdefault(name, Slots(size)) for name, size in self._queueing_limits(step)
            ]
        else:
            url = step.node.url
            needed = [self._slots.get(url) or self._slots.setdefault(url, Slots(self._size))]

        try:
            try:
                for slots in needed:
                    if slots.acquire(step):
                        self._check_after_waiting(step.node)
                return self.send_now(step)
            finally:
                for slots in needed:
                    slots.release(step)
        except BaseException:
            # A signal handler may have raised within the first release.
            for slots in needed:
                slots.release(step)
            raise

    def send_now(self, step: Send) -> Reply:
        """Sends without a slot."""
        self.nodes.turn += 1
        node = step.node
        connection = self._take(node) or Connection(
            node, self.nodes.settings.tls, self.nodes.connects_by(step)
        )
        try:
            reply = connection.exchange(*step.start(), (self.nodes, step))
        except BaseException:
            connection.reset()
            raise
        finally:
            step.is_waiting = False

        self._put_back(node, connection, reply)
        return reply


class AsyncPool(IdleConnections[AsyncConnection]):
    """The connections of one event loop."""

    def __init__(self, nodes: Nodes) -> None:
        super().__init__(nodes)
        self._slots: defaultdict[str, asyncio.Semaphore] = defaultdict(lambda: asyncio.Semaphore(self._size))
        self._queues: WeakValueDictionary[object, asyncio.Semaphore] = WeakValueDictionary()

    async def acquire(self, step: Send, slots: asyncio.Semaphore | None = None) -> asyncio.Semaphore:
        """Takes a slot of the returned semaphore, by default the node's."""
        slots = slots or self._slots[step.node.url]
        if not slots.locked():
            await slots.acquire()
            return slots

        if not await _acquire_within(slots, step.wait_s()):
            raise _no_slot()
        try:
            self._check_after_waiting(step.node)
        except TransportError:
            slots.release()
            raise
        return slots

    async def send(self, step: Send) -> Reply:
        with contextlib.ExitStack() as held:
            if not step.queueing:
                held.callback((await self.acquire(step)).release)
            for name, size in self._queueing_limits(step):
                slots = await self.acquire(step, self._queues.setdefault(name, asyncio.Semaphore(size)))
                held.callback(slots.release)
            return await self.send_now(step)

    async def send_now(self, step: Send) -> Reply:
        """Sends without taking a slot."""
        self.nodes.turn += 1
        node = step.node
        tls = self.nodes.settings.tls
        connection = self._take(node) or await AsyncConnection.open(node, tls, self.nodes.connects_by(step))
        try:
            reply = await connection.exchange(*step.start(), (self.nodes, step))
        except BaseException:
            connection.reset()
            raise
        finally:
            step.is_waiting = False

        self._put_back(node, connection, reply)
        return reply


async def _acquire_within(slots: asyncio.Semaphore, seconds: float) -> bool:
    try:
        async with asyncio.timeout(seconds if slots.locked() else None):
            return await slots.acquire()
    except TimeoutError:
        return False


def _no_slot() -> TransportError:
    message = "no connection became free in time: make fewer calls at once, or raise `max_connections`"
    return TransportError("waiting", message, may_have_arrived=False)
