"""The blocking client. Its methods are the operations of the other modules, run by a `Driver`."""

import builtins
import contextlib
import inspect
import threading
from collections.abc import Callable, Iterator, Sequence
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
from ._drivers import Driver, Handle, StoppedError, blocking, iterating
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
def connect(urls: str | Sequence[str] | None = None, **options: Unpack[ConnectOptions]) -> "Client":
    """Returns a client for the HTTP listeners at `urls`. It connects on first use.

    Without `urls` or `profile` it uses the first of `RONDEL_URL`, `RONDEL_PROFILE`, the cluster in
    `./rondel-dev`, the default profile and `127.0.0.1:8098`.

    `user`, `password`, `ca` and `certificate` default to the variables of the `rondel` command, and need
    `https` URLs. `ca` is the path of the output of `rondel security ca`, and `certificate` that of a client
    certificate with its key.

    `timeout` is the deadline of each call in seconds, 30 by default. It covers DNS, connecting and all
    retries, and starts again for each page of an iterator and each 256 keys of a batch.

    The client also uses the cluster's other members, unless `discover` is false, there is a `proxy`, or a
    URL has a path, as that of a reverse proxy does. `merge` lets concurrent gets, and puts, share a request.
    `max_connections`, 32 by default, limits the connections to each node.
    """
    cluster = Cluster(resolve(urls, options))
    return Client(Driver(cluster.nodes), ClientOperations(cluster))


class Client(Handle[ClientOperations]):
    """Pooled connections to a cluster, from `connect`. Threads may share it."""

    ping = blocking(ClientOperations.ping)
    buckets = blocking(ClientOperations.buckets)
    feeds = blocking(ClientOperations.feeds)
    map_reduce = blocking(ClientOperations.map_reduce)
    commit = blocking(ClientOperations.commit)
    read_together = blocking(ClientOperations.read_together)

    def transact(self, function: Callable[["Transaction"], T], *, retry_for: float = RETRY_FOR_S) -> T:
        """Runs `function` as a serializable transaction, and returns its result. An exception aborts it.

        After a conflict the function waits for its turn and runs again, so it must have no side effects.
        After `retry_for` seconds it gives up with a `ConflictError`.
        """
        runs = Runs(self._operations.cluster, retry_for)
        try:
            while True:
                try:
                    result = function(Transaction(self._driver, runs.current))
                    runs.current.refuse_generator(result)
                    if inspect.isawaitable(result):
                        raise TypeError("an async function needs the client of connect_async")
                except Exception:
                    if self._driver.run(runs.finish(has_raised=True)):
                        raise
                else:
                    if self._driver.run(runs.finish(has_raised=False)):
                        return result
        finally:
            self._driver.run(runs.turn.end())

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
    ) -> "Bucket[V]":
        """Returns a bucket. `resolver` merges the values of siblings; a concurrent delete is `None`.

        Its values are instances of `model`, such as a dataclass or a pydantic model, or those of `codec`.
        """
        codec = choose_codec(model, codec)
        operations = BucketOperations(self._operations.cluster, type, name, resolver, quorums, codec)
        return Bucket(self._driver, operations)

    @checked
    def counter(self, bucket: Key, key: Key, *, type: Key = "counters") -> "Counter":
        """Returns a counter in a bucket type with `datatype=counter`."""
        return Counter(self._driver, CounterOperations(self._operations.cluster, type, bucket, key))

    @checked
    def crdt_set(self, bucket: Key, key: Key, *, type: Key = "sets") -> "Set":
        """Returns a set in a bucket type with `datatype=set`."""
        return Set(self._driver, SetOperations(self._operations.cluster, type, bucket, key))

    def set(self, bucket: Key, key: Key, *, type: Key = "sets") -> "Set":
        """The deprecated name of `crdt_set`. It stores nothing."""
        warn_about_set()
        return self.crdt_set(bucket, key, type=type)

    @checked
    def gset(self, bucket: Key, key: Key, *, type: Key = "gsets") -> "GrowOnlySet":
        """Returns a grow-only set in a bucket type with `datatype=gset`."""
        return GrowOnlySet(self._driver, GrowOnlySetOperations(self._operations.cluster, type, bucket, key))

    @checked
    def hll(self, bucket: Key, key: Key, *, type: Key = "hlls") -> "HyperLogLog":
        """Returns a HyperLogLog in a bucket type with `datatype=hll`."""
        return HyperLogLog(self._driver, HyperLogLogOperations(self._operations.cluster, type, bucket, key))

    @checked
    def map(self, bucket: Key, key: Key, *, type: Key = "maps") -> "Map":
        """Returns a map in a bucket type with `datatype=map`."""
        return Map(self._driver, MapOperations(self._operations.cluster, type, bucket, key))

    @checked
    def search_index(self, name: str) -> "SearchIndex":
        """Returns a full-text index, which need not exist yet."""
        return SearchIndex(self._driver, SearchOperations(self._operations.cluster, name))

    @checked
    def feed(self, name: str) -> "Feed":
        """Returns a change feed, which need not exist yet."""
        return Feed(self._driver, FeedOperations(self._operations.cluster, name))

    @checked
    def lock(self, name: Key, **options: Unpack[LockOptions]) -> "Lock":
        """Returns a cluster-wide lock, not yet acquired. It is the same lock as that of `rondel lock`."""
        return Lock(self._driver, Lease(self._operations.cluster, name, options))

    def close(self) -> None:
        """Closes the connections. The client can't be used afterwards."""
        self._driver.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Bucket(Handle[BucketOperations[V]]):
    """A namespace of keys and their values."""

    get = blocking(BucketOperations.get)
    set = blocking(BucketOperations.set)
    update = blocking(BucketOperations.update)
    delete = blocking(BucketOperations.delete)
    compare_and_set = blocking(BucketOperations.compare_and_set)
    compare_and_delete = blocking(BucketOperations.compare_and_delete)
    add = blocking(BucketOperations.add)
    get_many = blocking(BucketOperations.get_many)
    set_many = blocking(BucketOperations.set_many)
    delete_many = blocking(BucketOperations.delete_many)
    touch = blocking(BucketOperations.touch)
    keys = iterating(BucketOperations.keys)
    query = iterating(BucketOperations.query)
    query_terms = iterating(BucketOperations.query_terms)
    properties = blocking(BucketOperations.properties)
    set_properties = blocking(BucketOperations.set_properties)

    @checked
    def range(self, **options: Unpack[RangeOptions]) -> "Range[V]":
        """Returns a range of keys, or of an index's terms. It reads nothing until it is used."""
        return Range(self._driver, RangeOperations(self._operations, options))


