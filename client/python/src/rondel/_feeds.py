"""The operations of change feeds, and the state of their readers.

A reader queues a change's receipt only when the application's loop asks for more, so a change whose loop body
did not finish is delivered again. A deferral or rejection is queued at once, and takes the receipt's place.
"""

import functools
import math
import time
import traceback
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Literal, TypedDict
from weakref import WeakSet

from ._batches import Fields
from ._cluster import BACKOFF_MAX_S, Cluster, Deadline, Effect, Request
from ._crdts import decode_crdt
from ._errors import RondelError, UnavailableError
from ._objects import context_of
from ._siblings import Resolver, resolve_entry
from ._steps import Sleep, Steps
from ._values import Entry
from ._wire import Key, dump_json, pack, segment, unpack

PAGE_SIZE_DEFAULT = 100
PAGE_SIZE_MAX = 256
RETRY_FOR_DEFAULT_S = 300.0
#: The longest poll. A frozen node delays a reader by this much more than it delays other calls.
WAIT_MAX_S = 5.0
#: The shortest poll after an empty page, so that a reader does not spin while the feed is not caught up.
WAIT_MIN_S = 0.2
#: A slow loop sends its receipts this often within a page, because nodes ignore old receipts.
ACKNOWLEDGE_INTERVAL_S = 5.0
#: Nodes refuse a longer deferral, and with it the whole poll.
DEFERRAL_MAX_S = 7 * 24 * 60 * 60
#: Keeps the errors of a whole page within the size limit of a request.
ERROR_CHARACTERS_MAX = 1000


class ReadOptions(TypedDict, total=False):
    """How a reader polls its feed."""

    #: Ends the loop once the feed is caught up, and has had no change for this many seconds. Default: never.
    idle: float | None
    #: `(i, n)` reads only part `i` of `n` parts of the keys, counted from 0.
    shard: tuple[int, int] | None
    #: The most changes in a page, up to 256. Default: 100.
    page_size: int
    #: Seconds for which a poll is retried before the loop raises `UnavailableError`. Default: 300.
    retry_for: float
    #: The cursor of an earlier page. The loop raises `FeedExpiredError` if the feed was recreated since.
    cursor: str | None
    #: Merges siblings for `Change.value` and `Change.entry`.
    resolver: Resolver | None


@dataclass(frozen=True, slots=True)
class FailingKey:
    """A key whose pending change has been deferred."""

    key: Key
    #: The failed attempts at the key's current version.
    attempts: int
    #: The first 500 bytes of the last attempt's error.
    error: str
    #: The time until the change is delivered again.
    due_in: timedelta


@dataclass(frozen=True, slots=True)
class FeedStatus:
    """A feed's definition and backlog."""

    name: str
    type: Key
    bucket: Key
    prefix: Key
    start: Literal["start", "now"]
    retention: timedelta
    owner: str | None
    webhook: str | None
    hook: str | None
    state: Literal["creating", "active", "expired"]
    #: An estimate of the keys with unacknowledged changes.
    pending: int
    #: The age of the oldest unacknowledged change.
    oldest: timedelta
    #: Why the feed has expired, or why its webhook or hook is failing.
    last_error: str | None
    #: Whether the expiry of a value with a TTL is delivered as a delete.
    expiries: bool = False
    #: The bucket for changes that were rejected, or have failed `attempts_max` times.
    dead_letters: Key | None = None
    attempts_max: int | None = None
    #: Up to 1000 keys with deferred changes. Only `Feed.status` fills it.
    failing: tuple[FailingKey, ...] = ()


class Change:
    """The state of a key that has changed. It decodes on access, so a bad value fails no other change."""

    def __init__(self, fields: Fields, resolver: Resolver | None) -> None:
        self.type = unpack(fields["type"])
        self.bucket = unpack(fields["bucket"])
        self.key = unpack(fields["key"])
        #: Identifies this state of the key, for deduplication. Versions have no order.
        self.version: str = fields["version"]
        self.deleted: bool = fields["status"] == 404
        #: The failed attempts at this version before this delivery.
        self.attempts: int = fields.get("attempts", 0)
        self._fields = fields
        self._resolver = resolver
        self._has_failed = False

    def __repr__(self) -> str:
        return f"Change(key={self.key!r}, version={self.version!r}, deleted={self.deleted})"

    @functools.cached_property
    def value(self) -> Any:
        """The value of the object or CRDT, or `None` if deleted. Raises `DecodeError` or `SiblingsError`."""
        if "value" in self._fields:
            return decode_crdt(self._fields["value"])
        return self.entry.value if self.entry else None

    @functools.cached_property
    def entry(self) -> Entry | None:
        """The object as `Bucket.get` returns it. `None` for a delete or a CRDT."""
        return resolve_entry(self.key, self._fields, self._resolver) if self.siblings else None

    @functools.cached_property
    def siblings(self) -> list[Entry]:
        """The object's one or more stored values, unresolved. Empty for a delete or a CRDT."""
        context = context_of(self._fields)
        if context is None or self.deleted:
            return []
        return [Entry(self.key, fields, context) for fields in self._fields.get("values", ())]


