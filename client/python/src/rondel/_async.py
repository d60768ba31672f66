"""The asyncio client. Its methods are the operations of the other modules, run by an `AsyncDriver`."""

import asyncio
import builtins
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from datetime import timedelta
from typing import Self, TypeVar, Unpack

from ._arguments import checked
from ._client import ClientOperations, warn_about_set
from ._cluster import Cluster
from ._codecs import Codec, V, choose_codec
from ._crdts import (
    CounterOperations,
    GrowOnlySetOperations,
    HyperLogLogOperations,
    MapOperations,
    SetOperations,
)
from ._drivers import AsyncDriver, AsyncHandle, async_iterating, awaitable
from ._feeds import Change, FeedOperations, Page, ReaderOperations, ReadOptions
from ._lease import Lease, LockOptions, LockState
from ._objects import BucketOperations, Quorums
from ._optimistic import RETRY_FOR_S, BufferedWrites, Runs, TransactionOperations
from ._ranges import RangeOperations, RangeOptions
from ._search import SearchOperations
from ._settings import ConnectOptions, resolve
from ._siblings import Resolver
from ._wire import Key

T = TypeVar("T")


@checked
def connect_async(
    urls: str | Sequence[str] | None = None, **options: Unpack[ConnectOptions]
) -> "AsyncClient":
    """Returns a client for asyncio. The arguments are those of `connect`."""
    cluster = Cluster(resolve(urls, options))
    return AsyncClient(AsyncDriver(cluster.nodes), ClientOperations(cluster))


class AsyncClient(AsyncHandle[ClientOperations]):
    """Pooled connections to a cluster, from `connect_async`. Tasks and event loops may share it."""

    ping = awaitable(ClientOperations.ping)
    buckets = awaitable(ClientOperations.buckets)
    feeds = awaitable(ClientOperations.feeds)
    map_reduce = awaitable(ClientOperations.map_reduce)
    commit = awaitable(ClientOperations.commit)
    read_together = awaitable(ClientOperations.read_together)

    async def transact(
        self, function: Callable[["AsyncTransaction"], Awaitable[T]], *, retry_for: float = RETRY_FOR_S
    ) -> T:
        """Runs `function` as a serializable transaction, and returns its result. An exception aborts it.

        After a conflict the function waits for its turn and runs again, so it must have no side effects.
        After `retry_for` seconds it gives up with a `ConflictError`.
        """
        runs = Runs(self._operations.cluster, retry_for)
        try:
            while True:
                try:
                    running = function(AsyncTransaction(self._driver, runs.current))
                    runs.current.refuse_generator(running)
                    result = await running
                except Exception:
                    if await self._driver.run(runs.finish(has_raised=True)):
                        raise
                else:
                    if await self._driver.run(runs.finish(has_raised=False)):
                        return result
        finally:
            await self._driver.run(runs.turn.end())

    @checked
    def bucket(
        self,
        name: Key,
        *,
        type: Key = "default",
        resolver: Resolver | None = None,
        model: builtins.type[V] | None = None,
        codec: Codec[V] | None = None,
        **quorums: Unpack[Quorums],
    ) -> "AsyncBucket[V]":
        """Returns a bucket. `resolver` merges the values of siblings; a concurrent delete is `None`.

        Its values are instances of `model`, such as a dataclass or a pydantic model, or those of `codec`.
        """
        codec = choose_codec(model, codec)
        operations = BucketOperations(self._operations.cluster, type, name, resolver, quorums, codec)
        return AsyncBucket(self._driver, operations)

    @checked
    def counter(self, bucket: Key, key: Key, *, type: Key = "counters") -> "AsyncCounter":
        """Returns a counter in a bucket type with `datatype=counter`."""
        return AsyncCounter(self._driver, CounterOperations(self._operations.cluster, type, bucket, key))

    @checked
    def crdt_set(self, bucket: Key, key: Key, *, type: Key = "sets") -> "AsyncSet":
        """Returns a set in a bucket type with `datatype=set`."""
        return AsyncSet(self._driver, SetOperations(self._operations.cluster, type, bucket, key))

    def set(self, bucket: Key, key: Key, *, type: Key = "sets") -> "AsyncSet":
        """The deprecated name of `crdt_set`. It stores nothing."""
        warn_about_set()
        return self.crdt_set(bucket, key, type=type)

    @checked
    def gset(self, bucket: Key, key: Key, *, type: Key = "gsets") -> "AsyncGrowOnlySet":
        """Returns a grow-only set in a bucket type with `datatype=gset`."""
        return AsyncGrowOnlySet(
            self._driver, GrowOnlySetOperations(self._operations.cluster, type, bucket, key)
        )

    @checked
    def hll(self, bucket: Key, key: Key, *, type: Key = "hlls") -> "AsyncHyperLogLog":
        """Returns a HyperLogLog in a bucket type with `datatype=hll`."""
        return AsyncHyperLogLog(
            self._driver, HyperLogLogOperations(self._operations.cluster, type, bucket, key)
        )

    @checked
    def map(self, bucket: Key, key: Key, *, type: Key = "maps") -> "AsyncMap":
        """Returns a map in a bucket type with `datatype=map`."""
        return AsyncMap(self._driver, MapOperations(self._operations.cluster, type, bucket, key))

    @checked
    def search_index(self, name: str) -> "AsyncSearchIndex":
        """Returns a full-text index, which need not exist yet."""
        return AsyncSearchIndex(self._driver, SearchOperations(self._operations.cluster, name))

    @checked
    def feed(self, name: str) -> "AsyncFeed":
        """Returns a change feed, which need not exist yet."""
        return AsyncFeed(self._driver, FeedOperations(self._operations.cluster, name))

    @checked
    def lock(self, name: Key, **options: Unpack[LockOptions]) -> "AsyncLock":
        """Returns a cluster-wide lock, not yet acquired. It is the same lock as that of `rondel lock`."""
        return AsyncLock(self._driver, Lease(self._operations.cluster, name, options))

    async def close(self) -> None:
        """Closes the connections. The client can't be used afterwards."""
        await self._driver.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class AsyncBucket(AsyncHandle[BucketOperations[V]]):
    """A namespace of keys and their values."""

    get = awaitable(BucketOperations.get)
    set = awaitable(BucketOperations.set)
    update = awaitable(BucketOperations.update)
    delete = awaitable(BucketOperations.delete)
    compare_and_set = awaitable(BucketOperations.compare_and_set)
    compare_and_delete = awaitable(BucketOperations.compare_and_delete)
    add = awaitable(BucketOperations.add)
    get_many = awaitable(BucketOperations.get_many)
    set_many = awaitable(BucketOperations.set_many)
    delete_many = awaitable(BucketOperations.delete_many)
    touch = awaitable(BucketOperations.touch)
    keys = async_iterating(BucketOperations.keys)
    query = async_iterating(BucketOperations.query)
    query_terms = async_iterating(BucketOperations.query_terms)
    properties = awaitable(BucketOperations.properties)
    set_properties = awaitable(BucketOperations.set_properties)

    @checked
    def range(self, **options: Unpack[RangeOptions]) -> "AsyncRange[V]":
        """Returns a range of keys, or of an index's terms. It reads nothing until it is used."""
        return AsyncRange(self._driver, RangeOperations(self._operations, options))


