"""Transactions against a cluster. test_retries.py has their unknown outcomes."""

import asyncio
import functools
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from dev_cluster import DevCluster, eventually
from fake_node import Call, StartNode

import rondel
from rondel import Add, Bucket, Check, Client, Delete, Put, Transaction


@pytest.fixture
def bank(client: Client, name: str) -> Bucket:
    bucket = client.bucket(name, type="strong")
    client.commit([Put(bucket, "a", 1), Put(bucket, "b", 1)])
    return bucket


def value(entry: rondel.Entry | None) -> Any:
    return entry and entry.value


def values(client: Client, bucket: Bucket, keys: str) -> list[Any]:
    return [value(entry) for entry in client.read_together((bucket, key) for key in keys)]


def test_a_false_condition_is_named_and_nothing_is_written(client: Client, bank: Bucket, name: str) -> None:
    with pytest.raises(rondel.TransactionCancelledError) as raised:
        client.commit([Delete(bank, "a"), Check(bank, b"\xff", expect="present")])
    assert raised.value.failed == [rondel.FailedCondition(1, "strong", name, b"\xff", "notfound")]

    with pytest.raises(rondel.RondelError, match=r"consistent.*items\[1\]"):
        client.commit([Delete(bank, "a"), Put(client.bucket(name), "k", 1)])
    assert values(client, bank, "aca") == [1, None, 1]


def test_an_idempotency_key_commits_once(client: Client, bank: Bucket, name: str) -> None:
    def commit() -> rondel.Committed:
        return client.commit([Put(bank, "c", 1, ttl=600), Delete(bank, "a")], idempotency_key=name)

    first = commit()
    assert commit() == rondel.Committed(repeated=True, contexts=[None, None])

    entry = bank.get("c")
    assert entry
    assert entry.expires_at
    assert [context and context.token for context in first.contexts] == [entry.token, None]


def test_a_function_sees_its_own_writes(client: Client, bank: Bucket) -> None:
    def function(transaction: Transaction) -> Transaction:
        assert transaction.get(bank, "c") is None
        transaction.put(bank, b"a", 2)
        for key in "bcd":
            transaction.delete(bank, key)
        assert list(map(value, transaction.get_many([(bank, "a"), (bank, "b")]))) == [2, None]

        # A blind write has no condition that this could break.
        bank.set("a", 3)
        return transaction

    ended = client.transact(function, retry_for=0)
    assert values(client, bank, "ab") == [2, None]
    with pytest.raises(RuntimeError, match="has ended"):
        ended.delete(bank, "a")


@pytest.mark.parametrize("key", ["b", "absent"])
def test_a_key_that_was_only_read_is_a_condition(client: Client, bank: Bucket, key: str) -> None:
    def function(transaction: Transaction) -> None:
        transaction.get(bank, key)
        bank.set(key, 2)
        transaction.delete(bank, "a")

    with pytest.raises(rondel.TransactionCancelledError, match="gave up") as raised:
        client.transact(function, retry_for=0)
    assert [failed.key for failed in raised.value.failed] == [key]


@pytest.mark.parametrize("raises", [False, True])
def test_no_result_or_error_rests_on_an_inconsistent_view(client: Client, bank: Bucket, raises: bool) -> None:
    def total(transaction: Transaction) -> Any:
        first = value(transaction.get(bank, "a"))
        client.commit([Put(bank, "a", first - 1, expect="any"), Put(bank, "b", 3 - first, expect="any")])
        result = first + value(transaction.get(bank, "b"))
        if raises:
            transaction.put(bank, "c", 1)
            raise LookupError(result)
        return result

    if raises:
        with pytest.raises(LookupError, match="2"):
            client.transact(total)
        assert bank.get("c") is None
    else:
        assert client.transact(total) == 2


@pytest.mark.slow
def test_sixteen_tasks_on_four_keys_all_commit(cluster: DevCluster, client: Client, name: str) -> None:
    shared = rondel.connect_async(cluster.urls)
    bucket = shared.bucket(name, type="strong")

    async def increment(keys: str, transaction: rondel.AsyncTransaction) -> None:
        for key in keys:
            transaction.put(bucket, key, (value(await transaction.get(bucket, key)) or 0) + 1)

    async def main() -> None:
        pairs = ["ab", "bc", "cd", "da"] * 4
        await asyncio.gather(*(shared.transact(functools.partial(increment, keys)) for keys in pairs))

    asyncio.run(main())
    assert values(client, client.bucket(name, type="strong"), "abcd") == [8] * 4


