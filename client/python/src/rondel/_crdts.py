"""The operations of CRDTs: counters, sets, maps and HyperLogLogs.

An update has no request id, so it is repeated only if it certainly had no effect.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, ClassVar, Generic, TypeVar

from ._cluster import Cluster, Deadline, Effect, Request, parse_json
from ._errors import RondelError, needing_type, request_error
from ._http import Reply
from ._steps import Access, Order, Steps
from ._wire import Key, bucket_path, dump_json, pack, segment, unpack

T = TypeVar("T")


@dataclass(frozen=True)
class Snapshot(Generic[T]):
    """A CRDT's value, and the context with which a removal affects only what this read has seen."""

    value: T
    #: Empty if the key is absent.
    context: str


class CrdtOperations:
    """What all CRDTs share."""

    #: The `datatype` that the bucket type must have.
    datatype: ClassVar[str]

    def __init__(self, cluster: Cluster, bucket_type: Key, bucket: Key, key: Key) -> None:
        self._cluster = cluster
        self._path = f"{bucket_path(bucket_type, bucket)}/datatypes/{segment(key)}"
        self._object_path = f"{bucket_path(bucket_type, bucket)}/keys/{segment(key)}"

    def delete(self) -> Steps[None]:
        """Deletes the whole value, if there is one."""
        deadline = yield from self._begin(Access.WRITE)
        try:
            yield from self._call(Request("DELETE", self._object_path, Effect.WRITE), deadline)
        except RondelError as error:
            if error.code != "not_found":
                raise

    def _begin(self, access: Access) -> Steps[Deadline]:
        deadline = self._cluster.deadline()
        yield Order(self._path, [b""], access, deadline.last_start_at())
        return deadline

    def _call(self, request: Request, deadline: Deadline) -> Steps[Reply]:
        with needing_type(f"datatype={self.datatype}"):
            return (yield from self._cluster.call(request, deadline))

    def _read(self, deadline: Deadline | None = None) -> Steps[dict[str, Any]]:
        """Returns the response's fields, or none for an absent key. With no deadline, it is a call."""
        deadline = deadline or (yield from self._begin(Access.READ))
        try:
            reply = yield from self._call(Request("GET", self._path, Effect.READ), deadline)
        except RondelError as error:
            if error.code == "not_found":
                return {}
            raise

        body = parse_json(reply, Effect.READ)
        if body["type"] != self.datatype:
            message = f"the bucket type has the datatype {body['type']}, not {self.datatype}"
            raise request_error(message, "wrong_data_type", retryable=False, outcome_unknown=False)
        return dict(body)

    def _apply(self, operation: Any, deadline: Deadline) -> Steps[None]:
        yield from self._call(Request("POST", self._path, Effect.WRITE, body=dump_json(operation)), deadline)

    def _add(self, elements: Iterable[Key]) -> Steps[None]:
        packed = [pack(element) for element in elements]
        if packed:
            deadline = yield from self._begin(Access.ADD)
            yield from self._apply({"add_all": packed}, deadline)


class CounterOperations(CrdtOperations):
    """The logic of `Counter` and `AsyncCounter`."""

    datatype = "counter"

    def get(self) -> Steps[int]:
        """Returns the count, which is 0 for an absent key."""
        return int((yield from self._read()).get("value", 0))

    def increment(self, amount: int = 1) -> Steps[int]:
        """Adds an amount, which may be negative. Returns the coordinator's count, which may be stale."""
        body = dump_json(_amount(amount))
        request = Request("POST", self._path, Effect.WRITE, {"returnbody": "true"}, body)
        deadline = yield from self._begin(Access.ADD)
        reply = yield from self._call(request, deadline)
        return int(parse_json(reply, Effect.WRITE)["value"])


class HyperLogLogOperations(CrdtOperations):
    """The logic of `HyperLogLog` and `AsyncHyperLogLog`."""

    datatype = "hll"

    def get(self) -> Steps[int]:
        """Returns the estimated number of distinct elements."""
        return int((yield from self._read()).get("value", 0))

    def add(self, *elements: Key) -> Steps[None]:
        """Adds the elements."""
        yield from self._add(elements)


class GrowOnlySetOperations(CrdtOperations):
    """The logic of `GrowOnlySet` and `AsyncGrowOnlySet`."""

    datatype = "gset"

    def get(self) -> Steps[set[Key]]:
        """Returns the elements. Those that are not UTF-8 are bytes."""
        return set(map(unpack, (yield from self._read()).get("value", ())))

    def add(self, *elements: Key) -> Steps[None]:
        """Adds the elements."""
        yield from self._add(elements)