class Range(Handle[RangeOperations[V]]):
    """The objects of a bucket within bounds, in order. A loop over it gets all entries."""

    keys = blocking(RangeOperations.keys)
    entries = blocking(RangeOperations.entries)
    count = blocking(RangeOperations.count)
    __iter__ = iterating(RangeOperations.all_entries)
    # Otherwise `key in range` would compare the key with entries, and always be false.
    __contains__ = None


class Transaction(Handle[TransactionOperations], BufferedWrites):
    """The argument of a function that `transact` runs. Each key that it reads becomes a condition."""

    get = blocking(TransactionOperations.get)
    get_many = blocking(TransactionOperations.get_many)


class Counter(Handle[CounterOperations]):
    """A CRDT that counts all concurrent increments."""

    get = blocking(CounterOperations.get)
    increment = blocking(CounterOperations.increment)
    delete = blocking(CounterOperations.delete)


class Set(Handle[SetOperations]):
    """A CRDT set, in which an add wins over a concurrent remove."""

    get = blocking(SetOperations.get)
    snapshot = blocking(SetOperations.snapshot)
    add = blocking(SetOperations.add)
    remove = blocking(SetOperations.remove)
    delete = blocking(SetOperations.delete)


class GrowOnlySet(Handle[GrowOnlySetOperations]):
    """A CRDT set without removals."""

    get = blocking(GrowOnlySetOperations.get)
    add = blocking(GrowOnlySetOperations.add)
    delete = blocking(GrowOnlySetOperations.delete)


class HyperLogLog(Handle[HyperLogLogOperations]):
    """A CRDT that estimates the number of distinct elements."""

    get = blocking(HyperLogLogOperations.get)
    add = blocking(HyperLogLogOperations.add)
    delete = blocking(HyperLogLogOperations.delete)


