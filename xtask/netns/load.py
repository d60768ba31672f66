"""An open-loop, checked load through all hosts, without retries.

Half of the requests write a new key. The others read a key whose write was acknowledged, and must return
its value. Latency counts from when a request was due, which avoids coordinated omission.
"""

import asyncio
import itertools
import math
import random
import threading
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager
from typing import NamedTuple, Protocol

from .network import HOSTS, Network
from .polling import REQUEST_TIMEOUT_S, Request, Response, send
from .pool import ConnectionPool

WRONG_VALUE = "wrong value"

# Sends the request with this number, which was due at this time.
Sender = Callable[[int, float], Coroutine[None, None, None]]


class Keyspace(Protocol):
    """How a store's keys are written and read over HTTP."""

    name: str
    port: int

    def put(self, key: str, value: bytes) -> Request: ...
    def get(self, key: str) -> Request: ...
    def value_of(self, body: bytes) -> bytes: ...


class Outcome(NamedTuple):
    host: int
    operation: str
    due_at: float
    latency_s: float
    error: str | None


class OpenLoop(ABC):
    """Starts requests at a fixed rate, without waiting for earlier ones."""

    def __init__(self, rate: float) -> None:
        self._rate = rate

    @contextmanager
    def in_background(self) -> Iterator[None]:
        """Sends requests until the block ends, and then waits for their outcomes."""
        stop = threading.Event()
        numbers = itertools.takewhile(lambda _: not stop.is_set(), itertools.count())
        with ThreadPoolExecutor() as executor:
            sending = executor.submit(asyncio.run, self._send_all(numbers))
            try:
                yield
            finally:
                stop.set()
                sending.result()

    @abstractmethod
    def _open(self) -> AbstractAsyncContextManager[Sender]:
        """Provides the connections of one run."""

    async def _send_all(self, numbers: Iterable[int]) -> None:
        async with self._open() as send_one, asyncio.TaskGroup() as requests:
            began_at = time.monotonic()
            for number in numbers:
                due_at = began_at + number / self._rate
                if (wait_s := due_at - time.monotonic()) > 0:
                    await asyncio.sleep(wait_s)
                requests.create_task(send_one(number, due_at))


class Load(OpenLoop):
    """Remembers the outcomes and the acknowledged writes of all its runs."""

    def __init__(
        self,
        network: Network,
        keyspaces: Sequence[Keyspace],
        rate: float = 15,
        value_bytes: int = 100,
        timeout_s: float = REQUEST_TIMEOUT_S,
    ) -> None:
        super().__init__(rate)
        self.outcomes: list[Outcome] = []
        self._network = network
        self._keyspaces = keyspaces
        self._timeout_s = timeout_s
        self._filler = random.randbytes(value_bytes)
        self._keys = (f"key{number}" for number in itertools.count())
        self._acknowledged: dict[str, list[str]] = {keyspace.name: [] for keyspace in keyspaces}

    def run(self, requests: int) -> list[Outcome]:
        """Sends this many requests, and returns their outcomes."""
        first = len(self.outcomes)
        asyncio.run(self._send_all(range(requests)))
        return self.outcomes[first:]

    def assert_available(self, requests: int = 72) -> None:
        failures = count_failures(self.run(requests))
        assert not failures, f"of {requests} requests, these failed: {dict(failures)}"

    def assert_nothing_lost(self) -> None:
        """Checks that no read has returned a wrong value, and reads every acknowledged write back."""
        wrong = [outcome for outcome in self.outcomes if outcome.error == WRONG_VALUE]
        assert not wrong, wrong

        for keyspace in self._keyspaces:
            keys = self._acknowledged[keyspace.name]
            assert keys, f"no write to {keyspace.name} was acknowledged"
            for key, ip in zip(keys, itertools.cycle(self._network.addresses.values())):
                error = self._check_read(keyspace, key, send(ip, keyspace.port, keyspace.get(key)))
                assert not error, f"the acknowledged {key} of {keyspace.name}, through {ip}: {error}"

    @asynccontextmanager
    async def _open(self) -> AsyncIterator[Sender]:
        routes = [
            (host, keyspace, ConnectionPool(self._network.addresses[host], keyspace.port))
            for keyspace in self._keyspaces
            for host in HOSTS
        ]

        async def send_in_turn(number: int, due_at: float) -> None:
            turn, route = divmod(number, len(routes))
            await self._send(*routes[route], due_at, is_read=turn % 2 == 1)

        yield send_in_turn
        for _, _, pool in routes:
            pool.close()

    async def _send(
        self, host: int, keyspace: Keyspace, pool: ConnectionPool, due_at: float, is_read: bool
    ) -> None:
        acknowledged = self._acknowledged[keyspace.name]
        if is_read and acknowledged:
            operation = f"{keyspace.name} read"
            key = random.choice(acknowledged)
            error = self._check_read(keyspace, key, await pool.send(keyspace.get(key), self._timeout_s))
        else:
            operation = f"{keyspace.name} write"
            key = next(self._keys)
            error = error_of(await pool.send(keyspace.put(key, self._value(key)), self._timeout_s))
            if not error:
                acknowledged.append(key)

        self.outcomes.append(Outcome(host, operation, due_at, time.monotonic() - due_at, error))

    def _check_read(self, keyspace: Keyspace, key: str, response: Response) -> str | None:
        if error := error_of(response):
            return error
        return None if keyspace.value_of(response.body) == self._value(key) else WRONG_VALUE

    def _value(self, key: str) -> bytes:
        return key.encode() + self._filler[len(key) :]


def count_failures(outcomes: Iterable[Outcome]) -> Counter[str]:
    """Counts the failed requests by operation, host and error."""
    failed = (outcome for outcome in outcomes if outcome.error)
    return Counter(f"{outcome.operation} through host{outcome.host}: {outcome.error}" for outcome in failed)


def percentile(ascending: Sequence[float], per_mille: int) -> float:
    """Returns a percentile by the nearest rank."""
    return ascending[math.ceil(len(ascending) * per_mille / 1000) - 1]


def error_of(response: Response) -> str | None:
    if response.status in (200, 204):
        return None
    return f"{response.status or 'no response:'} {response.body[:100].decode(errors='replace').strip()}"
