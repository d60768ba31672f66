"""The operations of a bucket: objects, compare-and-set and index queries.

Every write carries the causal context of a read, so it replaces what was read and nothing else.
"""

import copy
import itertools
import math
import re
import time
import uuid
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import timedelta
from typing import Any, Generic, TypedDict, TypeVar, Unpack

from ._adds import AddOptions, Sum, add_alone, add_fields, add_once
from ._arguments import require_positive
from ._batches import ITEMS_MAX, BatchApi, Fields, Outcome, unwrap
from ._cluster import Cluster, Deadline, Effect, Request, backoff_s
from ._codecs import Codec, V
from ._errors import (
    BatchError,
    ConflictError,
    NotConsistentError,
    RondelError,
    UnavailableError,
    needing_type,
)
from ._siblings import Resolver, resolve_entry
from ._steps import Access, Order, Pager, Sleep, Steps, Touch
from ._values import (
    Attributes,
    Context,
    Entry,
    Term,
    decode_term,
    encode,
    encode_term,
    ttl_seconds,
)
from ._wire import Key, ReturnedKey, bucket_path, dump_json, pack, segment, to_bytes, unpack

T = TypeVar("T")
Item = TypeVar("Item")

PAGE_SIZE = 1000
#: A delete with a longer path goes in a batch, since a URL has at most 64 KiB.
PATH_BYTES_MAX = 65_400


class Quorums(TypedDict, total=False):
    """Overrides a bucket's quorums. Each is a number, `"one"`, `"quorum"` or `"all"`."""

    r: int | str
    pr: int | str
    w: int | str
    dw: int | str
    pw: int | str


