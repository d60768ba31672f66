"""Merges concurrent gets, or puts, into one batch.

Only first attempts with the same node, bucket, parameters and time limit are merged. Each call gets its own
result, or the failure that it could have had alone, and then retries by itself. If the node refuses the batch
or postpones an item, which another item may have caused, the call's request is sent alone.
"""

import asyncio
import dataclasses
import queue
import threading
import time
from typing import Generic, TypeAlias, TypeVar

from ._http import Node, Reply, TransportError
from ._pools import AsyncPool, Pool
from ._steps import Send
from ._wire import load_json

#: A call's share of a batch. `None` tells it to send its request alone.
Share: TypeAlias = Reply | TransportError | None
Waiter = TypeVar("Waiter")
#: The members of a batch. Writes are filed under their keys.
Batch: TypeAlias = dict[object, tuple[Send, Waiter]]

#: As many as a node reads at once.
MERGED_MAX = 64
#: Threads have no common moment to send at. With this many busy, a batch waits for more calls.
THREADS_MIN = 8
LINGER_S = 0.0005

_ABANDONED = TransportError("waiting", "the batch with this request was interrupted")


class OpenBatches(Generic[Waiter]):
    """The batches that calls may still join."""

    def __init__(self) -> None:
        self._open: dict[tuple[Node, str, float], Batch[Waiter]] = {}

    def join(self, step: Send, waiter: Waiter) -> Batch[Waiter]:
        """Returns the step's batch. Its first member must see that it is sealed and sent."""
        group = (step.node, step.target, step.attempt_s)
        batch = self._open.get(group)
        # A node would run the writes of one key in sequence, which could outlast the attempt.
        if batch is None or len(batch) >= MERGED_MAX or step.written_key in batch:
            batch = self._open[group] = {}
        batch[step.written_key or step] = (step, waiter)
        return batch

    def seal(self, first: Send, batch: object) -> None:
        group = (first.node, first.target, first.attempt_s)
        if self._open.get(group) is batch:
            del self._open[group]


class Merger:
    """Merges the requests of threads. The first thread of a batch sends it."""

    def __init__(self, pool: Pool) -> None:
        self.pool = pool
        self._lock = threading.Lock()
        self._batches: OpenBatches[queue.SimpleQueue[Share]] = OpenBatches()
        self._busy: set[Send] = set()
        self._main_thread = threading.main_thread().ident

    def send(self, step: Send) -> Reply:
        # Signal handlers raise in the main thread, so no other call may depend on it.
        if not step.may_merge or threading.get_ident() == self._main_thread:
            return self.pool.send(step)

        try:
            self._busy.add(step)
            share = self._share(step) if len(self._busy) >= THREADS_MIN else None
            return _unwrap(share) if share else self.pool.send(step)
        finally:
            self._busy.discard(step)

    def _share(self, step: Send) -> Share:
        waiter: queue.SimpleQueue[Share] = queue.SimpleQueue()
        with self._lock:
            batch = self._batches.join(step, waiter)
            is_first = len(batch) == 1

        if is_first:
            self._lead(step, batch)
        try:
            return waiter.get(timeout=max(0, step.ends_at - time.monotonic()))
        except queue.Empty:
            return _ABANDONED

    def _lead(self, first: Send, batch: Batch["queue.SimpleQueue[Share]"]) -> None:
        outcome: Reply | TransportError = _ABANDONED
        try:
            try:
                time.sleep(LINGER_S)
            finally:
                with self._lock:
                    self._batches.seal(first, batch)
            outcome = self.pool.send(_combine([step for step, _ in batch.values()]))
        except TransportError as error:
            outcome = error
        finally:
            for (_, waiter), share in zip(batch.values(), _divide(outcome, len(batch)), strict=True):
                waiter.put(share)


