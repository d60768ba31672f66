"""The paced load. Each client is a thread with its own keys, which reads one and then may write it."""

import itertools
import random
import threading
import time
from abc import ABC, abstractmethod
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError

import rondel

from ..polling import wait_until
from .report import Report

REQUEST_ERRORS = (rondel.RondelError, BotoCoreError, ClientError)
#: The pause after a failed request. It also bounds the ledger's writes in doubt, to one a second per client.
BACKOFF_S = 1.0
#: Requests that take longer are logged, like those that fail.
SLOW_S = 1.0


class Client(ABC):
    """The user of one kind of data."""

    name: str
    #: Its share of the reads, relative to the other clients.
    weight: float
    write_share = 0.5
    key_count = 500

    def __init__(self, seed: int) -> None:
        self.random = random.Random(f"{seed} {self.name}")

    def choose(self) -> tuple[str, bool]:
        """Returns the next key, and whether to write it."""
        return f"k{self.random.randrange(self.key_count)}", self.random.random() < self.write_share

    def keys(self) -> Iterable[str]:
        return (f"k{number}" for number in range(self.key_count))

    @abstractmethod
    def read(self, key: str) -> Any:
        """Checks the answer against the ledger, and returns what a write needs of it."""

    @abstractmethod
    def write(self, key: str, seen: Any) -> None: ...

    def read_finally(self, key: str) -> None:
        """Checks a key once the load has stopped and the replicas have converged."""
        self.read(key)


@dataclass
class Period:
    """The requests of a part of the run, by client and operation."""

    latencies_s: defaultdict[str, list[float]] = field(default_factory=lambda: defaultdict(list))
    failed: Counter[str] = field(default_factory=Counter)
    first_error: str = ""

    def __str__(self) -> str:
        latencies_s = list(itertools.chain(*self.latencies_s.values()))
        failed = self.failed.total()
        details = f" {dict(self.failed)}, first with {self.first_error:.200}" if failed else ""
        slowest_s = max(latencies_s, default=0)
        return f"{failed} of {len(latencies_s) + failed} requests failed{details}, slowest {slowest_s:.2f} s"


class Load:
    def __init__(self, clients: Sequence[Client], requests_per_s: int, report: Report) -> None:
        self.clients = clients
        self._report = report
        self._period = Period()
        self._succeeded: set[str] = set()
        self._lock = threading.Lock()
        self._stop = threading.Event()

        weights = sum(client.weight * (1 + client.write_share) for client in clients)
        self._threads = [
            threading.Thread(
                target=self._run, args=(client, weights / client.weight / requests_per_s), daemon=True
            )
            for client in clients
        ]

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def take_period(self) -> Period:
        """Returns the requests since the last call."""
        with self._lock:
            period, self._period = self._period, Period()
        return period

    def never_succeeded(self) -> list[str]:
        names = {f"{client.name} {operation}" for client in self.clients for operation in ("read", "write")}
        return sorted(names - self._succeeded)

    def read_all(self) -> int:
        """Checks every key of the ledger, and returns their number."""

        def is_read(client: Client, key: str) -> bool:
            with suppress(*REQUEST_ERRORS):
                with self._checking(client, key):
                    client.read_finally(key)
                return True
            return False

        def read_keys(client: Client) -> int:
            keys = list(client.keys())
            with self._report.checking("last read"):
                for key in keys:
                    wait_until(f"{client.name} {key} is readable", partial(is_read, client, key))
            return len(keys)

        with ThreadPoolExecutor(len(self.clients)) as executor:
            return sum(executor.map(read_keys, self.clients))

    def _run(self, client: Client, interval_s: float) -> None:
        due = time.monotonic()
        while not self._stop.wait(due - time.monotonic()):
            # A client that was held up does not catch up in a burst.
            due = max(due + interval_s, time.monotonic())
            key, writes = client.choose()
            with self._report.checking("load"), suppress(*REQUEST_ERRORS), self._checking(client, key):
                seen = self._request(f"{client.name} read", partial(client.read, key))
                if writes:
                    self._request(f"{client.name} write", partial(client.write, key, seen))

    def _request(self, name: str, call: Callable[[], Any]) -> Any:
        began_at = time.monotonic()
        try:
            result = call()
        except REQUEST_ERRORS as error:
            with self._lock:
                self._period.failed[name] += 1
                self._period.first_error = self._period.first_error or repr(error)
                _log(f"{name} failed after {time.monotonic() - began_at:.1f} s: {error!r}")
            time.sleep(BACKOFF_S)
            raise

        latency_s = time.monotonic() - began_at
        with self._lock:
            self._succeeded.add(name)
            self._period.latencies_s[name].append(latency_s)
            if latency_s > SLOW_S:
                _log(f"{name} took {latency_s:.1f} s")
        return result

    @contextmanager
    def _checking(self, client: Client, key: str) -> Iterator[None]:
        try:
            yield
        except (AssertionError, rondel.DecodeError, rondel.SiblingsError) as error:
            self._report.fail(f"ledger of {client.name}", f"{key}: {error}")


def _log(text: str) -> None:
    with Path("requests.log").open("a") as log:
        print(time.strftime("%H:%M:%S", time.gmtime()), text, file=log)
