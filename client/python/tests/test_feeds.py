"""Change feeds: what a loop acknowledges, and what a change holds."""

import asyncio
import contextlib
from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import pytest
from dev_cluster import DevCluster

import rondel

KEYS = set("abcdef")


@pytest.fixture
def feed(client: rondel.Client, name: str) -> Iterator[rondel.Feed]:
    yield client.feed(name)
    client.feed(name).delete()


@pytest.fixture
def filled(client: rondel.Client, feed: rondel.Feed, name: str) -> rondel.Feed:
    """A feed in which all of `KEYS` are pending."""
    feed.create(name, start="now")
    client.bucket(name, w="all").set_many(dict.fromkeys(KEYS, 1))
    return feed


def drain(feed: rondel.Feed, **options: Any) -> dict[rondel.Key, rondel.Change]:
    with feed.read(idle=0, **options) as reader:
        return {change.key: change for change in reader}


def test_a_feed_is_created_listed_and_deleted(client: rondel.Client, feed: rondel.Feed, name: str) -> None:
    for _ in range(2):
        feed.create(b"\xfe", prefix=b"\xff", retention=timedelta(hours=1))
    with pytest.raises(rondel.RondelError, match="definition"):
        feed.create("other")

    status = feed.status()
    assert (status.bucket, status.prefix, status.retention) == (b"\xfe", b"\xff", timedelta(hours=1))
    assert (status.state, status.start, status.pending) == ("active", "start", 0)
    assert status in client.feeds()
    assert feed.update(retention=7200).retention == timedelta(hours=2)

    feed.delete()
    with pytest.raises(rondel.RondelError) as raised:
        drain(feed)
    assert raised.value.code == "not_found"


@pytest.mark.parametrize("raises", [False, True])
def test_an_unfinished_change_stays_pending(filled: rondel.Feed, raises: bool) -> None:
    finished: set[rondel.Key] = set()
    with contextlib.suppress(KeyError), filled.read() as reader:
        for change in reader:
            if len(finished) == 2:
                if raises:
                    raise KeyError
                break
            finished.add(change.key)

    assert drain(filled).keys() == KEYS - finished
    assert not drain(filled)


def test_a_second_loop_does_not_acknowledge_where_the_first_stopped(filled: rondel.Feed) -> None:
    with filled.read() as reader:
        assert next(iter(reader)).key != next(iter(reader)).key
    assert drain(filled).keys() == KEYS


def test_an_unfinished_page_stays_pending(filled: rondel.Feed) -> None:
    with filled.read(page_size=2) as reader:
        pages = reader.pages()
        finished = {change.key for change in next(pages).changes}
        next(pages)

    assert len(finished) == 2
    assert drain(filled).keys() == KEYS - finished


def test_a_cancelled_task_acknowledges_what_it_finished(
    cluster: DevCluster, filled: rondel.Feed, name: str
) -> None:
    finished: set[rondel.Key] = set()

    async def consume() -> None:
        async with (
            rondel.connect_async(cluster.urls) as client,
            asyncio.timeout(None) as timeout,
            client.feed(name).read() as reader,
        ):
            async for change in reader:
                if len(finished) == 2:
                    timeout.reschedule(0)
                    await asyncio.Event().wait()
                finished.add(change.key)

    with pytest.raises(TimeoutError):
        asyncio.run(consume())
    assert drain(filled).keys() == KEYS - finished


def test_shards_divide_the_keys_that_are_not_skipped(
    feed: rondel.Feed, bucket: rondel.Bucket, name: str
) -> None:
    keys = {str(number) for number in range(40)}
    feed.create(name, start="now")
    bucket.set_many(dict.fromkeys(keys, 1))
    assert (feed.skip("0"), feed.skip("missing")) == (True, False)

    first, second = (drain(feed, shard=(index, 2)).keys() for index in range(2))
    assert first
    assert second
    assert first ^ second == keys - {"0"}


def test_a_change_holds_any_state_of_an_object(feed: rondel.Feed, bucket: rondel.Bucket, name: str) -> None:
    feed.create(name)
    bucket.set_many({b"\xff": b"\xfe", "gone": 1, "twins": 0})
    bucket.set("broken", b"{", content_type="application/json")
    bucket.delete("gone")
    twins = bucket.get("twins")
    assert twins
    for value in (1, 2):
        bucket.set("twins", value, context=twins.context)

    changes = drain(feed, resolver=sum)
    assert changes[b"\xff"].value == b"\xfe"
    assert (changes["gone"].deleted, changes["gone"].value, changes["gone"].siblings) == (True, None, [])
    assert (changes["twins"].value, len(changes["twins"].siblings)) == (3, 2)
    assert changes["broken"].siblings[0].raw == b"{"
    with pytest.raises(rondel.DecodeError):
        _ = changes["broken"].value


def test_a_change_holds_a_crdt_or_a_consistent_value(
    client: rondel.Client, feed: rondel.Feed, name: str
) -> None:
    client.counter(name, "k").increment(-2)
    client.set(name, "k").add("a", b"\xff")
    client.map(name, "k").update({"tags_set": [b"\xff"]})
    client.bucket(name, type="strong").set("k", [1])

    expected = {"counters": -2, "sets": {"a", b"\xff"}, "maps": {"tags_set": {b"\xff"}}, "strong": [1]}
    for bucket_type, value in expected.items():
        feed.create(name, type=bucket_type)
        assert drain(feed)["k"].value == value
        feed.delete()


def test_the_cursor_of_an_earlier_feed_has_expired(filled: rondel.Feed, name: str) -> None:
    with filled.read() as reader:
        cursor = next(reader.pages()).cursor
    filled.delete()
    filled.create(name)

    with pytest.raises(rondel.FeedExpiredError):
        drain(filled, cursor=cursor)


@pytest.mark.slow
def test_a_poll_may_outlast_the_timeout(cluster: DevCluster, feed: rondel.Feed, name: str) -> None:
    feed.create(name, start="now")
    with (
        rondel.connect(cluster.urls, timeout=2) as client,
        client.feed(name).read(idle=2.5, retry_for=0) as reader,
    ):
        assert not list(reader)


def test_misuse_is_refused(feed: rondel.Feed) -> None:
    with pytest.raises(RuntimeError, match="`with` block"):
        list(feed.read())
    with pytest.raises(TypeError, match="shards"):
        drain(feed, shards=2)
    with pytest.raises(ValueError, match="page_size"):
        drain(feed, page_size=0)
