"""One-shot transactions and consistent reads of several keys, through `POST /transaction`."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple, TypeAlias, Unpack

from ._adds import AddOptions, add_fields
from ._arguments import checked
from ._batches import Fields
from ._cluster import Cluster, Effect, Request
from ._commits import explain_missing_route, parse_results, send_commit
from ._drivers import AsyncHandle, Handle
from ._errors import RondelError, needing_type
from ._objects import BucketOperations, context_of
from ._steps import Steps
from ._values import Attributes, Context, Entry, encode, ttl_seconds
from ._wire import Key, dump_json, pack, to_bytes, unpack_bytes

AnyBucket: TypeAlias = Handle[BucketOperations] | AsyncHandle[BucketOperations]
#: What an item expects of its key. A `Context` stands for exactly that version.
Condition: TypeAlias = Context | Literal["absent", "present", "any"]


class Location(NamedTuple):
    """The full name of a key."""

    type: bytes
    bucket: bytes
    key: bytes

    def fields(self) -> Fields:
        return {"type": pack(self.type), "bucket": pack(self.bucket), "key": pack(self.key)}


class Put:
    """An item that stores a value. By default the key must have none."""

    @checked
    def __init__(
        self,
        bucket: AnyBucket,
        key: Key,
        value: Any,
        *,
        expect: Condition = "absent",
        **attributes: Unpack[Attributes],
    ) -> None:
        self._fields = item("put", locate(bucket, key), expect) | put_fields(bucket, value, attributes)


class Delete:
    """An item that deletes a key's value, if it has one."""

    @checked
    def __init__(self, bucket: AnyBucket, key: Key, *, expect: Condition = "any") -> None:
        self._fields = item("delete", locate(bucket, key), expect)


class Check:
    """An item that has a condition, and changes nothing."""

    @checked
    def __init__(self, bucket: AnyBucket, key: Key, *, expect: Condition) -> None:
        self._fields = item("check", locate(bucket, key), expect)


class Add:
    """An item that adds to a key's integer. A sum out of bounds cancels the transaction."""

    @checked
    def __init__(self, bucket: AnyBucket, key: Key, by: int = 1, **options: Unpack[AddOptions]) -> None:
        self._fields = add_fields(by, options) | locate(bucket, key).fields()


@dataclass(frozen=True, slots=True)
class Committed:
    """A transaction that has taken effect."""

    #: Whether an earlier request with the same idempotency key had committed it.
    repeated: bool
    #: For each item in order, the new context of a put or add, or `None`. All are `None` if `repeated`.
    contexts: Sequence[Context | None]
    #: For each item in order, an add's sum or `None`. All are `None` if `repeated`.
    sums: Sequence[int | None] = field(default=(), compare=False)


def locate(bucket: AnyBucket, key: Key) -> Location:
    operations = getattr(bucket, "_operations", None)
    if not isinstance(operations, BucketOperations):
        raise TypeError(f"expected the result of client.bucket(), not {type(bucket).__name__}")
    return Location(operations.type, operations.name, to_bytes(key))


def location_of(fields: Fields) -> Location:
    return Location(*(unpack_bytes(fields[name]) for name in Location._fields))


def item(operation: str, location: Location, expect: Condition) -> Fields:
    fields = {"op": operation} | location.fields()
    if isinstance(expect, Context):
        return fields | {"vclock": expect.vclock}
    return fields | {"if": expect}


def put_fields(
    bucket: AnyBucket, value: Any, attributes: Attributes, previous: Entry | None = None
) -> Fields:
    # An earlier put of the same transaction has a time to live in place of an expiry time.
    ttl_s = ttl_seconds(attributes.get("ttl", previous._fields.get("ttl") if previous else None))
    return encode(value, attributes, previous, bucket._operations.codec) | ({"ttl": ttl_s} if ttl_s else {})


def read_snapshot(cluster: Cluster, locations: Sequence[Location]) -> Steps[dict[Location, Fields]]:
    """Reads the keys at one instant. A key may be named several times."""
    distinct = list(dict.fromkeys(locations))
    if not distinct:
        return {}

    body = dump_json({"items": [{"op": "get"} | location.fields() for location in distinct]})
    try:
        with needing_type("consistent=true"):
            reply = yield from cluster.call(Request("POST", "/transaction", Effect.READ, body=body))
    except RondelError as error:
        raise explain_missing_route(error) from error.__cause__
    return dict(zip(distinct, parse_results(reply, Effect.READ, len(distinct))["results"], strict=True))


def commit_items(
    cluster: Cluster, items: Sequence[Fields], idempotency_key: str | None = None, ticket: str | None = None
) -> Steps[Committed]:
    body = yield from send_commit(cluster, items, idempotency_key, ticket)
    results = body["results"] or [{}] * len(items)
    sums = [int(result["sum"]) if "sum" in result else None for result in results]
    return Committed(body["repeated"], list(map(context_of, results)), sums)
