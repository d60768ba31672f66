"""Change feeds: what a loop acknowledges, and what a change holds."""

import asyncio
import contextlib
from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import pytest
from dev_cluster import DevCluster, eventually

import rondel

KEYS = set("abcdef")
#: A deferral that outlasts any test.
HOUR = timedelta(hours=1)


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


def failing(feed: rondel.Feed) -> dict[rondel.Key, tuple[int, str]]:
    return {failure.key: (failure.attempts, failure.error) for failure in feed.status().failing}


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
    client.crdt_set(name, "k").add("a", b"\xff")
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


def test_a_worker_that_defers_failing_jobs_finishes_the_others(filled: rondel.Feed) -> None:
    finished: set[rondel.Key] = set()
    with filled.read(idle=0, page_size=2) as reader:
        for change in reader:
            if change.key in ("a", "b"):
                reader.defer(change, HOUR, KeyError(change.key))
            else:
                finished.add(change.key)

    assert finished == KEYS - {"a", "b"}
    assert not drain(filled)
    assert failing(filled) == {"a": (1, "KeyError: 'a'"), "b": (1, "KeyError: 'b'")}
    assert all(failure.due_in > timedelta(0) for failure in filled.status().failing)

    assert filled.retry("a") == 1
    assert drain(filled).keys() == {"a"}
    assert failing(filled).keys() == {"b"}


def test_a_deferred_change_comes_again_with_its_attempts(
    feed: rondel.Feed, bucket: rondel.Bucket, name: str
) -> None:
    feed.create(name, start="now")
    bucket.set(b"\xff", 1)

    with feed.read(idle=60) as reader:
        changes = iter(reader)
        for attempts, seconds in enumerate([None, 0, HOUR]):
            change = next(changes)
            assert change.attempts == attempts
            reader.defer(change, seconds)
    assert failing(feed)[b"\xff"][0] == 3

    bucket.set(b"\xff", 2)
    change = drain(feed)[b"\xff"]
    assert (change.value, change.attempts) == (2, 0)


def test_a_deferral_is_sent_when_the_block_raises(filled: rondel.Feed) -> None:
    with contextlib.suppress(KeyError), filled.read() as reader:
        change = next(iter(reader))
        reader.defer(change, HOUR, "\ud800" + "x" * 100_000)
        raise KeyError

    assert failing(filled) == {change.key: (1, "?" + "x" * 499)}
    assert drain(filled).keys() == KEYS - {change.key}


def test_the_last_call_for_a_change_of_a_page_wins(
    cluster: DevCluster, client: rondel.Client, filled: rondel.Feed, name: str
) -> None:
    filled.update(dead_letters=f"{name}-dead")

    async def consume() -> None:
        async with rondel.connect_async(cluster.urls) as client, client.feed(name).read(idle=0) as reader:
            async for page in reader.pages():
                for change in page.changes:
                    if change.key == "a":
                        reader.reject(change, "first")
                        reader.defer(change, HOUR, "last")
                    elif change.key == "b":
                        reader.defer(change, HOUR)
                        reader.reject(change)

    asyncio.run(consume())
    assert failing(filled) == {"a": (1, "last")}
    assert [key for key in KEYS if client.bucket(f"{name}-dead").get(f"{name}/{key}")] == ["b"]
    assert not drain(filled)


def test_rejected_changes_are_dead_letters_until_they_are_retried(
    client: rondel.Client, filled: rondel.Feed, name: str
) -> None:
    letters = client.bucket(f"{name}-dead")
    status = filled.update(dead_letters=f"{name}-dead")
    assert (status.dead_letters, status.attempts_max) == (f"{name}-dead", 10)

    with filled.read(idle=0) as reader:
        for change in reader:
            reader.reject(change, ValueError("no address"))
    letter = letters.get(f"{name}/a")
    assert letter
    assert "ValueError: no address" in letter.value.values()
    assert not drain(filled)

    assert (filled.retry("a"), filled.retry("missing")) == (1, 0)
    assert drain(filled).keys() == {"a"}
    assert filled.retry() == len(KEYS) - 1
    assert drain(filled).keys() == KEYS - {"a"}
    assert not any(letters.get(f"{name}/{key}") for key in KEYS)


def test_a_change_becomes_a_dead_letter_after_attempts_max(
    client: rondel.Client, feed: rondel.Feed, bucket: rondel.Bucket, name: str
) -> None:
    feed.create(name, start="now", dead_letters=f"{name}-dead", attempts_max=5)
    assert feed.status().attempts_max == 5
    assert feed.update(attempts_max=2).attempts_max == 2
    bucket.set("k", 1)

    with feed.read(idle=60) as reader:
        changes = iter(reader)
        for _ in range(2):
            reader.defer(next(changes), 0)

    assert not drain(feed)
    assert client.bucket(f"{name}-dead").get(f"{name}/k")
    assert not failing(feed)


def test_a_feed_without_dead_letters_refuses_rejections(filled: rondel.Feed, name: str) -> None:
    filled.update(dead_letters=f"{name}-dead")
    status = filled.update(dead_letters="")
    assert (status.dead_letters, status.attempts_max) == (None, None)

    with pytest.raises(rondel.RondelError, match="dead"), filled.read() as reader:
        reader.reject(next(iter(reader)))
    with pytest.raises(rondel.RondelError, match="dead"):
        filled.retry()
    assert drain(filled).keys() == KEYS


@pytest.mark.slow
def test_an_expiry_arrives_as_a_delete(feed: rondel.Feed, bucket: rondel.Bucket, name: str) -> None:
    feed.create(name, start="now", expiries=True)
    assert feed.status().expiries
    bucket.set("k", 1, ttl=2)

    eventually(lambda: any(change.deleted for change in drain(feed).values()))


def test_only_a_change_in_progress_can_be_deferred(filled: rondel.Feed) -> None:
    with filled.read() as reader:
        changes = iter(reader)
        acknowledged = next(changes)
        current = next(changes)
        with pytest.raises(RuntimeError, match="not in progress"):
            reader.defer(acknowledged)
        with pytest.raises(ValueError, match="7 days"):
            reader.defer(current, timedelta(days=8))

    with pytest.raises(RuntimeError, match="not in progress"):
        reader.reject(current)
    assert drain(filled).keys() == KEYS - {acknowledged.key}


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
