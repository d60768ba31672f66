"""Range reads over keys or a secondary index. A range has ended exactly when a page has no cursor."""

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Generic, TypedDict, TypeVar

from ._arguments import require_positive
from ._batches import Fields
from ._codecs import V
from ._objects import PAGE_SIZE, BucketOperations
from ._steps import Pager, Steps
from ._values import Entry, Term, decode_term
from ._wire import Key, ReturnedKey, pack, unpack

T = TypeVar("T")

LIMIT_DEFAULT = 100
#: The most results that a node puts into a page.
PAGE_RESULTS_MAX = 10_000


class RangeOptions(TypedDict, total=False):
    """The keyword arguments of `range`. All bounds apply together, and `reverse` does not swap them."""

    #: A secondary index. By default the range is one of keys.
    index: str
    prefix: Key
    eq: Term
    gt: Term | None
    gte: Term | None
    lt: Term | None
    lte: Term | None
    reverse: bool


@dataclass(frozen=True)
class RangePage(Generic[T]):
    """A part of a range."""

    items: list[T]
    #: Continues the range after these items, and is safe in a URL. `None` if the range has ended.
    cursor: str | None

    def __iter__(self) -> Iterator[T]:
        return iter(self.items)

    def __len__(self) -> int:
        return len(self.items)


class RangeOperations(Generic[V]):
    """The logic of `Range` and `AsyncRange`."""

    def __init__(self, bucket: BucketOperations[V], options: RangeOptions) -> None:
        self._bucket = bucket
        self._index = options.get("index", "$key")
        self._query = {"index": self._index, "reverse": bool(options.get("reverse"))}
        for name, bound in options.items():
            if name not in self._query and bound is not None:
                self._query[name] = self._encode_bound(name, bound)

    def keys(self, limit: int = LIMIT_DEFAULT, *, cursor: str | None = None) -> Steps[RangePage[ReturnedKey]]:
        """Returns the first `limit` keys, or those after the cursor of an earlier page."""
        return self._page("keys", limit, cursor, lambda result: unpack(result["key"]))

    def entries(self, limit: int = LIMIT_DEFAULT, *, cursor: str | None = None) -> Steps[RangePage[Entry[V]]]:
        """As `keys`, but returns entries as `get` does, each with its matching `term`."""
        return self._page("values", limit, cursor, self._entry)

    def count(self) -> Steps[int]:
        """Returns the number of matches. It takes time in proportion to that number."""
        query = self._query | {"select": "count"}
        total = 0
        cursor = None
        while True:
            page = yield from self._bucket.batches.read_range(query, cursor)
            total += int(page["count"])
            if not (cursor := page.get("cursor")):
                return total

    def all_entries(self) -> Pager[Entry[V]]:
        """Iterates over all entries."""

        def fetch_page(cursor: str | None) -> Steps[tuple[list[Entry[V]], str | None]]:
            # A loop often ends early, so its first page is small.
            return self._fetch("values", PAGE_SIZE if cursor else LIMIT_DEFAULT, cursor, self._entry)

        return fetch_page

    def _page(
        self, select: str, limit: int, cursor: str | None, decode: Callable[[Fields], T | None]
    ) -> Steps[RangePage[T]]:
        require_positive("limit", limit)

        items: list[T] = []
        while True:
            more, cursor = yield from self._fetch(select, limit - len(items), cursor, decode)
            items += more
            if cursor is None or len(items) >= limit:
                return RangePage(items, cursor)

    def _fetch(
        self, select: str, limit: int, cursor: str | None, decode: Callable[[Fields], T | None]
    ) -> Steps[tuple[list[T], str | None]]:
        query = self._query | {"select": select, "limit": min(limit, PAGE_RESULTS_MAX)}
        page = yield from self._bucket.batches.read_range(query, cursor)
        return [item for item in map(decode, page["results"]) if item is not None], page.get("cursor")

    def _entry(self, result: Fields) -> Entry[V] | None:
        entry = self._bucket.entry(unpack(result["key"]), result)
        if entry and "term" in result:
            entry.term = decode_term(self._index, result["term"])
        return entry

    def _encode_bound(self, name: str, bound: Any) -> Any:
        if not self._index.lower().endswith("_int"):
            if not isinstance(bound, Key):
                raise TypeError(f"{name} must be str or bytes: only an _int index sorts numbers")
            return pack(bound)

        if name == "prefix":
            raise ValueError("an _int index has no prefixes: use gte and lt")
        if not re.fullmatch(r"-?[0-9]+", str(bound)):
            raise ValueError(f"{name} must be an integer for an _int index")
        return str(bound)
