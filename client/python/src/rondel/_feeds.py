"""The operations of change feeds, and the state of their readers.

A reader queues a change's receipt only when the application's loop asks for more, so a change whose loop body
did not finish is delivered again.
"""

import functools
import math
import time
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Literal, TypedDict

from ._batches import Fields
from ._cluster import BACKOFF_MAX_S, FIRST_ATTEMPT_SHARE, Cluster, Deadline, Effect, Request
from ._crdts import decode_crdt
from ._errors import RondelError, UnavailableError
from ._objects import Resolver, context_of, resolve_entry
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


class ReadOptions(TypedDict, total=False):
    """How a reader polls its feed."""

    #: Ends the loop once the feed is caught up, and has had no change for this many seconds. Default: never.
    idle: float | None
    #: `(i, n)` reads only part `i` of `n` parts of the keys, counted from 0.
    shard: tuple[int, int]
    #: The most changes in a page, up to 256. Default: 100.
    page_size: int
    #: Seconds for which a poll is retried before the loop raises `UnavailableError`. Default: 300.
    retry_for: float
    #: The cursor of an earlier page. The loop raises `FeedExpiredError` if the feed was recreated since.
    cursor: str | None
    #: Merges siblings for `Change.value` and `Change.entry`.
    resolver: Resolver | None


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


class Change:
    """The state of a key that has changed. It decodes on access, so a bad value fails no other change."""

    def __init__(self, fields: Fields, resolver: Resolver | None) -> None:
        self.type = unpack(fields["type"])
        self.bucket = unpack(fields["bucket"])
        self.key = unpack(fields["key"])
        #: Identifies this state of the key, for deduplication. Versions have no order.
        self.version: str = fields["version"]
        self.deleted: bool = fields["status"] == 404
        self._fields = fields
        self._resolver = resolver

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
    ) -> Steps[None]:
        """Creates the feed, unless it exists with this definition. `retention` is in seconds, rounded up.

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
    ) -> Steps[FeedStatus]:
        """Changes the given settings, and keeps the backlog. Only an administrator may name another owner."""
        settings = {"retention_s": _retention_s(retention), "owner": owner, "webhook": webhook, "hook": hook}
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


class ReaderOperations:
    """The logic of `FeedReader` and `AsyncFeedReader`."""

    def __init__(self, feed: FeedOperations, options: ReadOptions) -> None:
        for unknown in options.keys() - ReadOptions.__optional_keys__:
            raise TypeError(f"unexpected keyword argument {unknown!r}")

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
        self._receipts: list[str] = []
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
        return Page(changes, self._cursor) if changes else None

    def acknowledge(self, changes: Iterable[Change]) -> None:
        """Queues the receipts of processed changes for the next request."""
        self._receipts += [change._fields["receipt"] for change in changes]

    def close(self, *, is_unwinding: bool) -> Steps[None]:
        """Sends the queued receipts. With `is_unwinding`, a failure does not hide the block's exception."""
        self.is_open = False
        self._unread.clear()

        try:
            if self._receipts:
                yield from self._poll(limit=0, wait_s=0)
        except RondelError:
            if not is_unwinding:
                raise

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
            "limit": limit,
            "wait_ms": math.ceil(wait_s * 1000),
            "shard": self._shard,
        }
        # A receipt covers only its own version, so a poll is as safe to repeat as a read.
        request = Request("POST", f"{self._feed.path}/next", Effect.READ, body=_body(poll))
        cluster = self._feed.cluster
        deadline = Deadline(wait_s + cluster.timeout_s, wait_s + cluster.timeout_s * FIRST_ATTEMPT_SHARE)
        page: Fields = yield from cluster.call_json(request, deadline)

        self._cursor = page["cursor"]
        self._receipts = []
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
    )


def _retention_s(retention: float | timedelta | None) -> int | None:
    if retention is None:
        return None

    seconds = retention.total_seconds() if isinstance(retention, timedelta) else retention
    if not 0 < seconds < math.inf:
        raise ValueError(f"retention must be positive and finite, not {retention!r}")
    return math.ceil(seconds)


def _body(fields: Fields) -> bytes:
    return dump_json({name: value for name, value in fields.items() if value is not None})