class Map(Handle[MapOperations]):
    """A CRDT of named counters, sets, registers, flags and maps."""

    get = blocking(MapOperations.get)
    snapshot = blocking(MapOperations.snapshot)
    update = blocking(MapOperations.update)
    delete = blocking(MapOperations.delete)


class SearchIndex(Handle[SearchOperations]):
    """A full-text index over the buckets that are attached to it."""

    create = blocking(SearchOperations.create)
    delete = blocking(SearchOperations.delete)
    attach = blocking(SearchOperations.attach)
    detach = blocking(SearchOperations.detach)
    search = blocking(SearchOperations.search)
    search_all = iterating(SearchOperations.search_all)


class Feed(Handle[FeedOperations]):
    """A named subscription to the changes of a bucket."""

    create = blocking(FeedOperations.create)
    status = blocking(FeedOperations.status)
    update = blocking(FeedOperations.update)
    delete = blocking(FeedOperations.delete)
    skip = blocking(FeedOperations.skip)
    retry = blocking(FeedOperations.retry)

    @checked
    def read(self, **options: Unpack[ReadOptions]) -> "FeedReader":
        """Returns a reader of the unacknowledged changes, for use in `with`."""
        return FeedReader(self._driver, ReaderOperations(self._operations, options))


class FeedReader(Handle[ReaderOperations]):
    """Iterates over changes in one thread, and acknowledges each when its loop asks for the next.

    A change at which a loop raises or breaks stays pending, even if another loop continues with this reader.
    """

    def __iter__(self) -> Iterator[Change]:
        for page in self._pages(1):
            yield page.changes[0]

    def pages(self) -> Iterator[Page]:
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

    def __enter__(self) -> Self:
        self._operations.is_open = True
        return self

    def __exit__(self, error_type: object, *_: object) -> None:
        self._driver.run(self._operations.close(is_unwinding=error_type is not None))

    def _pages(self, size: int) -> Iterator[Page]:
        # Long polls take no slot of the pool, since idle readers would starve the other calls.
        while page := self._driver.run(self._operations.take(size), queued=False):
            yield page
            self._operations.acknowledge(page.changes)


class Lock(LockState):
    """A lease that a thread renews. It is not reentrant, and each contender needs its own `Lock`.

    The lease is lost if another client replaces the lock, or three quarters of the TTL pass without a
    renewal. Waiters poll, so they get the lock in no particular order.
    """

    def __init__(self, driver: Driver, lease: Lease) -> None:
        self._driver = driver
        self._lease = lease
        self._stop = threading.Event()
        self._renewer: threading.Thread | None = None
        self._in_use = threading.Lock()
        #: Set when the lease is lost.
        self.lost = threading.Event()

    def acquire(self) -> None:
        """Waits for the lock. Raises `LockHeldError` if another holder keeps it until the timeout."""
        if not self._in_use.acquire(blocking=False):
            raise RuntimeError("this Lock is in use: call lock() for each contender")

        try:
            self._driver.run(self._lease.acquire(), queued=False)
        except BaseException:
            self._give_up()
            raise

        self.lost.clear()
        self._stop.clear()
        self._renewer = threading.Thread(target=self._renew, name="rondel-lock", daemon=True)
        self._renewer.start()

    def release(self) -> None:
        """Releases the lock. Raises `LockLostError` if the lease had been lost."""
        renewer = self._renewer
        if renewer is None:
            raise RuntimeError("the lock is not acquired")

        loss = self._lease.loss()
        self._renewer = None
        self._stop.set()
        if renewer is not threading.current_thread():
            renewer.join()

        self._give_up()
        if loss:
            self.lost.set()
            raise loss

    def __enter__(self) -> Self:
        self.acquire()
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

    def _give_up(self) -> None:
        try:
            self._driver.run(self._lease.release(), queued=False)
        finally:
            self._in_use.release()

    def _renew(self) -> None:
        with contextlib.suppress(StoppedError):
            loss = self._driver.run(self._lease.keep(), self._stop, queued=False)
            self.lost.set()
            if self._lease.on_lost:
                self._lease.on_lost(loss)