class AsyncRange(AsyncHandle[RangeOperations[V]]):
    """The objects of a bucket within bounds, in order. A loop over it gets all entries."""

    keys = awaitable(RangeOperations.keys)
    entries = awaitable(RangeOperations.entries)
    count = awaitable(RangeOperations.count)
    __aiter__ = async_iterating(RangeOperations.all_entries)


class AsyncTransaction(AsyncHandle[TransactionOperations], BufferedWrites):
    """The argument of a function that `transact` runs. Each key that it reads becomes a condition."""

    get = awaitable(TransactionOperations.get)
    get_many = awaitable(TransactionOperations.get_many)


class AsyncCounter(AsyncHandle[CounterOperations]):
    """A CRDT that counts all concurrent increments."""

    get = awaitable(CounterOperations.get)
    increment = awaitable(CounterOperations.increment)
    delete = awaitable(CounterOperations.delete)


class AsyncSet(AsyncHandle[SetOperations]):
    """A CRDT set, in which an add wins over a concurrent remove."""

    get = awaitable(SetOperations.get)
    snapshot = awaitable(SetOperations.snapshot)
    add = awaitable(SetOperations.add)
    remove = awaitable(SetOperations.remove)
    delete = awaitable(SetOperations.delete)


class AsyncGrowOnlySet(AsyncHandle[GrowOnlySetOperations]):
    """A CRDT set without removals."""

    get = awaitable(GrowOnlySetOperations.get)
    add = awaitable(GrowOnlySetOperations.add)
    delete = awaitable(GrowOnlySetOperations.delete)


class AsyncHyperLogLog(AsyncHandle[HyperLogLogOperations]):
    """A CRDT that estimates the number of distinct elements."""

    get = awaitable(HyperLogLogOperations.get)
    add = awaitable(HyperLogLogOperations.add)
    delete = awaitable(HyperLogLogOperations.delete)


class AsyncMap(AsyncHandle[MapOperations]):
    """A CRDT of named counters, sets, registers, flags and maps."""

    get = awaitable(MapOperations.get)
    snapshot = awaitable(MapOperations.snapshot)
    update = awaitable(MapOperations.update)
    delete = awaitable(MapOperations.delete)


