"""Lets the calls of one event loop on one key take effect in the order in which they started.

Each key has a queue, whose running calls are at its front. A call joins the queues of all its keys at once,
so no two calls wait for each other.
"""

import asyncio
import itertools
import time
from typing import TypeAlias

from ._errors import request_error
from ._steps import Access, Order, Touch
from ._wire import to_bytes

#: Once an overwrite has waited this share of its time, or `BACKLOG_S`, those behind it replace it.
BACKLOG_SHARE = 1 / 4
BACKLOG_S = 1.0
#: A read goes ahead after this share of its time. The writes that it passes have not been acknowledged.
READ_WAIT_SHARE = 1 / 2

_EXCLUSIVE = (Access.OVERWRITE, Access.WRITE)

#: The calls on a key, and whether each may use it.
Queue: TypeAlias = dict["Place", bool]


class Place:
    """A call in the queues of its keys."""

    __slots__ = ("access", "backlog_at", "blocked", "keys", "ready", "replaced")

    #: Exists if the call must wait. Its result tells whether the call is needless.
    ready: asyncio.Future[bool]
    backlog_at: float

    def __init__(self, keys: set[tuple[str, bytes]], access: Access | Touch) -> None:
        self.keys = keys
        self.access = access
        #: The number of keys for which the call waits.
        self.blocked = 0
        #: The overwrites that are needless if this one succeeds.
        self.replaced: list[Place] | None = None


class KeyOrder:
    """The queues of the keys that are in use."""

    def __init__(self) -> None:
        self._queues: dict[tuple[str, bytes], Queue] = {}

    def join(self, step: Order) -> Place:
        """`wait` must follow if the place is blocked, and `leave` in any case."""
        place = Place({(step.path, to_bytes(key)) for key in step.keys}, step.access)
        for key in place.keys:
            queue = self._queues.get(key)
            if queue is None:
                self._queues[key] = {place: True}
                continue

            last = next(reversed(queue))
            queue[place] = queue[last] and last.access == place.access and place.access not in _EXCLUSIVE
            place.blocked += not queue[place]

        if place.blocked:
            now = time.monotonic()
            place.ready = asyncio.get_running_loop().create_future()
            place.backlog_at = now + min(BACKLOG_S, (step.ends_at - now) * BACKLOG_SHARE)
        return place

    async def wait(self, place: Place, ends_at: float) -> bool:
        is_read = place.access is Access.READ
        wait_s = (ends_at - time.monotonic()) * (READ_WAIT_SHARE if is_read else 1)
        try:
            async with asyncio.timeout(wait_s):
                return await place.ready
        except TimeoutError:
            if is_read:
                self.leave(place, has_succeeded=False)
                return False

            message = "earlier calls on the same key took until the deadline"
            raise request_error(message, "timeout", retryable=True, outcome_unknown=False) from None

    def leave(self, place: Place, *, has_succeeded: bool) -> None:
        for key in place.keys:
            queue = self._queues.get(key)
            if queue is None or queue.pop(place, None) is None:
                continue

            if place.replaced:
                waiting = [replaced for replaced in place.replaced if not replaced.ready.done()]
                if has_succeeded:
                    for replaced in waiting:
                        replaced.ready.set_result(True)
                else:
                    queue = self._queues[key] = dict.fromkeys(waiting, False) | queue

            if queue:
                _start_front(queue)
            else:
                del self._queues[key]


def _start_front(queue: Queue) -> None:
    first = next(iter(queue))
    if queue[first]:
        return

    is_backlog = first.access is Access.OVERWRITE and time.monotonic() >= first.backlog_at
    starting = [first]
    if is_backlog or first.access not in _EXCLUSIVE:
        # Calls of one kind pass the reads between them. Otherwise a busy key would fall behind.
        run = list(itertools.takewhile(lambda place: place.access in (first.access, Access.READ), queue))
        starting = [place for place in run if place.access == first.access]
        if len(starting) < len(run):
            reordered = dict.fromkeys(starting, False) | queue
            queue.clear()
            queue.update(reordered)

    if is_backlog:
        *replaced, last = starting
        last.replaced = replaced
        starting = [last]
        for place in replaced:
            del queue[place]

    for place in starting:
        queue[place] = True
        place.blocked -= 1
        if not place.blocked and not place.ready.done():
            place.ready.set_result(False)