@dataclass(frozen=True, slots=True)
class Page:
    """One or more changes, each of another key."""

    changes: tuple[Change, ...]
    #: Identifies the feed to a later reader: see `ReadOptions.cursor`.
    cursor: str


class FeedOperations:
    """The logic of `Feed` and `AsyncFeed`."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.cluster = cluster
        self.path = f"/feeds/{segment(name)}"

    def create(
        self,
        bucket: Key,
        *,
        type: str = "default",
        prefix: Key = "",
        start: Literal["start", "now"] = "start",
        retention: float | timedelta | None = None,
        webhook: str | None = None,
        hook: str | None = None,
        expiries: bool = False,
        dead_letters: Key | None = None,
        attempts_max: int | None = None,
    ) -> Steps[None]:
        """Creates the feed, unless it exists with this definition. `retention` is in seconds, rounded up.

        With `expiries`, the expiry of a value with a TTL is delivered as a delete. `dead_letters` names
        another bucket, of the default type, for changes that are rejected or fail `attempts_max` times
        (1 to 1000, by default 10).

        Raises `FeedExpiredError` if the feed exists and has expired.
        """
        definition = {
            "type": type,
            "bucket": pack(bucket),
            "prefix": pack(prefix),
            "from": start,
            "retention_s": _retention_s(retention),
            "webhook": webhook,
            "hook": hook,
            # Older nodes refuse the field even if it is false.
            "expiries": expiries or None,
            "dead_letters": None if dead_letters is None else pack(dead_letters),
            "attempts_max": attempts_max,
        }
        request = Request("PUT", self.path, Effect.IDEMPOTENT_WRITE, body=_body(definition), is_long=True)
        yield from self.cluster.call(request)

    def status(self) -> Steps[FeedStatus]:
        """Returns the feed's definition and backlog. Raises with the code `not_found` if it is missing."""
        return decode_status((yield from self.cluster.call_json(Request("GET", self.path, Effect.READ))))

    def update(
        self,
        *,
        retention: float | timedelta | None = None,
        owner: str | None = None,
        webhook: str | None = None,
        hook: str | None = None,
        dead_letters: Key | None = None,
        attempts_max: int | None = None,
    ) -> Steps[FeedStatus]:
        """Changes the given settings, and keeps the backlog. Only an administrator may name another owner.

        An empty `dead_letters` turns dead letters off.
        """
        settings = {
            "retention_s": _retention_s(retention),
            "owner": owner,
            "webhook": webhook,
            "hook": hook,
            "dead_letters": None if dead_letters is None else pack(dead_letters),
            "attempts_max": attempts_max,
        }
        request = Request(
            "POST", f"{self.path}/update", Effect.IDEMPOTENT_WRITE, body=_body(settings), is_long=True
        )
        return decode_status((yield from self.cluster.call_json(request)))

    def delete(self) -> Steps[None]:
        """Deletes the feed with its pending changes, if it exists."""
        try:
            yield from self.cluster.call(Request("DELETE", self.path, Effect.IDEMPOTENT_WRITE, is_long=True))
        except RondelError as error:
            if error.code != "not_found":
                raise

    def skip(self, key: Key) -> Steps[bool]:
        """Acknowledges a key's current state without delivering it. Returns whether it was pending."""
        # A repeated request could skip a later write too.
        request = Request("POST", f"{self.path}/skip", Effect.WRITE, body=_body({"key": pack(key)}))
        return bool((yield from self.cluster.call_json(request))["skipped"])

    def retry(self, key: Key | None = None) -> Steps[int]:
        """Makes the current state of `key`, or of each dead letter's key, due now, and removes its letter.

        Returns the number of keys. A key of which the cluster has no trace is not counted, and keeps its
        letter. Each page of letters has its own timeout.
        """
        selection: Fields = {} if key is None else {"key": pack(key)}
        retried = 0

        while True:
            # A repeated request at worst delivers a change once more, which consumers must tolerate anyway.
            request = Request(
                "POST", f"{self.path}/retry", Effect.IDEMPOTENT_WRITE, body=_body(selection), is_long=True
            )
            page = yield from self.cluster.call_json(request)

            retried += int(page["retried"])
            if "next" not in page:
                return retried
            selection = {"after": page["next"]}