class BucketOperations(Generic[V]):
    """The logic of `Bucket` and `AsyncBucket`."""

    def __init__(
        self,
        cluster: Cluster,
        bucket_type: Key,
        name: Key,
        resolver: Resolver | None,
        quorums: Quorums,
        codec: Codec[V] | None = None,
    ) -> None:
        for option, quorum in quorums.items():
            if not re.fullmatch(r"[0-9]+|one|quorum|all|default", str(quorum)):
                raise ValueError(f"{option} must be a number, 'one', 'quorum' or 'all', not {quorum!r}")

        self.codec = codec
        self._cluster = cluster
        self.type = to_bytes(bucket_type)
        self.name = to_bytes(name)
        self._path = bucket_path(bucket_type, name)
        self._resolver = resolver
        self.batches = BatchApi(cluster, self.type, self._path, quorums)

    def get(self, key: Key) -> Steps[Entry[V] | None]:
        """Returns the key's entry, or `None`. Raises `SiblingsError` if it needs a resolver and has none."""
        deadline = self._cluster.deadline()
        yield Order(self._path, (key,), Access.READ, deadline.ends_at)
        [outcome] = yield from self.batches.read([key], deadline)
        return resolve_entry(key, unwrap(outcome), self._resolver, self.codec)

    def set(
        self, key: Key, value: V, *, context: Context | None = None, **attributes: Unpack[Attributes]
    ) -> Steps[None]:
        """Stores a value. It replaces the current values, or with `context` only those of that read."""
        fields = encode(value, attributes, None, self.codec)
        ttl_s = ttl_seconds(attributes.get("ttl"))
        deadline = self._cluster.deadline()

        if context:
            yield self._order([key], Access.WRITE, deadline)
            yield from self.write(key, fields, context, ttl_s, deadline)
        elif not (yield self._order([key], Access.OVERWRITE, deadline)):
            [outcome] = yield from self._replace([(key, fields)], ttl_s, deadline)
            unwrap(outcome)

    def update(
        self, key: Key, change: Callable[[V], V], *, default: Any = None, **attributes: Unpack[Attributes]
    ) -> Steps[V]:
        """Stores and returns `change(value)`, or `change(default)` for a missing key. Keeps the attributes.

        In a consistent bucket this is atomic, and calls `change` again after each conflict. Elsewhere,
        concurrent updates become siblings.

        Bytes that `change` returns keep the key's content type if they are valid in it.
        """
        ttl_s = ttl_seconds(attributes.get("ttl"))
        deadline = self._cluster.deadline()

        yield self._order([key], Access.WRITE, deadline)
        for conflicts in itertools.count():
            result = yield from self.read(key, deadline)
            entry = self.entry(key, result)
            value = change(entry.value if entry else copy.deepcopy(default))
            if value is None:
                raise TypeError("the function of an update returned None: it must return the new value")

            fields = encode(value, attributes, entry, self.codec)
            # The new value would inherit an expiry that has passed. Only a node's clock can confirm that.
            seems_expired = fields.get("expires_at_ms", math.inf) <= time.time() * 1000
            if seems_expired and (yield from self.read(key, deadline, head=True))["status"] == 404:
                continue

            try:
                yield from self.write(key, fields, context_of(result), ttl_s, deadline)
                break
            except ConflictError:
                if not (yield from _pause_after_conflict(conflicts, deadline)):
                    raise
        return value

    def delete(self, key: Key, *, context: Context | None = None) -> Steps[None]:
        """Deletes the current values, if any, or with `context` only those of that read."""
        deadline = self._cluster.deadline()
        yield self._order([key], Access.WRITE, deadline)
        if context:
            yield from self.remove(key, context, deadline)
            return

        for conflicts in itertools.count():
            result = yield from self.read(key, deadline, head=True)
            if result["status"] == 404:
                return

            try:
                yield from self.remove(key, Context(result["vclock"]), deadline)
                return
            except ConflictError:
                if not (yield from _pause_after_conflict(conflicts, deadline)):
                    raise

    def compare_and_set(
        self, key: Key, value: V, context: Context | None, **attributes: Unpack[Attributes]
    ) -> Steps[int]:
        """Stores a value if the key still has the version of `context`, or for `None` if it is absent.

        Returns the new fencing token. Raises `ConflictError` otherwise, and `NotConsistentError` in a bucket
        where the comparison would not be atomic. Until the client has found a value in the bucket, that
        check needs the permission `riak_core.get_bucket`.
        """
        fields = encode(value, attributes, None, self.codec)
        ttl_s = ttl_seconds(attributes.get("ttl"))
        deadline = self._cluster.deadline()

        yield self._order([key], Access.WRITE, deadline)
        with needing_type("consistent=true"):
            yield from self._require_consistent(key, deadline)
        result = yield from self.write(key, fields, context, ttl_s, deadline)
        return int(result["token"])

    def compare_and_delete(self, key: Key, context: Context) -> Steps[None]:
        """Deletes the key if it still has the version of `context`. Raises as `compare_and_set` does."""
        deadline = self._cluster.deadline()
        yield self._order([key], Access.WRITE, deadline)
        with needing_type("consistent=true"):
            yield from self._require_consistent(key, deadline)
        yield from self.remove(key, context, deadline)

    def add(
        self, key: Key, by: int = 1, *, idempotency_key: str | None = None, **options: Unpack[AddOptions]
    ) -> Steps[Sum]:
        """Atomically adds to an integer in a consistent bucket, and returns the sum. An absent key is 0.

        Raises `TransactionCancelledError` if the sum is out of bounds. After `OutcomeUnknownError`, another
        call may add twice, unless both have the same `idempotency_key`. With one, the add is retried and
        counts once, and the result is `None` if an earlier attempt or call had counted it.
        """
        location = {"type": pack(self.type), "bucket": pack(self.name), "key": pack(key)}
        item = add_fields(by, options) | location
        deadline = self._cluster.deadline()

        # Adds with bounds commute if they have one sign: only which of them fail depends on their order.
        direction = Access.RAISE if by > 0 else Access.SUBTRACT
        yield self._order([key], direction if item.keys() & {"min", "max"} else Access.ADD, deadline)
        if idempotency_key is None:
            return (yield from add_alone(self._cluster, item, deadline))
        return (yield from add_once(self._cluster, item, idempotency_key, deadline))

    def get_many(self, keys: Iterable[Key]) -> Steps[list[Entry[V] | None]]:
        """Returns each key's entry or `None`, in order. If any fails, `BatchError` has all results."""
        keys = list(keys)
        yield self._order(keys, Access.READ, self._cluster.deadline())

        results: list[Any] = []
        for key, outcome in zip(keys, (yield from self._in_batches(keys, self.batches.read)), strict=True):
            try:
                results.append(self.entry(key, unwrap(outcome)))
            except RondelError as error:
                results.append(error)

        _raise_if_any_failed(keys, results)
        return results

    def set_many(
        self, values: Mapping[Any, V], *, bulk: bool = False, **attributes: Unpack[Attributes]
    ) -> Steps[None]:
        """Calls `set` for each key, in batches. It is not atomic: if any fails, `BatchError` tells which.

        With `bulk`, the nodes replicate the values together, which saves CPU time and adds latency.
        """
        ttl_s = ttl_seconds(attributes.get("ttl"))
        # An invalid key or value must be refused before the first batch is written.
        items = [
            (to_bytes(key), encode(value, attributes, None, self.codec)) for key, value in values.items()
        ]
        if len(dict(items)) < len(items):
            raise ValueError("set_many has the same key as str and as bytes")

        yield self._order(values, Access.WRITE, self._cluster.deadline())
        outcomes = yield from self._in_batches(
            items, lambda part, deadline: self._replace(part, ttl_s, deadline, bulk=bulk)
        )
        results = [outcome if isinstance(outcome, RondelError) else None for outcome in outcomes]
        _raise_if_any_failed(list(values), results)

    def delete_many(self, keys: Iterable[Key]) -> Steps[None]:
        """Calls `delete` for each key, in batches. It is not atomic: `BatchError` tells which have failed."""
        keys = list(keys)
        distinct = list(dict.fromkeys(map(to_bytes, keys)))

        yield self._order(distinct, Access.WRITE, self._cluster.deadline())
        outcomes = yield from self._in_batches(distinct, self._delete_batch)
        errors = {
            key: error
            for key, error in zip(distinct, outcomes, strict=True)
            if isinstance(error, RondelError)
        }
        _raise_if_any_failed(keys, [errors.get(to_bytes(key)) for key in keys])

    def touch(self, key: Key, ttl: float | timedelta) -> Steps[bool]:
        """Lets the value expire `ttl` seconds from now. Returns false if the key has no value."""
        ttl_s = ttl_seconds(ttl)
        if ttl_s is None:
            raise ValueError("touch needs a finite ttl: use update to remove an expiry")

        deadline = self._cluster.deadline()
        yield self._order([key], Touch(ttl_s), deadline)
        [outcome] = yield from self.batches.touch(key, ttl_s, deadline)
        return bool(unwrap(outcome)["status"] != 404)

    def keys(self, prefix: Key = "", *, page_size: int = PAGE_SIZE) -> Pager[ReturnedKey]:
        """Iterates over the keys that begin with `prefix`, in order. Those that are not UTF-8 are bytes."""
        start = to_bytes(prefix)
        stem = start.rstrip(b"\xff")
        # Ranges are inclusive, so this one also has the first key after the prefix.
        query = ("$key", start, stem[:-1] + bytes([stem[-1] + 1])) if stem else ("$bucket", "_")

        def matches(page: Fields) -> list[Key]:
            return [key for key in map(unpack, page["keys"]) if to_bytes(key).startswith(start)]

        query_index = self._pager(query, {"max_results": page_size}, matches)
        refusal: RondelError | None = None

        def fetch_page(cursor: str | None) -> Steps[tuple[list[Key], str | None]]:
            nonlocal refusal
            if refusal is None:
                try:
                    return (yield from query_index(cursor))
                except RondelError as error:
                    if cursor or error.code != "permission_denied":
                        raise
                    refusal = error

            # A range also accepts the permission `riak_kv.list_keys`, but older nodes have no ranges.
            try:
                page = yield from self.batches.read_range({"prefix": pack(start), "limit": page_size}, cursor)
            except RondelError as error:
                raise refusal if error.code == "unsupported" else error from None
            return [unpack(result["key"]) for result in page["results"]], page.get("cursor")

        return fetch_page

    def query(
        self, index: Key, term: Term, end: Term | None = None, *, page_size: int = PAGE_SIZE
    ) -> Pager[ReturnedKey]:
        """Iterates over the keys that have a term, or with `end` a term in that inclusive range.

        A query can't name the empty term. Start a range at `"\\0"` instead.
        """
        query = (index, term) if end is None else (index, term, end)
        return self._pager(query, {"max_results": page_size}, lambda page: list(map(unpack, page["keys"])))

    def query_terms(
        self, index: Key, start: Term, end: Term, *, matching: str = "", page_size: int = PAGE_SIZE
    ) -> Pager[tuple[Term, ReturnedKey]]:
        """Iterates over `(term, key)` in an inclusive range. `matching` is a regular expression for terms."""

        def match(result: Fields) -> tuple[Term, Key]:
            term, key = (result["term"], result["key"]) if len(result) == 2 else result.popitem()
            return decode_term(index, term), unpack(key)

        def matches(page: Fields) -> list[tuple[Term, Key]]:
            # The terms of `$key` are the keys, so the server sends no pairs.
            if "keys" in page:
                return [(key, key) for key in map(unpack, page["keys"])]
            return [match(result) for result in page["results"]]

        params = {"max_results": page_size, "return_terms": "true", "term_regex": matching}
        return self._pager((index, start, end), params, matches)

    def properties(self) -> Steps[dict[str, Any]]:
        """Returns the bucket's properties."""
        body = yield from self._cluster.call_json(Request("GET", f"{self._path}/props", Effect.READ))
        return dict(body["props"])

    def set_properties(self, /, **properties: Any) -> Steps[None]:
        """Changes the given properties of the bucket."""
        body = dump_json({"props": properties})
        yield from self._cluster.call(
            Request("PUT", f"{self._path}/props", Effect.IDEMPOTENT_WRITE, body=body)
        )

    def entry(self, key: Key, result: Fields) -> Entry[V] | None:
        return resolve_entry(key, result, self._resolver, self.codec)

    def read(self, key: Key, deadline: Deadline, *, head: bool = False) -> Steps[Fields]:
        [outcome] = yield from self.batches.read([key], deadline, head=head)
        return unwrap(outcome)

    def write(
        self, key: Key, fields: Fields, context: Context | None, ttl_s: int | None, deadline: Deadline
    ) -> Steps[Fields]:
        [outcome] = yield from self.batches.write([_item(key, fields, context)], ttl_s, deadline)
        return unwrap(outcome)

    def remove(self, key: Key, context: Context, deadline: Deadline) -> Steps[None]:
        path = f"{self._path}/keys/{segment(key)}"
        if len(path) > PATH_BYTES_MAX:
            [outcome] = yield from self.batches.delete([_item(key, {}, context)], deadline)
            unwrap(outcome)
            return

        headers = {"X-Riak-Vclock": context.vclock, "X-Rondel-Request-Id": uuid.uuid4().hex}
        request = Request("DELETE", path, Effect.IDEMPOTENT_WRITE, self.batches.write_params, headers=headers)
        request.is_numbered = True
        try:
            yield from self._cluster.call(request, deadline)
        except RondelError as error:
            if error.code != "not_found":
                raise

    def _order(self, keys: Iterable[Key], access: Access | Touch, deadline: Deadline) -> Order:
        return Order(self._path, keys, access, deadline.last_start_at())

    def _replace(
        self,
        items: Sequence[tuple[Key, Fields]],
        ttl_s: int | None,
        deadline: Deadline,
        *,
        bulk: bool = False,
    ) -> Steps[list[Outcome]]:
        return self._with_contexts(
            items, deadline, lambda ready: self.batches.write(ready, ttl_s, deadline, bulk=bulk)
        )

    def _delete_batch(self, keys: Sequence[Key], deadline: Deadline) -> Steps[list[Outcome]]:
        def delete(items: list[Fields]) -> Steps[list[Outcome]]:
            outcomes = yield from self.batches.delete(items, deadline)
            for index, (item, outcome) in enumerate(zip(items, outcomes, strict=True)):
                # Older nodes delete one key at a time.
                if isinstance(outcome, RondelError) and outcome.code == "unsupported":
                    try:
                        yield from self.remove(unpack(item["key"]), Context(item["vclock"]), deadline)
                        outcomes[index] = {}
                    except RondelError as error:
                        outcomes[index] = error
            return outcomes

        return self._with_contexts([(key, {}) for key in keys], deadline, delete, skip_absent=True)

    def _with_contexts(
        self,
        items: Sequence[tuple[Key, Fields]],
        deadline: Deadline,
        write: Callable[[list[Fields]], Steps[list[Outcome]]],
        *,
        skip_absent: bool = False,
    ) -> Steps[list[Outcome]]:
        """Reads each key's context and writes with it. Starts again for keys that had a conflict."""
        outcomes: dict[int, Outcome] = {}
        pending = list(range(len(items)))

        for conflicts in itertools.count():
            heads = yield from self.batches.read([items[index][0] for index in pending], deadline, head=True)
            outcomes.update(zip(pending, heads, strict=True))

            writes = {
                index: _item(*items[index], context_of(head))
                for index, head in zip(pending, heads, strict=True)
                if not isinstance(head, RondelError) and not (skip_absent and head["status"] == 404)
            }
            written = yield from write(list(writes.values()))
            outcomes.update(zip(writes, written, strict=True))

            pending = [index for index in writes if _has_lost_race(outcomes[index])]
            if not pending or not (yield from _pause_after_conflict(conflicts, deadline)):
                break
        return list(outcomes.values())

    def _in_batches(
        self, items: Sequence[Item], run: Callable[[Sequence[Item], Deadline], Steps[list[Outcome]]]
    ) -> Steps[list[Outcome]]:
        """Runs each batch with its own deadline. Stops once the cluster has served no item of a batch."""
        outcomes: list[Outcome] = []
        for start in range(0, len(items), ITEMS_MAX):
            batch = yield from run(items[start : start + ITEMS_MAX], self._cluster.deadline())
            outcomes += batch
            if all(isinstance(outcome, RondelError) and outcome.retryable for outcome in batch):
                break

        unsent = range(len(items) - len(outcomes))
        return outcomes + [UnavailableError("not sent, because an earlier batch failed") for _ in unsent]

    def _require_consistent(self, key: Key, deadline: Deadline) -> Steps[None]:
        known = self._cluster.consistent_types
        if self.type not in known and self.type != b"default":
            # A token proves it without the permission to read properties. An absent key has none.
            if "token" in (yield from self.read(key, deadline, head=True)):
                known.add(self.type)
            else:
                request = Request("GET", f"{self._path}/props", Effect.READ)
                if (yield from self._cluster.call_json(request, deadline))["props"].get("consistent"):
                    known.add(self.type)

        if self.type not in known:
            raise NotConsistentError(
                "compare-and-set is atomic only in a consistent bucket type; create one with"
                " `rondel bucket-type create NAME consistent=true --activate`"
            )

    def _pager(
        self, query: Sequence[Term], params: Mapping[str, Any], matches: Callable[[Fields], list[T]]
    ) -> Pager[T]:
        require_positive("page_size", params["max_results"])
        path = f"{self._path}/index/" + "/".join(segment(encode_term(part)) for part in query)

        def fetch_page(continuation: str | None) -> Steps[tuple[list[T], str | None]]:
            page_params = {**params, "continuation": continuation} if continuation else params
            page = yield from self._cluster.call_json(Request("GET", path, Effect.READ, page_params))
            return matches(page), page.get("continuation")

        return fetch_page


