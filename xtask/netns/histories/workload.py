"""The application. It gives each key a few calls, through any of its clients, and then leaves it alone.

A late attempt shows only if no further write hides it. So a key gets no more writes soon after a slow call,
which may have left an attempt in a paused node.
"""

import asyncio
import itertools
import random
from collections import Counter
from collections.abc import Iterator

from ..polling import POLL_PAUSE_S, WAIT_MAX_S
from .drivers import HOLDING_ROUTE, ROUTES, Driver
from .history import Call, Clock, KeyHistory, argument
from .proxy import ProxyFaults
from .stores import STORES, Operation

#: The keys that are in use at once. Each mostly waits, so that many calls meet a fault at little load.
ACTIVE_KEYS = 40
THINK_MAX_S = 1.0
#: With two writers and a write after each one's slow call, a sum has at most 15 digits, which a double holds.
CALLS_MAX = 6
#: The keys that begin with each pause. Clients and nodes soon avoid a paused node, so its start counts most.
BURST_KEYS = 60
BURST_S = 0.7
READ_SHARE = 0.25
LOST_REPLY_SHARE = 0.15
HELD_SHARE = 0.15
SLOW_CALL_S = 1.0
FINAL_READERS = 16


class Workload:
    def __init__(self, drivers: dict[str, Driver], faults: ProxyFaults, clock: Clock, seed: int) -> None:
        self._drivers = drivers
        self._faults = faults
        self._clock = clock
        self._random = random.Random(seed)
        self._tasks = asyncio.TaskGroup()
        self.histories: list[KeyHistory] = []
        #: The calls that have succeeded, by the descriptions of `expected_calls`.
        self.successes: Counter[str] = Counter()

    async def run(self, end: asyncio.Future[None]) -> None:
        async def use_keys() -> None:
            while not end.done():
                await self._use_new_key(end)

        async with self._tasks:
            for _ in range(ACTIVE_KEYS):
                self._tasks.create_task(use_keys())

    def start_burst(self) -> None:
        """Gives new keys a put, and another write right after it."""

        async def write_twice(history: KeyHistory) -> None:
            await asyncio.sleep(self._random.uniform(0, BURST_S))
            await self._call_any_client(history, history.store.writes[0])
            await self._call_any_client(history, self._random.choice(history.store.writes))

        for _ in range(BURST_KEYS):
            self._tasks.create_task(write_twice(self._new_key()))

    async def read_all(self) -> None:
        """Ends each key's history with a successful read."""

        async def read(histories: Iterator[KeyHistory]) -> None:
            for history in histories:
                route = "direct" if history.store.is_linearizable else "all replicas"
                deadline_s = self._clock.now_s() + WAIT_MAX_S
                while error := (await self._call(history, "get", history.store.clients[0], route)).error:
                    assert self._clock.now_s() < deadline_s, f"{history.key} stays unreadable: {error}"
                    await asyncio.sleep(POLL_PAUSE_S)

        unread = iter(self.histories)
        await asyncio.gather(*(read(unread) for _ in range(FINAL_READERS)))

    def _new_key(self) -> KeyHistory:
        history = KeyHistory(self._random.choice(STORES), f"key{len(self.histories):07}")
        self.histories.append(history)
        return history

    async def _use_new_key(self, end: asyncio.Future[None]) -> None:
        history = self._new_key()
        writers = self._random.choice([1, 1, 2]) if history.store.is_linearizable else 1
        await asyncio.gather(*(self._act_as_writer(history, end) for _ in range(writers)))

    async def _act_as_writer(self, history: KeyHistory, end: asyncio.Future[None]) -> None:
        writes = history.store.writes
        for _ in range(self._random.randint(2, CALLS_MAX)):
            await asyncio.sleep(self._random.uniform(0, THINK_MAX_S))
            if end.done():
                return

            is_read = self._random.random() < READ_SHARE
            call = await self._call_any_client(history, "get" if is_read else self._random.choice(writes))
            if not is_read and call.completed_s - call.invoked_s >= SLOW_CALL_S:
                await self._call_any_client(history, self._random.choice(writes))
                return

    async def _call_any_client(self, history: KeyHistory, operation: Operation) -> Call:
        client = self._random.choice(history.store.clients_for(operation))
        is_held = operation != "get" and self._random.random() < HELD_SHARE
        route = HOLDING_ROUTE if is_held else self._random.choice(ROUTES)

        key = history.key.encode()
        if is_held:
            self._faults.to_hold.add(key)

        retry = f"{client} retries after a lost reply"
        # Until a client has shown a retry, all its writes lose a reply, so that a short run can't miss it.
        loss_share = LOST_REPLY_SHARE if self.successes[retry] else 1
        is_doomed = (
            operation != "get" and route != "direct" and not is_held and self._random.random() < loss_share
        )
        if is_doomed:
            self._faults.doomed.add(key)

        call = await self._call(history, operation, client, route)
        has_lost_reply = is_doomed and key not in self._faults.doomed
        if is_doomed:
            self._faults.doomed.discard(key)

        if not call.error:
            self.successes.update(
                [f"{client}: {operation}", call.client, f"{operation} in {history.store.name}"]
            )
            self.successes[retry] += has_lost_reply
        return call

    async def _call(self, history: KeyHistory, operation: Operation, client: str, route: str) -> Call:
        history.writes += operation != "get"
        number = history.writes

        invoked_s = self._clock.now_s()
        answer = await self._drivers[client].call(
            route=route,
            store=history.store.name,
            key=history.key,
            operation=operation,
            argument=argument(operation, number),
        )
        completed_s = self._clock.now_s()

        action = history.action(operation, number, answer.get("result"))
        call = Call(f"{client} ({route})", invoked_s, completed_s, action, answer.get("error"))
        history.calls.append(call)
        return call


def expected_calls() -> set[str]:
    """Describes the calls of which a run must have a successful one."""
    expected = set()
    for store in STORES:
        operations: list[Operation] = ["get", *store.writes]
        for operation in operations:
            expected.add(f"{operation} in {store.name}")
            expected.update(f"{client}: {operation}" for client in store.clients_for(operation))

        expected.update(f"{client} ({route})" for client, route in itertools.product(store.clients, ROUTES))
        expected.update(f"{client} retries after a lost reply" for client in store.clients)
    return expected
