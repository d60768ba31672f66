"""Optimistic concurrency control for a function that reads and writes several keys.

Writes are buffered, and each read becomes a condition of the commit. A function's result or exception
reaches the caller only if all that it has read was true at one instant.
"""

import inspect
import random
import time
from collections.abc import Iterable
from typing import Any, Unpack

from ._adds import AddOptions, add_fields
from ._arguments import checked
from ._batches import Fields
from ._cluster import Cluster, Deadline
from ._codecs import Codec
from ._errors import ConflictError, TransactionCancelledError
from ._siblings import resolve_entry
from ._steps import Sleep, Steps
from ._transactions import (
    AnyBucket,
    Condition,
    Location,
    commit_items,
    item,
    locate,
    location_of,
    put_fields,
    read_snapshot,
)
from ._turns import Turn
from ._values import Attributes, Context, Entry
from ._wire import Key

RETRY_FOR_S = 60.0
#: Without turns, the first backoff lasts up to this many failed commits, to adapt to the cluster's latency.
BACKOFF_COMMITS = 16
BACKOFF_MAX_S = 2.0
#: The backoff is divided by the number of conflicts, up to this. A growing one would starve the losers.
AGING_MAX = 8

_MIXED_ADD = "a function that adds to a key can't also read it, write it or add to it again: use get and put"


class TransactionOperations:
    """The reads and writes of one run of a function: the logic of `Transaction` and `AsyncTransaction`."""

    def __init__(self, cluster: Cluster, prefetched: dict[Location, Fields]) -> None:
        self._cluster = cluster
        self._cache = prefetched
        #: How many requests have filled the cache. The results of a single one are consistent.
        self.requests = 1 if prefetched else 0
        self.reads: dict[Location, Condition] = {}
        #: The fields of each put, or `None` for a delete.
        self.writes: dict[Location, Fields | None] = {}
        self.adds: dict[Location, Fields] = {}
        self.started_at = time.monotonic()
        self.has_ended = False

    def get(self, bucket: AnyBucket, key: Key) -> Steps[Entry | None]:
        """Returns the key's entry or `None`, with this transaction's own writes applied."""
        [entry] = yield from self.get_many([(bucket, key)])
        return entry

    def get_many(self, keys: Iterable[tuple[AnyBucket, Key]]) -> Steps[list[Entry | None]]:
        """As `get` for each `(bucket, key)`, in one request."""
        self._require_running()
        named = [(key, self._locate(bucket, key), bucket) for bucket, key in keys]

        missing = [at for _, at, _ in named if at not in self._cache and at not in self.writes]
        if missing:
            snapshot = yield from read_snapshot(self._cluster, missing)
            # If another task has read a key meanwhile, its version stays.
            for location, result in snapshot.items():
                self._cache.setdefault(location, result)
            self.requests += 1

        return [self._entry(key, at, bucket._operations.codec) for key, at, bucket in named]

    def write(self, bucket: AnyBucket, key: Key, fields: Fields | None) -> None:
        self.writes[self._locate(bucket, key)] = fields

    def add(self, bucket: AnyBucket, key: Key, fields: Fields) -> None:
        location = self._locate(bucket, key)
        if location in self.reads or location in self.writes:
            raise ValueError(_MIXED_ADD)
        self.adds[location] = fields | location.fields()

    def known_entry(self, bucket: AnyBucket, key: Key) -> Entry | None:
        location = self._locate(bucket, key)
        if location not in self.reads and location not in self.writes:
            raise ValueError("keep_metadata needs the key's entry: get it in this transaction first")
        return self._entry(key, location, bucket._operations.codec)

    def refuse_generator(self, result: object) -> None:
        is_generator = inspect.isgenerator(result) or inspect.isasyncgen(result)
        if is_generator and not self.items():
            raise TypeError("transact can't run a generator function: use return instead of yield")

    def items(self) -> list[Fields]:
        items = [item("check", at, seen) for at, seen in self.reads.items() if at not in self.writes]
        for location, fields in self.writes.items():
            seen = self.reads.get(location, "any")
            items.append(item("put", location, seen) | fields if fields else item("delete", location, seen))
        return [*items, *self.adds.values()]

    def _locate(self, bucket: AnyBucket, key: Key) -> Location:
        self._require_running()
        location = locate(bucket, key)
        if location in self.adds:
            raise ValueError(_MIXED_ADD)
        return location

    def _entry(self, key: Key, location: Location, codec: Codec[Any] | None) -> Entry | None:
        if location in self.writes:
            fields = self.writes[location]
            return Entry(key, fields, Context(""), codec) if fields else None

        self.reads[location] = _version(self._cache[location])
        return resolve_entry(key, self._cache[location], None, codec)

    def _require_running(self) -> None:
        if self.has_ended:
            raise RuntimeError("the transaction has ended: use it only until its function returns")