class ReaderOperations:
    """The logic of `FeedReader` and `AsyncFeedReader`."""

    def __init__(self, feed: FeedOperations, options: ReadOptions) -> None:
        idle_s = options.get("idle")
        self._idle_s = math.inf if idle_s is None else idle_s
        self._retry_for_s = options.get("retry_for", RETRY_FOR_DEFAULT_S)
        if not (self._idle_s >= 0 and self._retry_for_s >= 0):
            raise ValueError("idle and retry_for must be 0 or more seconds")

        self.page_size = options.get("page_size", PAGE_SIZE_DEFAULT)
        if not 1 <= self.page_size <= PAGE_SIZE_MAX:
            raise ValueError(f"page_size must be from 1 to {PAGE_SIZE_MAX}, not {self.page_size}")

        self.is_open = False
        self._feed = feed
        self._shard = options.get("shard")
        self._resolver = options.get("resolver")
        self._cursor = options.get("cursor") or ""
        self._unread: deque[Change] = deque()
        #: The changes that the application has been given, and may still defer or reject.
        self._in_progress: WeakSet[Change] = WeakSet()
        self._receipts: list[str] = []
        #: Queued items of the poll's `defer` and `reject`, by receipt. A receipt is in at most one.
        self._deferrals: dict[str, Fields] = {}
        self._rejections: dict[str, Fields] = {}
        self._polled_at = 0.0

    def take(self, count: int) -> Steps[Page | None]:
        """Returns up to `count` changes, or `None` once the feed is idle."""
        if not self.is_open:
            raise RuntimeError("use the reader in a `with` block, which sends its last acknowledgements")

        if not self._unread:
            yield from self._fetch()
        elif time.monotonic() - self._polled_at > ACKNOWLEDGE_INTERVAL_S:
            yield from self._poll_through_outages(limit=0, wait_s=0)

        changes = tuple(self._unread.popleft() for _ in range(min(count, len(self._unread))))
        self._in_progress.update(changes)
        return Page(changes, self._cursor) if changes else None

    def acknowledge(self, changes: Iterable[Change]) -> None:
        """Queues the receipts of processed changes for the next request, unless deferred or rejected."""
        for change in changes:
            self._in_progress.discard(change)
            if not change._has_failed:
                self._receipts.append(change._fields["receipt"])

    def defer(
        self, change: Change, seconds: float | timedelta | None, error: BaseException | str | None
    ) -> None:
        """Queues a deferral for the next request."""
        self._queue_failure(self._deferrals, change, {"ms": _deferral_ms(seconds), "error": _describe(error)})

    def reject(self, change: Change, error: BaseException | str | None) -> None:
        """Queues a rejection for the next request."""
        self._queue_failure(self._rejections, change, {"error": _describe(error)})

    def close(self, *, is_unwinding: bool) -> Steps[None]:
        """Sends all that is queued. With `is_unwinding`, a failure does not hide the block's exception."""
        self.is_open = False
        self._unread.clear()
        self._in_progress.clear()

        try:
            if self._receipts or self._deferrals or self._rejections:
                yield from self._poll(limit=0, wait_s=0)
        except RondelError:
            if not is_unwinding:
                raise

    def _queue_failure(self, queue: dict[str, Fields], change: Change, details: Fields) -> None:
        if change not in self._in_progress:
            raise RuntimeError(
                f"{change!r} is not in progress in this reader: defer or reject a change within the `with` "
                "block, before the loop asks for more"
            )

        receipt = change._fields["receipt"]
        self._deferrals.pop(receipt, None)
        self._rejections.pop(receipt, None)
        queue[receipt] = _without_none({"receipt": receipt, **details})
        change._has_failed = True

    def _fetch(self) -> Steps[None]:
        """Polls until there are unread changes, or the feed is idle."""
        idle_at = time.monotonic() + self._idle_s
        wait_s = self._idle_s

        while not self._unread:
            page = yield from self._poll_through_outages(self.page_size, min(wait_s, WAIT_MAX_S))
            self._unread.extend(Change(fields, self._resolver) for fields in page["changes"])

            remaining_s = idle_at - time.monotonic()
            if page["caught_up"] and remaining_s <= 0:
                return
            wait_s = max(remaining_s, WAIT_MIN_S)

    def _poll_through_outages(self, limit: int, wait_s: float) -> Steps[Fields]:
        gives_up_at = time.monotonic() + self._retry_for_s
        while True:
            try:
                return (yield from self._poll(limit, wait_s))
            except UnavailableError:
                if time.monotonic() >= gives_up_at:
                    raise
            yield Sleep(BACKOFF_MAX_S)

    def _poll(self, limit: int, wait_s: float) -> Steps[Fields]:
        poll = {
            "cursor": self._cursor or None,
            "ack": self._receipts,
            # Older nodes refuse these two fields even if they are empty.
            "defer": list(self._deferrals.values()) or None,
            "reject": list(self._rejections.values()) or None,
            "limit": limit,
            "wait_ms": math.ceil(wait_s * 1000),
            "shard": self._shard,
        }
        # A receipt covers only its own version, so a poll is as safe to repeat as a read.
        request = Request("POST", f"{self._feed.path}/next", Effect.READ, body=_body(poll), is_poll=True)
        cluster = self._feed.cluster
        deadline = Deadline(wait_s + cluster.timeout_s, wait_s + cluster.deadline().response_s)
        page: Fields = yield from cluster.call_json(request, deadline)

        self._cursor = page["cursor"]
        self._receipts = []
        self._deferrals = {}
        self._rejections = {}
        self._polled_at = time.monotonic()
        return page


