"""The seam between the client's logic and its I/O (sans-I/O).

Every operation is a generator that yields requests and pauses. The drivers in `_drivers` perform them,
blocking or with asyncio, so both clients share all logic.
"""

from collections.abc import Callable, Generator
from dataclasses import dataclass
from typing import Any, TypeAlias, TypeVar

import httpx

T = TypeVar("T")


@dataclass(slots=True)
class Send:
    """An HTTP request. The driver resumes with a `Reply`, or throws an `httpx.RequestError`."""

    node: str
    method: str
    #: Path and query, percent-encoded.
    target: str
    headers: dict[str, Any]
    body: bytes
    timeout_s: float


@dataclass(slots=True)
class Reply:
    """A complete HTTP response."""

    status: int
    headers: httpx.Headers
    body: bytes


@dataclass(slots=True)
class Sleep:
    """A pause."""

    seconds: float


#: An operation with the result `T`.
Steps: TypeAlias = Generator[Send | Sleep, Any, T]

#: Fetches the page after a continuation, or the first for `None`. Returns items and a continuation.
Pager: TypeAlias = Callable[[str | None], Steps[tuple[list[T], str | None]]]