def context_of(result: Fields) -> Context | None:
    """Returns the context of a read. A deleted key may have one, which covers its tombstone."""
    return Context(result["vclock"], result.get("token")) if "vclock" in result else None


def _item(key: Key, fields: Fields, context: Context | None) -> Fields:
    return fields | {"key": pack(key)} | ({"vclock": context.vclock} if context else {})


def _has_lost_race(outcome: Outcome) -> bool:
    """Whether other writers came first. A new context covers their values."""
    return isinstance(outcome, RondelError) and outcome.code in ("conflict", "too_many_siblings")


def _pause_after_conflict(conflicts: int, deadline: Deadline) -> Steps[bool]:
    """Returns false if the deadline leaves no time for another read and write."""
    pause_s = backoff_s(min(conflicts, 4) - 2)
    if not deadline.allows_attempt(pause_s):
        return False

    yield Sleep(pause_s)
    return True


def _raise_if_any_failed(keys: Sequence[Key], results: Sequence[Any]) -> None:
    failures = [
        (key, error) for key, error in zip(keys, results, strict=True) if isinstance(error, RondelError)
    ]
    if not failures:
        return

    first_key, first_error = failures[0]
    batch_error = BatchError(
        f"{len(failures)} of {len(keys)} keys failed, first {first_key!r}: {first_error}"
    )
    batch_error.results = results
    batch_error.retryable = all(error.retryable for _, error in failures)
    batch_error.outcome_unknown = any(error.outcome_unknown for _, error in failures)
    raise batch_error
