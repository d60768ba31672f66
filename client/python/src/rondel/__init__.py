"""Client for the Rondel key-value store.

`connect` returns a blocking client, and `connect_async` one for asyncio with the same methods.
"""

from ._async import (
    AsyncBucket,
    AsyncClient,
    AsyncCounter,
    AsyncFeed,
    AsyncFeedReader,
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
    FeedExpiredError,
    LockHeldError,
    LockLostError,
    NotConsistentError,
    OutcomeUnknownError,
    RondelError,
    SiblingsError,
    UnavailableError,
)
from ._feeds import Change, FeedStatus, Page
from ._objects import Quorums, Resolver
from ._search import Hit, SearchResult, quote
from ._sync import (
    Bucket,
    Client,
    Counter,
    Feed,
    FeedReader,
    GrowOnlySet,
    HyperLogLog,
    Lock,
    Map,
    SearchIndex,
    Set,
    connect,
)
from ._values import Context, Entry
from ._wire import Key

__all__ = [
    "AsyncBucket",
    "AsyncClient",
    "AsyncCounter",
    "AsyncFeed",
    "AsyncFeedReader",
    "AsyncGrowOnlySet",
    "AsyncHyperLogLog",
    "AsyncLock",
    "AsyncMap",
    "AsyncSearchIndex",
    "AsyncSet",
    "BatchError",
    "Bucket",
    "Change",
    "Client",
    "ConfigurationError",
    "ConflictError",
    "Context",
    "Counter",
    "DecodeError",
    "Entry",
    "Feed",
    "FeedExpiredError",
    "FeedReader",
    "FeedStatus",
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
    "Page",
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
