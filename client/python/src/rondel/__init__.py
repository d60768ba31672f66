"""Client for the Rondel key-value store.

`connect` returns a blocking client, and `connect_async` one for asyncio with the same methods.
"""

from ._async import (
    AsyncBucket,
    AsyncClient,
    AsyncCounter,
    AsyncGrowOnlySet,
    AsyncHyperLogLog,
    AsyncLock,
    AsyncMap,
    AsyncSearchIndex,
    AsyncSet,
    connect_async,
)
from ._crdts import Snapshot
from ._errors import (
    BatchError,
    ConfigurationError,
    ConflictError,
    DecodeError,
    LockHeldError,
    LockLostError,
    NotConsistentError,
    OutcomeUnknownError,
    RondelError,
    SiblingsError,
    UnavailableError,
)
from ._objects import Quorums, Resolver
from ._search import Hit, SearchResult, quote
from ._sync import Bucket, Client, Counter, GrowOnlySet, HyperLogLog, Lock, Map, SearchIndex, Set, connect
from ._values import Context, Entry
from ._wire import Key

__all__ = [
    "AsyncBucket",
    "AsyncClient",
    "AsyncCounter",
    "AsyncGrowOnlySet",
    "AsyncHyperLogLog",
    "AsyncLock",
    "AsyncMap",
    "AsyncSearchIndex",
    "AsyncSet",
    "BatchError",
    "Bucket",
    "Client",
    "ConfigurationError",
    "ConflictError",
    "Context",
    "Counter",
    "DecodeError",
    "Entry",
    "GrowOnlySet",
    "Hit",
    "HyperLogLog",
    "Key",
    "Lock",
    "LockHeldError",
    "LockLostError",
    "Map",
    "NotConsistentError",
    "OutcomeUnknownError",
    "Quorums",
    "Resolver",
    "RondelError",
    "SearchIndex",
    "SearchResult",
    "Set",
    "SiblingsError",
    "Snapshot",
    "UnavailableError",
    "connect",
    "connect_async",
    "quote",
]
