"""The operations of a bucket: objects, siblings, compare-and-set and index queries.

Every write carries the causal context of a read, so it replaces what was read and nothing else.
"""

import copy
import itertools
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, TypeAlias, TypedDict, TypeVar, Unpack

from ._batches import ITEMS_MAX, BatchApi, Fields, Outcome, unwrap
from ._cluster import Cluster, Deadline, Effect, Request, backoff_s
from ._errors import (
    BatchError,
    ConflictError,
    NotConsistentError,
    RondelError,
    SiblingsError,
    UnavailableError,
)
from ._steps import Pager, Sleep, Steps
from ._values import (
    Attributes,
    Context,
    Entry,
    Term,
    decode_term,
    encode,
    encode_term,
    merge_attributes,
    ttl_seconds,
)
from ._wire import Key, bucket_path, dump_json, pack, segment, to_bytes, unpack

T = TypeVar("T")
Item = TypeVar("Item")

#: Merges the values of siblings. A concurrent delete is `None`, and so is the result for "deleted".
Resolver: TypeAlias = Callable[[list[Any]], Any]

PAGE_SIZE = 1000


class Quorums(TypedDict, total=False):
    """Overrides a bucket's quorums. Each is a number, `"one"`, `"quorum"` or `"all"`."""

    r: int | str
    pr: int | str
    w: int | str
    dw: int | str
    pw: int | str


class BucketOperations:
    """The logic of `Bucket` and `AsyncBucket`."""

    def __init__(
        self, cluster: Cluster, bucket_type: Key, name: Key, resolver: Resolver | None, quorums: Quorums
    ) -> None:
        for unknown in quorums.keys() - Quorums.__optional_keys__:
            raise TypeError(f"unexpected keyword argument {unknown!r}")

        self._cluster = cluster
        self.type = to_bytes(bucket_type)
        self.name = to_bytes(name)
        self._path = bucket_path(bucket_type, name)
        self._resolver = resolver
        self._batches = BatchApi(cluster, self._path, quorums)

    def get(self, key: Key) -> Steps[Entry | None]:
        """Returns the key's entry, or `None`. Raises `SiblingsError` if it needs a resolver and has none."""
        return self._entry(key, (yield from self.read(key, self._cluster.deadline())))

    def set(
        self, key: Key, value: Any, *, context: Context | None = None, **attributes: Unpack[Attributes]
    ) -> Steps[None]:
        """Stores a value. It replaces the current values, or with `context` only those of that read."""
        fields = encode(value, attributes)
        ttl_s = ttl_seconds(attributes.get("ttl"))
        deadline = self._cluster.deadline()

        if context:
            yield from self.write(key, fields, context, ttl_s, deadline)
        else:
            [outcome] = yield from self._replace([(key, fields)], ttl_s, deadline)
            unwrap(outcome)

    def update(
        self, key: Key, change: Callable[[Any], Any], *, default: Any = None, **attributes: Unpack[Attributes]
    ) -> Steps[Any]:
        """Stores and returns `change(value)`, or `change(default)` for a missing key. Keeps the attributes.

        In a consistent bucket this is atomic, and calls `change` again after each conflict. Elsewhere,
        concurrent updates become siblings.
        """
        ttl_s = ttl_seconds(attributes.get("ttl"))
        deadline = self._cluster.deadline()

        for conflicts in itertools.count():
            result = yield from self.read(key, deadline)
            entry = self._entry(key, result)
            value = change(entry.value if entry else copy.deepcopy(default))
            if value is None:
                raise TypeError("the function of an update returned None: it must return the new value")

            fields = encode(value, attributes, entry)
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
        self, key: Key, value: Any, context: Context | None, **attributes: Unpack[Attributes]
    ) -> Steps[int]:
        """Stores a value if the key still has the version of `context`, or for `None` if it is absent.

        Returns the new fencing token. Raises `ConflictError` otherwise, and `NotConsistentError` in a bucket
        where the comparison would not be atomic.
        """
        fields = encode(value, attributes)
        ttl_s = ttl_seconds(attributes.get("ttl"))
        deadline = self._cluster.deadline()

        yield from self._require_consistent(key, deadline)
        result = yield from self.write(key, fields, context, ttl_s, deadline)
        return int(result["token"])

    def compare_and_delete(self, key: Key, context: Context) -> Steps[None]:
        """Deletes the key if it still has the version of `context`. Raises as `compare_and_set` does."""
        deadline = self._cluster.deadline()
        yield from self._require_consistent(key, deadline)
        yield from self.remove(key, context, deadline)

    def get_many(self, keys: Iterable[Key]) -> Steps[list[Entry | None]]:
        """Returns each key's entry or `None`, in order. If any fails, `BatchError` has all results."""
        if isinstance(keys, str | bytes):
            raise TypeError("get_many takes a list of keys, not one key")

        keys = list(keys)
        results: list[Any] = []
        for key, outcome in zip(keys, (yield from self._in_batches(keys, self._batches.read)), strict=True):
            try:
                results.append(self._entry(key, unwrap(outcome)))
            except RondelError as error:
                results.append(error)

        _raise_if_any_failed(keys, results)
        return results

    def set_many(
        self, values: Mapping[Any, Any], *, bulk: bool = False, **attributes: Unpack[Attributes]
    ) -> Steps[None]:
        """Calls `set` for each key, in batches. It is not atomic: if any fails, `BatchError` tells which.

        With `bulk`, the nodes replicate the values together, which saves CPU time and adds latency.
        """
        ttl_s = ttl_seconds(attributes.get("ttl"))
        # An invalid key or value must be refused before the first batch is written.
        items = [(to_bytes(key), encode(value, attributes)) for key, value in values.items()]

        outcomes = yield from self._in_batches(
            items, lambda part, deadline: self._replace(part, ttl_s, deadline, bulk=bulk)
        )
        results = [outcome if isinstance(outcome, RondelError) else None for outcome in outcomes]
        _raise_if_any_failed(list(values), results)

    def keys(self, prefix: Key = "", *, page_size: int = PAGE_SIZE) -> Pager[Key]:
        """Iterates over the keys that begin with `prefix`, in order. Those that are not UTF-8 are bytes."""
        start = to_bytes(prefix)
        stem = start.rstrip(b"\xff")
        # Ranges are inclusive, so this one also has the first key after the prefix.
        query = ("$key", start, stem[:-1] + bytes([stem[-1] + 1])) if stem else ("$bucket", "_")

        def matches(page: Fields) -> list[Key]:
            return [key for key in map(unpack, page["keys"]) if to_bytes(key).startswith(start)]

        return self._pager(query, {"max_results": page_size}, matches)

    def query(
        self, index: str, term: Term, end: Term | None = None, *, page_size: int = PAGE_SIZE
    ) -> Pager[Key]:
        """Iterates over the keys that have a term, or with `end` a term in that inclusive range."""
        query = (index, term) if end is None else (index, term, end)
        return self._pager(query, {"max_results": page_size}, lambda page: list(map(unpack, page["keys"])))

    def query_terms(
        self, index: str, start: Term, end: Term, *, matching: str = "", page_size: int = PAGE_SIZE
    ) -> Pager[tuple[Term, Key]]:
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

    def read(self, key: Key, deadline: Deadline, *, head: bool = False) -> Steps[Fields]:
        [outcome] = yield from self._batches.read([key], deadline, head=head)
        return unwrap(outcome)

    def write(
        self, key: Key, fields: Fields, context: Context | None, ttl_s: int | None, deadline: Deadline
    ) -> Steps[Fields]:
        [outcome] = yield from self._batches.write([_item(key, fields, context)], ttl_s, deadline)
        return unwrap(outcome)

    def remove(self, key: Key, context: Context, deadline: Deadline) -> Steps[None]:
        path = f"{self._path}/keys/{segment(key)}"
        headers = {"X-Riak-Vclock": context.vclock}
        request = Request(
            "DELETE", path, Effect.IDEMPOTENT_WRITE, self._batches.write_params, headers=headers
        )
        try:
            yield from self._cluster.call(request, deadline)
        except RondelError as error:
            if error.code != "not_found":
                raise

    def _replace(
        self,
        items: Sequence[tuple[Key, Fields]],
        ttl_s: int | None,
        deadline: Deadline,
        *,
        bulk: bool = False,
    ) -> Steps[list[Outcome]]:
        """Reads each key's context and writes with it. Starts again for keys that had a conflict."""
        outcomes: dict[int, Outcome] = {}
        pending = list(range(len(items)))

        for conflicts in itertools.count():
            heads = yield from self._batches.read([items[index][0] for index in pending], deadline, head=True)
            outcomes.update(zip(pending, heads, strict=True))

            writes = {
                index: _item(*items[index], context_of(head))
                for index, head in zip(pending, heads, strict=True)
                if not isinstance(head, RondelError)
            }
            written = yield from self._batches.write(list(writes.values()), ttl_s, deadline, bulk=bulk)
            outcomes.update(zip(writes, written, strict=True))

            pending = [index for index in writes if isinstance(outcomes[index], ConflictError)]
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

    def _entry(self, key: Key, result: Fields) -> Entry | None:
        return resolve_entry(key, result, self._resolver)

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
        path = f"{self._path}/index/" + "/".join(segment(encode_term(part)) for part in query)

        def fetch_page(continuation: str | None) -> Steps[tuple[list[T], str | None]]:
            page_params = {**params, "continuation": continuation} if continuation else params
            page = yield from self._cluster.call_json(Request("GET", path, Effect.READ, page_params))
            return matches(page), page.get("continuation")

        return fetch_page