class AsyncMerger:
    """Merges the requests of one turn of an event loop. Its own task sends each, so any call may cancel."""

    def __init__(self, pool: AsyncPool) -> None:
        self.pool = pool
        self._loop = asyncio.get_running_loop()
        self._batches: OpenBatches[asyncio.Future[Share]] = OpenBatches()
        #: The loop refers to tasks only weakly.
        self._tasks: dict[Send, asyncio.Task[None]] = {}

    async def send(self, step: Send) -> Reply:
        if not step.may_merge:
            return await self.pool.send(step)

        waiter = self._loop.create_future()
        batch = self._batches.join(step, waiter)
        if len(batch) == 1:
            # An eager task factory would send the batch before others could join.
            task = self._tasks[step] = asyncio.Task(self._lead(step, batch), loop=self._loop)
            task.add_done_callback(lambda _: self._finish(step, batch))
        elif len(batch) == MERGED_MAX:
            self.pool.nodes.turn += 1

        try:
            share = await waiter
        except asyncio.CancelledError:
            if step.written_key is not None:
                self._cancel_if_abandoned(batch)
            raise
        return _unwrap(share) if share else await self.pool.send(step)

    def _cancel_if_abandoned(self, batch: Batch[asyncio.Future[Share]]) -> None:
        """Resets the connection of writes for which no call waits, so that a stalled node won't run them."""
        if not batch or not all(waiter.cancelled() for _, waiter in batch.values()):
            return

        first, _ = next(iter(batch.values()))
        self._batches.seal(first, batch)
        if task := self._tasks.get(first):
            task.cancel()

    async def _lead(self, first: Send, batch: Batch[asyncio.Future[Share]]) -> None:
        slots = None
        outcome: Reply | TransportError = _ABANDONED
        try:
            try:
                slots = await self.pool.acquire(first)
            finally:
                self._batches.seal(first, batch)
                members = [(step, waiter) for step, waiter in batch.values() if not waiter.cancelled()]

            if members:
                outcome = await self.pool.send_now(_combine([step for step, _ in members]))
        except TransportError as error:
            outcome = error
        finally:
            if slots:
                slots.release()

        for (_, waiter), share in zip(members, _divide(outcome, len(members)), strict=True):
            if not waiter.done():
                waiter.set_result(share)
        batch.clear()

    def _finish(self, first: Send, batch: Batch[asyncio.Future[Share]]) -> None:
        """Also runs if the task was cancelled, even before its start."""
        del self._tasks[first]
        self._batches.seal(first, batch)
        for _, waiter in batch.values():
            if not waiter.done():
                waiter.set_result(_ABANDONED)


def _combine(steps: list[Send]) -> Send:
    """Joins bodies of the form `{"NAME":[ITEM]}`."""
    first = steps[0]
    if len(steps) == 1:
        return first

    start = first.body.index(b"[") + 1
    body = first.body[:start] + b",".join([step.body[start:-2] for step in steps]) + b"]}"
    # With `merged`, the node postpones a slow read instead of letting the others wait for it.
    target = f"{first.target}&merged=true"
    return dataclasses.replace(first, target=target, body=body, ends_at=min([step.ends_at for step in steps]))


def _divide(outcome: Reply | TransportError, count: int) -> list[Share]:
    if count == 1 or isinstance(outcome, TransportError) or outcome.status >= 500:
        return [outcome] * count
    if outcome.status >= 300:
        return [None] * count

    try:
        results = load_json(outcome.body.decode())["results"]
        if len(results) == count:
            return [None if "ask_again" in own else Reply(200, b"", b"", False, own) for own in results]
    except (ValueError, LookupError, TypeError):
        pass
    # Each call reports an empty body as invalid.
    return [Reply(200, b"", b"")] * count


def _unwrap(share: Reply | TransportError) -> Reply:
    if isinstance(share, Reply):
        return share
    # A copy, since each raise extends an exception's traceback.
    raise TransportError(share.kind, str(share), may_have_arrived=share.may_have_arrived) from share.__cause__
