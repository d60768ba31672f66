"""Atomic adds to integers in consistent buckets."""

from datetime import timedelta
from typing import Any, TypeAlias, TypedDict

from ._batches import Fields
from ._cluster import Cluster, Deadline, Effect, Request, invalid_response
from ._commits import send_commit
from ._errors import needing_type
from ._steps import Queueing, Steps
from ._values import ttl_seconds
from ._wire import dump_json

#: The result of an add. Only one with an idempotency key can return `None`, so type checkers allow both uses.
Sum: TypeAlias = int | Any


class AddOptions(TypedDict, total=False):
    """The inclusive bounds of a sum, and the time to live if the add creates the key."""

    min: int | None
    max: int | None
    ttl: float | timedelta | None


def add_fields(by: int, options: AddOptions) -> Fields:
    fields: Fields = {"op": "add"}
    for name, number in {"by": by, "min": options.get("min"), "max": options.get("max")}.items():
        if number is None:
            continue
        if not -(2**63) <= number < 2**63:
            raise ValueError(f"{name} must be a 64-bit integer")
        fields[name] = int(number)

    ttl_s = ttl_seconds(options.get("ttl"))
    return fields | ({"ttl": ttl_s} if ttl_s else {})


def add_alone(cluster: Cluster, item: Fields, deadline: Deadline) -> Steps[int]:
    """Without an idempotency key, an add costs only one write, but can't be resent."""
    request = Request("POST", "/transaction", Effect.WRITE, body=dump_json({"items": [item]}), feature="adds")
    # An add may wait for a lock, so only pings reveal a frozen node.
    request.queueing = Queueing([], has_ticket=False)
    with needing_type("consistent=true"):
        body = yield from cluster.call_json(request, deadline)
    return _sum_of(body)


def add_once(cluster: Cluster, item: Fields, idempotency_key: str, deadline: Deadline) -> Steps[int | None]:
    """Commits the add as a transaction. Its record does not keep the sum, so a repeat returns `None`."""
    body = yield from send_commit(cluster, [item], idempotency_key, timeout_s=deadline.remaining_s())
    return None if body["repeated"] else _sum_of(body)


def _sum_of(body: Any) -> int:
    match body:
        case {"results": [{"sum": str(digits)}]}:
            return int(digits)
    raise invalid_response(Effect.WRITE)