def decode_status(fields: Fields) -> FeedStatus:
    return FeedStatus(
        name=fields["name"],
        type=unpack(fields["type"]),
        bucket=unpack(fields["bucket"]),
        prefix=unpack(fields["prefix"]),
        start=fields["from"],
        retention=timedelta(seconds=fields["retention_s"]),
        owner=fields.get("owner"),
        webhook=fields.get("webhook"),
        hook=fields.get("hook"),
        state=fields["state"],
        pending=fields["pending"],
        oldest=timedelta(seconds=fields["oldest_s"]),
        last_error=fields.get("last_error"),
        expiries=fields.get("expiries", False),
        dead_letters=unpack(fields["dead_letters"]) if "dead_letters" in fields else None,
        attempts_max=fields.get("attempts_max"),
        failing=tuple(map(_decode_failing_key, fields.get("failing", ()))),
    )


def _decode_failing_key(fields: Fields) -> FailingKey:
    return FailingKey(
        key=unpack(fields["key"]),
        attempts=fields["attempts"],
        error=fields["error"],
        due_in=timedelta(seconds=fields["due_in_s"]),
    )


def _retention_s(retention: float | timedelta | None) -> int | None:
    if retention is None:
        return None

    seconds = retention.total_seconds() if isinstance(retention, timedelta) else retention
    if not 0 < seconds < math.inf:
        raise ValueError(f"retention must be positive and finite, not {retention!r}")
    return math.ceil(seconds)


def _deferral_ms(delay: float | timedelta | None) -> int | None:
    if delay is None:
        return None

    seconds = delay.total_seconds() if isinstance(delay, timedelta) else delay
    if not 0 <= seconds <= DEFERRAL_MAX_S:
        raise ValueError(f"seconds must be from 0 to {DEFERRAL_MAX_S} (7 days), not {delay!r}")
    return math.ceil(seconds * 1000)


def _describe(error: BaseException | str | None) -> str | None:
    """Returns an error's text, shortened, and with `?` for each lone surrogate, which UTF-8 cannot hold."""
    if error is None:
        return None

    if isinstance(error, BaseException):
        error = "".join(traceback.format_exception_only(error)).strip()
    return str(error)[:ERROR_CHARACTERS_MAX].encode(errors="replace").decode()


def _body(fields: Fields) -> bytes:
    return dump_json(_without_none(fields))


def _without_none(fields: Fields) -> Fields:
    return {name: value for name, value in fields.items() if value is not None}
