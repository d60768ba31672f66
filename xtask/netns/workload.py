"""The checked load of the availability benchmark: keys and counters, over one route.

Half of the requests write a new key or increment a counter. The others read. A read is wrong if it misses a
write that was acknowledged before it began, or returns what nobody has written.
"""

import asyncio
import itertools
import random
import time
import uuid
from collections import Counter
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from typing import NamedTuple

import rondel

from .load import Keyspace, OpenLoop, Sender
from .routes import RequestError, Route

COUNTER = "counter"
COUNTER_KEYS = 50
VALUE_BYTES = 1024
# Half of the reads ask for one of the latest writes, which a fault is most likely to hide.
RECENT_WRITES = 50
AUDIT_READERS = 8


class Call(NamedTuple):
    kind: str
    is_read: bool
    due_at: float
    latency_s: float
    error: str | None
    is_wrong: bool


class Workload(OpenLoop):
    """Spreads its rate evenly over `keyspaces`, which are named by their kind, and over counters."""

    def __init__(
        self, connect: Callable[[], Route], keyspaces: Mapping[str, Keyspace], has_counters: bool, rate: float
    ) -> None:
        super().__init__(rate)
        self.kinds = [*keyspaces, COUNTER] if has_counters else list(keyspaces)
        self.calls: list[Call] = []
        self._connect = connect
        self._keyspaces = keyspaces
        self._prefix = uuid.uuid4().hex[:8]
        self._numbers = itertools.count()
        self._filler = random.randbytes(VALUE_BYTES)
        self._written: dict[str, list[str]] = {kind: [] for kind in self.kinds}
        self._increments_sent: Counter[str] = Counter()
        self._increments_acknowledged: Counter[str] = Counter()

    def audit(self) -> Counter[str]:
        """Reads every acknowledged write back, and counts the wrong keys of each kind."""
        keys = iter([(kind, key) for kind, written in self._written.items() for key in set(written)])
        wrong: Counter[str] = Counter()

        async def read_some(route: Route) -> None:
            for kind, key in keys:
                wrong[kind] += not await self._reads_right(route, kind, key)

        async def read_all() -> None:
            route = self._connect()
            await asyncio.gather(*(read_some(route) for _ in range(AUDIT_READERS)))
            await route.close()

        asyncio.run(read_all())
        return wrong

    @asynccontextmanager
    async def _open(self) -> AsyncIterator[Sender]:
        route = self._connect()
        yield lambda number, due_at: self._send(route, number, due_at)
        await route.close()

    async def _send(self, route: Route, number: int, due_at: float) -> None:
        turn, index = divmod(number, len(self.kinds))
        kind = self.kinds[index]
        written = self._written[kind]
        is_read = turn % 2 == 1 and bool(written)

        error = None
        is_wrong = False
        try:
            if is_read:
                key = random.choice(written[-RECENT_WRITES:] if turn % 4 == 1 else written)
                is_wrong = not await self._reads_right(route, kind, key)
            else:
                written.append(await self._write(route, kind))
        except (RequestError, rondel.RondelError) as failure:
            error = str(failure)

        self.calls.append(Call(kind, is_read, due_at, time.monotonic() - due_at, error, is_wrong))

    async def _write(self, route: Route, kind: str) -> str:
        """Returns the key of an acknowledged write."""
        if kind != COUNTER:
            key = f"{self._prefix}-{next(self._numbers)}"
            await route.put(self._keyspaces[kind], key, self._value(key))
            return key

        key = f"{self._prefix}-{random.randrange(COUNTER_KEYS)}"
        self._increments_sent[key] += 1
        await route.increment(key)
        self._increments_acknowledged[key] += 1
        return key

    async def _reads_right(self, route: Route, kind: str, key: str) -> bool:
        if kind != COUNTER:
            return await route.get(self._keyspaces[kind], key) == self._value(key)

        least = self._increments_acknowledged[key]
        count = await route.count(key)
        return least <= count <= self._increments_sent[key]

    def _value(self, key: str) -> bytes:
        return key.encode() + self._filler[len(key) :]
