"""The seam between the client's logic and its I/O (sans-I/O).

Every operation is a generator that yields requests and pauses. The drivers in `_drivers` perform them,
blocking or with asyncio, so both clients share all logic.
"""

import time
from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass
from typing import Any, TypeAlias, TypeVar

from ._http import Node, TransportError

T = TypeVar("T")


@dataclass(slots=True)
class Queueing:
    """Describes a commit or turn, which a node may keep waiting for other transactions."""

    #: The type, bucket and key of each write or turn.
    keys: Sequence[tuple[bytes, ...]]
    #: Others wait for a request with a ticket, so it must never wait for their connections.
    has_ticket: bool


@dataclass(slots=True, eq=False)
class Send:
    """An attempt at a request. The driver resumes with a `Reply`, or throws a `TransportError`."""

    node: Node
    method: str
    #: Path and query, percent-encoded.
    target: str
    headers: dict[str, Any]
    body: bytes
    #: The longest wait for a slot of the pool. Connecting may take half as long.
    attempt_s: float
    #: The longest wait for the response.
    response_s: float
    #: The call's deadline, which ends every wait.
    ends_at: float
    may_merge: bool
    written_key: bytes | None
    queueing: Queueing | None = None

    def wait_s(self) -> float:
        if self.queueing:
            # Another attempt would start at the back. Some time must remain for the response.
            return max(0, self.ends_at - time.monotonic()) * 0.9
        return max(0, min(self.attempt_s, self.ends_at - time.monotonic()))

    def connects_by(self) -> float:
        return min(time.monotonic() + self.attempt_s / 2, self.ends_at)

    def start(self) -> tuple[bytes, float]:
        """Returns the bytes to send now, and when to stop waiting for the response."""
        now = time.monotonic()
        timeout_s = min(self.response_s, self.ends_at - now)
        if timeout_s <= 0:
            raise TransportError("waiting", "the deadline has passed", may_have_arrived=False)

        # The node gives up first, so that its reason arrives in time.
        target = f"{self.target}&timeout={int(timeout_s * 900) or 1}"
        return self.node.encode(self.method, target, self.headers, self.body), now + timeout_s


@dataclass(slots=True)
class Admit:
    """Begins a read-modify-write, of which an event loop runs only so many. It may wait for `seconds`."""

    seconds: float


@dataclass(slots=True)
class Sleep:
    """A pause."""

    seconds: float


#: An operation with the result `T`.
Steps: TypeAlias = Generator[Send | Sleep | Admit, Any, T]

#: Fetches the page after a continuation, or the first for `None`. Returns items and a continuation.
Pager: TypeAlias = Callable[[str | None], Steps[tuple[list[T], str | None]]]
