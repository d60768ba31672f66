"""Clients of the release's Service, which never retry, and keep a ledger of acknowledged writes.

One keeps its connections, and so notices how a pod closes them. The other connects anew every two seconds,
and so notices a Service that still uses a stopped pod.
"""

import threading
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from types import SimpleNamespace
from typing import cast

from netns.cluster import CONSISTENT, ORDINARY, BucketType
from netns.load import Load, count_failures
from netns.network import HOSTS, Network
from netns.polling import Request, send, wait_until

REQUESTS_PER_S = 6
# A write and a read of both kinds of keys, for each of a load's hosts.
ROUND = 4 * len(HOSTS)


@dataclass
class ClientKeys(BucketType):
    """The keys of one client in a bucket type."""

    client: str = ""

    def get(self, key: str) -> Request:
        return super().get(f"{self.client}-{key}")


class Clients:
    """`failed_steps` lists the steps that have failed a request although they must not."""

    def __init__(self, address: str) -> None:
        self.failed_steps: list[str] = []
        self._addresses: dict[int, str] = {}
        self._lasting = self._load("lasting")
        self._reconnecting = self._load("reconnecting")
        self._loads = (self._lasting, self._reconnecting)
        self.connect(address)

    def connect(self, address: str) -> None:
        """Uses the Service at this address, once all its pods seem to know the consistent bucket type."""
        self._addresses.update(dict.fromkeys(HOSTS, address))

        def accepts_write() -> bool:
            return send(address, CONSISTENT.port, CONSISTENT.put(uuid.uuid4().hex, b"1")).status == 204

        wait_until(
            "the Service accepts consistent writes",
            lambda: all(accepts_write() for _ in range(ROUND)),
        )

    @contextmanager
    def during(self, step: str, may_fail: bool = False) -> Iterator[None]:
        """Sends requests while the block runs, and prints how they fared."""
        began_at = time.monotonic()
        stop = threading.Event()
        with self._lasting.in_background(), ThreadPoolExecutor() as executor:
            reconnecting = executor.submit(self._reconnect_until, stop)
            try:
                yield
            finally:
                stop.set()
                reconnecting.result()

        outcomes = [
            outcome for load in self._loads for outcome in load.outcomes if outcome.due_at >= began_at
        ]
        took_s = time.monotonic() - began_at
        failures = count_failures(outcomes)
        print(f"  {step}: {failures.total()} of {len(outcomes)} requests failed in {took_s:.0f} s")
        if failures and not may_fail:
            print(f"  FAILED: {dict(failures)}")
            self.failed_steps.append(step)

    def assert_available(self) -> None:
        for load in self._loads:
            load.assert_available()

    def assert_nothing_lost(self) -> None:
        for load in self._loads:
            load.assert_nothing_lost()

        outcomes = (outcome for load in self._loads for outcome in load.outcomes)
        writes = sum(outcome.operation.endswith("write") and not outcome.error for outcome in outcomes)
        print(f"  all {writes} acknowledged writes are readable")

    def _load(self, client: str) -> Load:
        # A load uses nothing of its network but the addresses.
        network = cast(Network, SimpleNamespace(addresses=self._addresses))
        keyspaces = [ClientKeys(keys.name, client=client) for keys in (ORDINARY, CONSISTENT)]
        return Load(network, keyspaces, REQUESTS_PER_S)

    def _reconnect_until(self, stop: threading.Event) -> None:
        while not stop.is_set():
            self._reconnecting.run(ROUND)
