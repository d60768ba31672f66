"""The operations that concern no single bucket."""

import math
import warnings
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from ._cluster import Cluster, Deadline, Effect, Request
from ._feeds import FeedStatus, decode_status
from ._optimistic import TransactionOperations
from ._steps import Steps
from ._transactions import Add, AnyBucket, Check, Committed, Delete, Put, commit_items
from ._values import Entry
from ._wire import Key, dump_json, segment, unpack

#: How much longer than a job's timeout the client waits for the node's report of it.
JOB_GRACE_S = 5.0


class ClientOperations:
    """The logic of `Client` and `AsyncClient`."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    def ping(self) -> Steps[None]:
        """Returns once a node is ready. Raises `UnavailableError` if none is."""
        yield from self.cluster.call(Request("GET", "/ping", Effect.READ))

    def buckets(self, type: Key = "default") -> Steps[list[Key]]:
        """Returns the names of a type's buckets that have keys."""
        path = f"/types/{segment(type)}/buckets"
        body = yield from self.cluster.call_json(
            Request("GET", path, Effect.READ, {"buckets": "true"}, is_long=True)
        )
        return [unpack(name) for name in body["buckets"]]

    def feeds(self) -> Steps[list[FeedStatus]]:
        """Returns the change feeds that the user may see."""
        body = yield from self.cluster.call_json(Request("GET", "/feeds", Effect.READ))
        return [decode_status(feed) for feed in body["feeds"]]

    def commit(
        self, items: Iterable[Put | Delete | Check | Add], *, idempotency_key: str | None = None
    ) -> Steps[Committed]:
        """Applies all items atomically, or raises `TransactionCancelledError` if a condition is false.

        Calls with the same items and `idempotency_key` take effect at most once in ten minutes.
        """
        return (yield from commit_items(self.cluster, [item._fields for item in items], idempotency_key))

    def read_together(self, keys: Iterable[tuple[AnyBucket, Key]]) -> Steps[list[Entry | None]]:
        """Returns the entry or `None` of each `(bucket, key)`, as they all were at one instant."""
        return (yield from TransactionOperations(self.cluster, {}).get_many(keys))

    def map_reduce(
        self, inputs: Any, phases: Sequence[Mapping[str, Any]], *, timeout: float = 60
    ) -> Steps[list[Any]]:
        """Runs a job in the JSON of docs/using/hooks.md, and returns its whole result, or raises."""
        if not 0 < timeout < math.inf:
            raise ValueError("timeout must be a positive number of seconds")

        job = dump_json({"inputs": inputs, "query": list(phases), "timeout": max(1, int(timeout * 1000))})
        request = Request("POST", "/mapred", Effect.READ, body=job, is_long=True)
        return list((yield from self.cluster.call_json(request, Deadline(timeout + JOB_GRACE_S))))


def warn_about_set() -> None:
    # Python hides a DeprecationWarning outside the main script.
    warnings.warn(
        "client.set() stores nothing: it is the old name of client.crdt_set(). To store a value, use"
        " client.bucket(name).set(key, value)",
        FutureWarning,
        stacklevel=3,
    )