class BufferedWrites:
    """The methods of a transaction that send nothing, and so are the same with asyncio."""

    _operations: TransactionOperations

    @checked
    def put(
        self,
        bucket: AnyBucket,
        key: Key,
        value: Any,
        *,
        keep_metadata: bool = False,
        **attributes: Unpack[Attributes],
    ) -> None:
        """Replaces the key's value and all its attributes when the transaction commits.

        With `keep_metadata` it keeps those that are not given, as `update` does. Get the key first.
        """
        previous = self._operations.known_entry(bucket, key) if keep_metadata else None
        self._operations.write(bucket, key, put_fields(bucket, value, attributes, previous))

    @checked
    def add(self, bucket: AnyBucket, key: Key, by: int = 1, **options: Unpack[AddOptions]) -> None:
        """Adds to the key's integer when the transaction commits. It reads nothing, so it can't conflict.

        A sum out of bounds makes `transact` raise `TransactionCancelledError`. Any other use of the same key
        raises `ValueError`.
        """
        self._operations.add(bucket, key, add_fields(by, options))

    @checked
    def delete(self, bucket: AnyBucket, key: Key) -> None:
        """Deletes the key's value, if any, when the transaction commits."""
        self._operations.write(bucket, key, None)


class Runs:
    """The runs of one function, until one of them has had no conflict."""

    @checked
    def __init__(self, cluster: Cluster, retry_for: float) -> None:
        if not retry_for >= 0:
            raise ValueError("retry_for must be a number of seconds, at least 0")

        self._cluster = cluster
        self._deadline = Deadline(retry_for)
        self._retry_for = retry_for
        self._conflicts = 0
        self.turn = Turn(cluster)
        self.current = TransactionOperations(cluster, {})

    def finish(self, *, has_raised: bool) -> Steps[bool]:
        """Commits or validates the current run. Returns false if the function must run again."""
        self.current.has_ended = True
        if has_raised or not (self.current.writes or self.current.adds):
            return (yield from self._validate())

        items = self.current.items()
        sent_at = time.monotonic()
        try:
            yield from commit_items(self._cluster, items, ticket=self.turn.ticket)
        except ConflictError as error:
            failed = error.failed if isinstance(error, TransactionCancelledError) else ()
            changed = [at for each in failed if (at := location_of(items[each.index])) in self.current.reads]
            # Only adds have failed, and another run would ask for the same ones.
            if failed and not changed:
                raise
            if not (yield from self._wait(changed, sent_at)):
                error.args = (self._giving_up(str(error)),)
                raise

            self.current = TransactionOperations(self._cluster, {})
            return False

        self.turn.note_commit({*self.current.reads, *self.current.writes, *self.current.adds})
        return True

    def _wait(self, changed: list[Location], sent_at: float) -> Steps[bool]:
        """Takes a turn, or else backs off. Returns false if the time is up."""
        self._conflicts += 1
        backoff_s = min(BACKOFF_COMMITS * (time.monotonic() - sent_at), BACKOFF_MAX_S)
        if (yield from self.turn.take(changed, 2 * (sent_at - self.current.started_at), self._deadline)):
            return True

        pause_s = random.uniform(0, backoff_s / min(self._conflicts, AGING_MAX))
        if pause_s >= self._deadline.remaining_s():
            return False

        yield Sleep(pause_s)
        return True

    def _giving_up(self, detail: str) -> str:
        return f"the function gave up, since its keys kept changing (retry_for={self._retry_for}): {detail}"

    def _validate(self) -> Steps[bool]:
        if self.current.requests <= 1:
            return True

        snapshot = yield from read_snapshot(self._cluster, list(self.current.reads))
        if all(self.current.reads[location] == _version(result) for location, result in snapshot.items()):
            return True
        if self._deadline.remaining_s() <= 0:
            raise ConflictError(self._giving_up("its reads saw different instants; nothing was written"))

        # The next run reads from this snapshot, so that writers can't starve a reader.
        self.current = TransactionOperations(self._cluster, snapshot)
        return False


def _version(result: Fields) -> Condition:
    return "absent" if result["status"] == 404 else Context(result["vclock"])
