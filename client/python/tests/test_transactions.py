"""Transactions against a cluster. test_retries.py has their unknown outcomes."""

import asyncio
import functools
from typing import Any

import pytest
from dev_cluster import DevCluster

import rondel
from rondel import Bucket, Check, Client, Delete, Put, Transaction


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

    with pytest.raises(rondel.TransactionCancelledError) as raised:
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
