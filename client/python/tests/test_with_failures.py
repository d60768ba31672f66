"""Writers lose and duplicate nothing while nodes are killed or frozen."""

import collections
import contextlib
import itertools
import os
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from dev_cluster import PACKAGE, DevCluster, eventually

import rondel

pytestmark = pytest.mark.slow

INCREMENTS = int(os.environ.get("RONDEL_TEST_INCREMENTS", "500"))


@contextlib.contextmanager
def killing_nodes(cluster: DevCluster) -> Iterator[None]:
    """Kills and restarts one node after another, at least once."""
    stop = threading.Event()

    def kill_in_turn() -> None:
        for kills in itertools.count():
            node = f"node{kills % 3 + 1}"
            cluster.run("dev", "kill", node)
            stop.wait(0.5)
            cluster.run("dev", "start", node)
            if stop.wait(0.5):
                print(f"{kills + 1} kills")
                return

    with ThreadPoolExecutor(1) as thread:
        killer = thread.submit(kill_in_turn)
        try:
            yield
        finally:
            stop.set()
        killer.result()


def count_under_kills(cluster: DevCluster, count: int, increment: Callable[[int], object]) -> tuple[int, int]:
    """Returns how many increments were acknowledged, and how many have an unknown outcome."""

    def attempt(number: int) -> str:
        while True:
            try:
                increment(number)
                return "acknowledged"
            except rondel.OutcomeUnknownError:
                return "unknown"
            except (rondel.UnavailableError, rondel.ConflictError):
                continue

    with killing_nodes(cluster), ThreadPoolExecutor(4) as writers:
        outcomes = collections.Counter(writers.map(attempt, range(count)))

    print(dict(outcomes))
    assert outcomes["acknowledged"] > outcomes["unknown"]
    return outcomes["acknowledged"], outcomes["unknown"]


def test_the_cart_example_loses_no_item(cluster: DevCluster) -> None:
    command = [sys.executable, str(PACKAGE / "examples/cart/cart.py"), "--items", "200"]
    with killing_nodes(cluster):
        done = subprocess.run(command, env=cluster.environment, capture_output=True, text=True, timeout=300)
    assert done.stdout == "added 200 items, and the cart has 200\n", done.stderr


def test_a_counter_counts_each_increment_once(cluster: DevCluster, client: rondel.Client, name: str) -> None:
    counter = client.counter(name, "count")
    acknowledged, unknown = count_under_kills(cluster, INCREMENTS, lambda _: counter.increment())

    # A fallback may still hold increments for the node that was down last.
    eventually(lambda: counter.get() >= acknowledged)
    count = counter.get()
    print(f"the counter has {count}")
    assert count <= acknowledged + unknown


def test_consistent_updates_count_each_increment_once(
    cluster: DevCluster, client: rondel.Client, name: str
) -> None:
    bucket = client.bucket(name, type="strong")
    keys = [f"count-{number}" for number in range(8)]

    def increment(number: int) -> None:
        bucket.update(keys[number % len(keys)], lambda count: count + 1, default=0)

    # An update costs several times as much as a counter's increment.
    acknowledged, unknown = count_under_kills(cluster, INCREMENTS // 4, increment)

    total = sum(entry.value for entry in bucket.get_many(keys) if entry)
    print(f"the keys have {total}")
    assert acknowledged <= total <= acknowledged + unknown


def test_calls_succeed_beside_a_frozen_node(cluster: DevCluster, name: str) -> None:
    with rondel.connect(cluster.urls, timeout=12) as client:
        bucket = client.bucket(name)
        bucket.set("key", 1)

        cluster.run("dev", "pause", "node2")
        try:
            entries = [bucket.get("key") for _ in cluster.urls]
        finally:
            cluster.run("dev", "resume", "node2")

    assert [entry and entry.value for entry in entries] == [1, 1, 1]
