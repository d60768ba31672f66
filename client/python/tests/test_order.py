"""Calls that an event loop starts together take effect in order, whether or not they are merged."""

import asyncio
import random
import threading
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from dev_cluster import DevCluster
from fake_node import Call, StartNode, echo

import rondel


def together(start: Callable[[], list[Awaitable[Any]]]) -> list[Any]:
    async def main() -> list[Any]:
        return await asyncio.gather(*start(), return_exceptions=True)

    return asyncio.run(main())


@pytest.mark.parametrize("bucket_type", ["default", "strong"])
def test_random_calls_match_a_dict(cluster: DevCluster, name: str, bucket_type: str) -> None:
    bucket = rondel.connect_async(cluster.urls, timeout=600).bucket(name, type=bucket_type)
    rng = random.Random(1)
    model: dict[str, int] = {}
    expected: list[Any] = []

    async def read(keys: str) -> list[int | None]:
        return [entry.value if entry else None for entry in await bucket.get_many(list(keys))]

    def draw(number: int) -> Awaitable[Any]:
        key = rng.choice("ab")
        expected.append(None)
        match rng.randrange(5):
            case 0:
                model[key] = number
                return bucket.set(key, number)
            case 1:
                model.pop(key, None)
                return bucket.delete(key)
            case 2:
                model[key] = expected[-1] = model.get(key, 0) + 1
                return bucket.update(key, lambda count: count + 1, default=0)
            case 3:
                model.update(a=number, b=number)
                return bucket.set_many({"a": number, "b": number})
        expected[-1] = [model.get("a"), model.get("b")]
        return read("ab")

    assert together(lambda: [draw(number) for number in range(80)]) == expected


def test_a_removal_follows_its_addition(cluster: DevCluster, name: str) -> None:
    tags = rondel.connect_async(cluster.urls).crdt_set(name, "k")
    assert together(lambda: [tags.add("a"), tags.add("b"), tags.remove("a"), tags.get()])[-1] == {"b"}


def test_a_backlog_of_sets_falls_back_on_an_earlier_one_if_the_last_fails(
    start_node: StartNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    def answer(call: Call) -> Any:
        return (403, "refused") if call.body.get("items", [{}])[0].get("value") == "4" else echo(call)

    monkeypatch.setattr("rondel._order.BACKLOG_S", 0)
    node = start_node(answer)
    bucket = rondel.connect_async(node.url, discover=False).bucket("b")
    *written, refused = together(lambda: [bucket.set("k", number) for number in range(5)])

    assert (written, refused.code) == ([None] * 4, "refused")
    assert [body["items"][0]["value"] for body in node.bodies("put")] == ["0", "4", "3"]


def test_a_cancelled_call_gives_up_its_place(start_node: StartNode) -> None:
    node = start_node(echo)
    bucket = rondel.connect_async(node.url, discover=False).bucket("b")

    async def main() -> None:
        first, cancelled, last = (asyncio.create_task(bucket.touch("k", ttl)) for ttl in (1, 2, 3))
        await asyncio.sleep(0)
        cancelled.cancel()
        await asyncio.gather(first, last)

    asyncio.run(main())
    assert [call.query.split("&")[1] for call in node.calls] == ["ttl=1", "ttl=3"]


def test_merging_can_be_turned_off(start_node: StartNode) -> None:
    node = start_node(echo)
    bucket = rondel.connect_async(node.url, discover=False, merge=False).bucket("b")
    together(lambda: [bucket.get(key) for key in "abc"])
    assert len(node.calls) == 3


def test_increments_pass_the_reads_between_them(cluster: DevCluster, name: str) -> None:
    counter = rondel.connect_async(cluster.urls).counter(name, "k")
    results = together(lambda: [counter.get() if odd else counter.increment(1) for odd in [0, 1] * 20])
    assert results[1::2] == [1] + [20] * 19


def test_a_read_passes_a_write_that_takes_long(
    start_node: StartNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    has_read = threading.Event()

    def answer(call: Call) -> Any:
        if "items" in call.body:
            has_read.wait()
        return echo(call)

    monkeypatch.setattr("rondel._order.READ_WAIT_SHARE", 0)
    bucket = rondel.connect_async(start_node(answer).url, discover=False).bucket("b")

    async def read() -> None:
        await bucket.get("k")
        has_read.set()

    try:
        assert together(lambda: [bucket.set("k", 1), read()]) == [None, None]
    finally:
        has_read.set()