class AsyncSearchIndex(AsyncHandle[SearchOperations]):
    """A full-text index over the buckets that are attached to it."""

    create = awaitable(SearchOperations.create)
    delete = awaitable(SearchOperations.delete)
    attach = awaitable(SearchOperations.attach)
    detach = awaitable(SearchOperations.detach)
    search = awaitable(SearchOperations.search)
    search_all = async_iterating(SearchOperations.search_all)


class AsyncFeed(AsyncHandle[FeedOperations]):
    """A named subscription to the changes of a bucket."""

    create = awaitable(FeedOperations.create)
    status = awaitable(FeedOperations.status)
    update = awaitable(FeedOperations.update)
    delete = awaitable(FeedOperations.delete)
    skip = awaitable(FeedOperations.skip)
    retry = awaitable(FeedOperations.retry)

    @checked
    def read(self, **options: Unpack[ReadOptions]) -> "AsyncFeedReader":
        """Returns a reader of the unacknowledged changes, for use in `async with`."""
        return AsyncFeedReader(self._driver, ReaderOperations(self._operations, options))


class AsyncFeedReader(AsyncHandle[ReaderOperations]):
    """Iterates over changes in one task, and acknowledges each when its loop asks for the next.

    A change at which a loop raises or breaks stays pending, even if another loop continues with this reader.
    """

    async def __aiter__(self) -> AsyncIterator[Change]:
        async for page in self._pages(1):
            yield page.changes[0]

    def pages(self) -> AsyncIterator[Page]:
        """Iterates over pages, and acknowledges each as a whole when the loop asks for the next."""
        return self._pages(self._operations.page_size)

    @checked
    def defer(
        self,
        change: Change,
        seconds: float | timedelta | None = None,
        error: BaseException | str | None = None,
    ) -> None:
        """Counts a failed attempt instead of acknowledging `change`, which comes again after `seconds`.

        The delay is at most 7 days. By default it grows with the attempts, from 1 second to 10 minutes. The
        last `defer` or `reject` of a change wins, and goes with the next request. Raises `RuntimeError` once
        the loop has moved on from the change, or the block has ended.
        """
        self._operations.defer(change, seconds, error)

    @checked
    def reject(self, change: Change, error: BaseException | str | None = None) -> None:
        """Moves `change` to the feed's dead letters. It is queued, and raises, like `defer`.

        If the feed has no `dead_letters`, the next request fails, and acknowledges nothing.
        """
        self._operations.reject(change, error)

    async def __aenter__(self) -> Self:
        self._operations.is_open = True
        return self

    async def __aexit__(self, error_type: object, *_: object) -> None:
        await self._driver.run(self._operations.close(is_unwinding=error_type is not None))

    async def _pages(self, size: int) -> AsyncIterator[Page]:
        # Long polls take no slot of the pool, since idle readers would starve the other calls.
        while page := await self._driver.run(self._operations.take(size), queued=False):
            yield page
            self._operations.acknowledge(page.changes)


class AsyncLock(LockState):
    """A lease that a task renews. It is not reentrant, and each contender needs its own `AsyncLock`."""

    def __init__(self, driver: AsyncDriver, lease: Lease) -> None:
        self._driver = driver
        self._lease = lease
        self._renewer: asyncio.Task[None] | None = None
        self._in_use = False
        #: Set when the lease is lost.
        self.lost = asyncio.Event()

    async def acquire(self) -> None:
        """Waits for the lock. Raises `LockHeldError` if another holder keeps it until the timeout."""
        if self._in_use:
            raise RuntimeError("this AsyncLock is in use: call lock() for each contender")

        self._in_use = True
        try:
            await self._driver.run(self._lease.acquire(), queued=False)
        except BaseException:
            await self._give_up()
            raise

        self.lost.clear()
        self._renewer = asyncio.create_task(self._renew())

    async def release(self) -> None:
        """Releases the lock. Raises `LockLostError` if the lease had been lost."""
        if self._renewer is None:
            raise RuntimeError("the lock is not acquired")

        loss = self._lease.loss()
        self._renewer.cancel()
        self._renewer = None

        await self._give_up()
        if loss:
            self.lost.set()
            raise loss

    async def __aenter__(self) -> Self:
        await self.acquire()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.release()

    async def _give_up(self) -> None:
        try:
            await self._driver.run(self._lease.release(), queued=False)
        finally:
            self._in_use = False

    async def _renew(self) -> None:
        loss = await self._driver.run(self._lease.keep(), queued=False)
        self.lost.set()
        if self._lease.on_lost:
            self._lease.on_lost(loss)
