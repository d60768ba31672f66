"""The seam between the client's logic and its I/O (sans-I/O).

Every operation is a generator that yields requests and pauses. The drivers in `_drivers` perform them,
blocking or with asyncio, so both clients share all logic.
"""

import enum
import time
from collections.abc import Callable, Generator, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, TypeAlias, TypeVar

from ._http import Node, TransportError
from ._wire import Key

T = TypeVar("T")


@dataclass(slots=True)
class Queueing:
    """Describes a commit or turn, which a node may keep waiting for other transactions."""

    #: The type, bucket and key of each write or turn.
    keys: Sequence[tuple[bytes, ...]]
    #: Others wait for a request with a ticket, so it must never wait for their connections.
    has_ticket: bool


class Watch(enum.Enum):
    """How the client tells a stalled node from a slow request."""

    #: The request is meant to wait.
    NONE = enum.auto()
    #: Another node gets the same read. If that one answers first, the read goes there.
    RIVAL = enum.auto()
    #: The node gets a probe. If it fails, the request goes to another node.
    PROBE = enum.auto()
    #: As `PROBE`, but only after some seconds, since the request can't be repeated.
    PATIENT = enum.auto()


@dataclass(slots=True, eq=False)
class Send:
    """An attempt at a request. The driver resumes with a `Reply`, or throws a `TransportError`."""

    node: Node
    method: str
    #: Path and query, percent-encoded.
    target: str
    headers: dict[str, Any]
    body: bytes
    #: The longest wait for a slot of the pool. The limits for connecting and for checks follow from it.
    attempt_s: float
    #: The longest wait for the response.
    response_s: float
    #: The call's deadline, which ends every wait.
    ends_at: float
    may_merge: bool
    written_key: bytes | None
    queueing: Queueing | None
    watch: Watch
    began_at: float
    #: Whether the request has been sent, and has no response yet.
    is_waiting: bool = False

    def wait_s(self) -> float:
        if self.queueing:
            # Another attempt would start at the back. Some time must remain for the response.
            return max(0, self.ends_at - time.monotonic()) * 0.9
        return max(0, min(self.attempt_s, self.ends_at - time.monotonic()))

    def start(self) -> tuple[bytes, float]:
        """Returns the bytes to send now, and when to stop waiting for the response."""
        now = time.monotonic()
        timeout_s = min(self.response_s, self.ends_at - now)
        if timeout_s <= 0:
            raise TransportError("waiting", "the deadline has passed", may_have_arrived=False)

        self.is_waiting = True
        return self.encode(self.node, timeout_s), now + timeout_s

    def encode(self, node: Node, timeout_s: float) -> bytes:
        # The node gives up first, so that its reason arrives in time.
        target = f"{self.target}&timeout={int(timeout_s * 900) or 1}"
        return node.encode(self.method, target, self.headers, self.body)


class Access(enum.Enum):
    """What a call does to a key. Calls of one kind commute and run together, except for the last two."""

    READ = enum.auto()
    ADD = enum.auto()
    #: An add with bounds and a positive amount.
    RAISE = enum.auto()
    SUBTRACT = enum.auto()
    #: A write that leaves nothing of the earlier ones.
    OVERWRITE = enum.auto()
    WRITE = enum.auto()


@dataclass(frozen=True, slots=True)
class Touch:
    """The access of a touch, which commutes with those of the same TTL."""

    ttl_s: int


@dataclass(slots=True)
class Order:
    """Waits for an event loop's earlier calls on these keys. The call then holds them until it ends.

    The driver resumes with true if a later `OVERWRITE` has made this one needless.
    """

    path: str
    keys: Iterable[Key]
    access: Access | Touch
    ends_at: float


@dataclass(slots=True)
class Sleep:
    """A pause."""

    seconds: float


#: An operation with the result `T`.
Steps: TypeAlias = Generator[Send | Sleep | Order, Any, T]

#: Fetches the page after a continuation, or the first for `None`. Returns items and a continuation.
Pager: TypeAlias = Callable[[str | None], Steps[tuple[list[T], str | None]]]