def resolve_entry(key: Key, result: Fields, resolver: Resolver | None) -> Entry | None:
    """Returns the entry of a read, with its siblings merged."""
    if result["status"] == 404:
        return None

    context = Context(result["vclock"], result.get("token"))
    values = result["values"]
    # Identical siblings hold nothing to merge.
    if all(fields == values[0] for fields in values[1:]):
        return Entry(key, values[0], context)

    siblings = [Entry(key, fields, context) for fields in values]
    if resolver is None:
        error = SiblingsError(f"{key!r} has {len(siblings)} siblings: pass a resolver to bucket() or read()")
        error.siblings = siblings
        error.context = context
        raise error

    merged = resolver([sibling.value for sibling in siblings])
    if merged is None:
        if not any(sibling.deleted for sibling in siblings):
            raise TypeError("the resolver returned None, but no sibling is deleted: it must return a value")
        return None

    previous = merge_attributes([sibling for sibling in siblings if not sibling.deleted])
    return Entry(key, encode(merged, {}, previous), context)


def context_of(result: Fields) -> Context | None:
    """Returns the context of a read. A deleted key may have one, which covers its tombstone."""
    return Context(result["vclock"], result.get("token")) if "vclock" in result else None


def _item(key: Key, fields: Fields, context: Context | None) -> Fields:
    return fields | {"key": pack(key)} | ({"vclock": context.vclock} if context else {})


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