def test_an_add_returns_its_sum_within_its_bounds(client: Client, bank: Bucket) -> None:
    assert bank.add("c", 2**63 - 1, ttl=600) == 2**63 - 1
    assert (entry := bank.get("c"))
    assert entry.expires_at
    assert client.commit([Add(bank, "a", -1, min=0), Delete(bank, "b")]).sums == [0, None]

    with pytest.raises(rondel.TransactionCancelledError) as raised:
        bank.add("a", max=0)
    assert raised.value.failed[0].reason == "above_max"


def test_a_failed_add_runs_again_only_after_a_stale_read(client: Client, bank: Bucket) -> None:
    seen: list[int] = []

    def function(transaction: Transaction) -> None:
        seen.append(value(transaction.get(bank, "a")))
        if len(seen) == 1:
            bank.set("a", 2)
        transaction.add(bank, "b", -2, min=0)

    with pytest.raises(rondel.TransactionCancelledError) as raised:
        client.transact(function)
    assert (seen, raised.value.failed[0].reason) == ([1, 2], "below_min")


def test_a_put_can_keep_metadata(client: Client, bank: Bucket) -> None:
    def function(transaction: Transaction) -> rondel.Entry | None:
        entry = transaction.get(bank, "a")
        transaction.put(bank, "a", 2, keep_metadata=True)
        return entry

    bank.set("a", 1, ttl=600, metadata={"by": "ann"}, indexes={"n_int": 1})
    assert (old := client.transact(function))
    assert (new := bank.get("a"))
    assert new.value == 2
    assert (new.metadata, new.indexes, new.expires_at) == (old.metadata, old.indexes, old.expires_at)


def test_misuse_of_a_function_is_refused(client: Client, bank: Bucket) -> None:
    def generator(transaction: Transaction) -> Iterator[None]:
        yield

    def function(transaction: Transaction) -> None:
        transaction.get(bank, "a")
        transaction.add(bank, "b")
        with pytest.raises(ValueError, match="adds to a key"):
            transaction.add(bank, "a")
        with pytest.raises(ValueError, match="adds to a key"):
            transaction.get(bank, "b")
        with pytest.raises(ValueError, match="get it"):
            transaction.put(bank, "c", 1, keep_metadata=True)

    with pytest.raises(TypeError, match="generator"):
        client.transact(generator)
    client.transact(function)
    assert values(client, bank, "abc") == [1, 2, None]


@pytest.mark.slow
@pytest.mark.parametrize("units", [40, 3])
def test_forty_buyers_take_turns_with_a_small_pool(cluster: DevCluster, name: str, units: int) -> None:
    runs = []

    def buy(transaction: Transaction) -> bool:
        runs.append(transaction)
        if left := value(transaction.get(stock, "lamp")):
            transaction.put(stock, "lamp", left - 1)
        return bool(left)

    with rondel.connect(cluster.urls, max_connections=1) as client, ThreadPoolExecutor(40) as threads:
        stock = client.bucket(name, type="strong")
        client.commit([Put(stock, "lamp", units)])
        assert sum(threads.map(client.transact, [buy] * 40)) == units
    # Two runs each are normal, but turns may expire on a busy machine.
    assert len(runs) <= 40 * 5


def test_waiting_commits_leave_connections_for_other_keys(start_node: StartNode) -> None:
    released = threading.Event()

    def answer(call: Call) -> Any:
        if call.body["items"][0]["op"] == "add":
            released.wait(60)
        return {"repeated": True, "results": []}

    node = start_node(answer)
    with (
        rondel.connect(node.url, max_connections=1, discover=False) as client,
        ThreadPoolExecutor(80) as threads,
    ):
        waiting = threads.map(client.commit, [[Add(client.bucket("b"), "hot")]] * 80)
        eventually(lambda: len(node.calls) >= 8)
        client.commit([Delete(client.bucket("b"), "cold")])
        sent = len(node.calls)
        released.set()
        assert (sent, len(list(waiting))) == (9, 80)


@pytest.mark.slow
@pytest.mark.parametrize("connect", [rondel.connect, rondel.connect_async])
def test_a_commit_leaves_a_frozen_node(start_node: StartNode, connect: Any) -> None:
    frozen = start_node(lambda call: call.connection.recv(1) or None)
    live = start_node(lambda _: {"repeated": True, "results": []})
    client = connect([frozen.url, live.url], timeout=8, discover=False)
    while not frozen.calls:
        result = client.commit([Delete(client.bucket("b"), "k")])
        assert (asyncio.run(result) if asyncio.iscoroutine(result) else result).repeated

    if asyncio.iscoroutine(closing := client.close()):
        asyncio.run(closing)
    assert frozen.bodies("/ping")