class SetOperations(GrowOnlySetOperations):
    """The logic of `Set` and `AsyncSet`."""

    datatype = "set"

    def snapshot(self) -> Steps[Snapshot[set[Key]]]:
        """Returns the elements with their context."""
        body = yield from self._read()
        return Snapshot(set(map(unpack, body.get("value", ()))), body.get("context", ""))

    def remove(self, *elements: Key, context: str | None = None) -> Steps[None]:
        """Removes the elements as they are now, or as a snapshot saw them. A concurrent add wins."""
        packed = [pack(element) for element in elements]
        deadline = yield from self._begin(Access.SUBTRACT)
        if context is None:
            context = (yield from self._read(deadline)).get("context")

        if packed and context:
            yield from self._apply({"remove_all": packed, "context": context}, deadline)


class MapOperations(CrdtOperations):
    """The logic of `Map` and `AsyncMap`."""

    datatype = "map"

    def get(self) -> Steps[dict[str, Any]]:
        """Returns the fields. Each name ends in the field's type, as in `visits_counter`."""
        return (yield from self.snapshot()).value

    def snapshot(self) -> Steps[Snapshot[dict[str, Any]]]:
        """Returns the fields with their context."""
        body = yield from self._read()
        return Snapshot(_map_value(body.get("value", {})), body.get("context", ""))

    def update(self, changes: Mapping[str, Any], *, context: str | None = None) -> Steps[None]:
        """Changes fields atomically. `None` removes a field. Other changes depend on the name's suffix:

        `_counter` takes an amount, `_register` text or bytes, `_flag` a bool, `_map` nested changes, and
        `_set` a list to add, or `{"add": [...], "remove": [...]}`. Removals affect what is there now, or
        what the snapshot of `context` saw.
        """
        operation = _map_operation(changes, with_removals=True)
        additions = _map_operation(changes, with_removals=False)
        commutes = operation == additions and not _assigns(changes)
        deadline = yield from self._begin(Access.ADD if commutes else Access.WRITE)
        if context is None and operation != additions:
            context = (yield from self._read(deadline)).get("context")

        # An absent map has no context and nothing to remove, and the server would refuse the whole update.
        if context and operation:
            yield from self._apply(operation | {"context": context}, deadline)
        elif additions:
            yield from self._apply(additions, deadline)


def decode_crdt(value: Any) -> Any:
    """Returns the JSON value of any CRDT as its `get` would."""
    if isinstance(value, dict):
        return _map_value(value)
    return set(map(unpack, value)) if isinstance(value, list) else value


def _amount(amount: int) -> int:
    if isinstance(amount, bool) or not isinstance(amount, int):
        raise TypeError(f"a counter changes by an int, not by {type(amount).__name__}")
    if not -(2**63) <= amount < 2**63:
        raise ValueError("a counter changes by a signed 64-bit integer")
    return amount


def _field_type(name: str) -> str:
    return name.removesuffix("_base64").rpartition("_")[2]


def _assigns(changes: Mapping[str, Any]) -> bool:
    return any(
        _field_type(name) == "register" or (_field_type(name) == "map" and change and _assigns(change))
        for name, change in changes.items()
    )


def _map_value(fields: dict[str, Any]) -> dict[str, Any]:
    for name, value in fields.items():
        match _field_type(name):
            case "register":
                fields[name] = unpack(value)
            case "set":
                fields[name] = set(map(unpack, value))
            case "map":
                fields[name] = _map_value(value)
    return fields


def _map_operation(changes: Mapping[str, Any], *, with_removals: bool) -> dict[str, Any]:
    updates = {}
    for name, change in changes.items():
        operation = None if change is None else _field_operation(name, change, with_removals=with_removals)
        if operation is not None:
            updates[name] = operation

    removals = [name for name, change in changes.items() if change is None and with_removals]
    return {name: part for name, part in (("update", updates), ("remove", removals)) if part}


def _field_operation(name: str, change: Any, *, with_removals: bool) -> Any:
    """Returns the server's form of a change, or `None` if nothing is left of it."""
    match _field_type(name), change:
        case "counter", int():
            return _amount(change)
        case "register", str() | bytes():
            return {"assign": pack(change)}
        case "flag", True:
            return "enable"
        case "flag", False:
            return "disable" if with_removals else None
        case "map", Mapping():
            return _map_operation(change, with_removals=with_removals) or None
        case "set", list() | tuple() | set() | frozenset():
            return {"add_all": [pack(element) for element in change]} if change else None
        case "set", Mapping() if change.keys() <= {"add", "remove"} and not any(
            isinstance(elements, str | bytes) for elements in change.values()
        ):
            verbs = ("add", "remove") if with_removals else ("add",)
            return {
                f"{verb}_all": list(map(pack, change[verb])) for verb in verbs if change.get(verb)
            } or None

    raise TypeError(
        f"invalid change of {name!r}: a name ends in _counter (int), _register (str or bytes), _flag (bool),"
        " _set (list, or dict of lists `add` and `remove`) or _map (dict)"
    )
