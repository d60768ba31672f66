"""Failover, deadlines and retries, by the rules of docs/using/errors.md.

A request is repeated only if that can't apply it twice. Once an attempt's outcome is unknown, so is that
of the call, unless a later attempt succeeds.
"""

import enum
import itertools
import json
import random
import ssl
import time
import urllib.parse
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import httpx

from ._errors import (
    FailedCondition,
    RondelError,
    TransactionCancelledError,
    explain,
    final_error,
    request_error,
)
from ._settings import Settings
from ._steps import Reply, Send, Sleep, Steps
from ._wire import unpack

JSON_HEADERS = {"Content-Type": "application/json"}

#: How long a failed node gets no requests while another one is usable.
AVOID_S = 10.0
#: Attempts after each node has had one. With backoff they span about three seconds.
EXTRA_ATTEMPTS = 8
BACKOFF_FIRST_S = 0.04
BACKOFF_MAX_S = 1.0
#: A first attempt gets this share of the deadline, so a frozen node leaves time for the others.
FIRST_ATTEMPT_SHARE = 1 / 6

_ERRORS_BEFORE_SENDING = (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout, httpx.ProxyError)


class Effect(enum.Enum):
    """What repeating a request does."""

    READ = enum.auto()
    #: A write that takes effect once, however often it is sent.
    IDEMPOTENT_WRITE = enum.auto()
    #: A write that could take effect again.
    WRITE = enum.auto()


@dataclass(slots=True)
class Request:
    """A request for any node."""

    method: str
    path: str
    effect: Effect
    params: Mapping[str, Any] = field(default_factory=dict)
    body: bytes = b""
    headers: dict[str, Any] = field(default_factory=JSON_HEADERS.copy)
    #: Whether one attempt may take the whole deadline. The node must then answer a ping first.
    is_long: bool = False


class Deadline:
    """The time that is left for a call, and for its first attempt."""

    def __init__(self, seconds: float, attempt_s: float | None = None) -> None:
        self._ends_at = time.monotonic() + seconds
        self.attempt_s = attempt_s or seconds * FIRST_ATTEMPT_SHARE

    def remaining_s(self) -> float:
        return self._ends_at - time.monotonic()

    def allows_attempt(self, after_s: float = 0) -> bool:
        # A write that has no time for its response would only end with an unknown outcome.
        return self.remaining_s() - after_s > self.attempt_s / 4


class Cluster:
    """The nodes of a client, and which of them have failed recently."""

    def __init__(self, settings: Settings) -> None:
        self.nodes = settings.urls
        self.timeout_s = settings.timeout_s
        #: Bucket types that are known to be consistent. That property never changes.
        self.consistent_types: set[bytes] = set()
        self._turns = itertools.count(random.randrange(len(self.nodes)))
        self._avoided_until = dict.fromkeys(self.nodes, 0.0)

    def deadline(self) -> Deadline:
        return Deadline(self.timeout_s)

    def pick(self, previous: str | None) -> str:
        """Returns usable nodes in turn, or else the one that failed longest ago. Prefers not `previous`."""
        now = time.monotonic()
        others = [node for node in self.nodes if node != previous] or self.nodes
        usable = [node for node in others if self._avoided_until[node] <= now]
        if usable:
            return usable[next(self._turns) % len(usable)]
        return min(self.nodes, key=self._avoided_until.__getitem__)

    def avoid(self, node: str) -> None:
        self._avoided_until[node] = time.monotonic() + AVOID_S

    def restore(self, node: str) -> None:
        self._avoided_until[node] = 0.0

    def call(self, request: Request, deadline: Deadline | None = None) -> Steps[Reply]:
        """Sends a request until it succeeds, or until repeating it is useless or unsafe."""
        attempts = Attempts(self, deadline or self.deadline())
        may_have_written = False
        while True:
            try:
                return (yield from attempts.send(request))
            except RondelError as error:
                failure = error

            may_have_written |= failure.outcome_unknown and request.effect is not Effect.READ
            is_unsafe = may_have_written and request.effect is Effect.WRITE
            if is_unsafe or not failure.retryable or not (yield from attempts.back_off()):
                raise final_error(failure, may_have_written=may_have_written) from failure.__cause__

    def call_json(self, request: Request, deadline: Deadline | None = None) -> Steps[Any]:
        """As `call`, but returns the parsed body."""
        reply = yield from self.call(request, deadline)
        return parse_json(reply, request.effect)


class Attempts:
    """The attempts of one request."""

    def __init__(self, cluster: Cluster, deadline: Deadline) -> None:
        self._cluster = cluster
        self._deadline = deadline
        self._attempt_s = deadline.attempt_s
        self._failures = 0
        self._node: str | None = None

    def send(self, request: Request) -> Steps[Reply]:
        """Sends the request once, to the next node. Raises the error of this attempt alone."""
        self._node = self._cluster.pick(self._node)
        if not request.is_long:
            return (yield from self._send_to(self._node, request, self._attempt_s))

        ping_s = min(self._attempt_s, self._cluster.timeout_s * FIRST_ATTEMPT_SHARE)
        yield from self._send_to(self._node, Request("GET", "/ping", Effect.READ), ping_s)
        return (yield from self._send_to(self._node, request, self._deadline.remaining_s()))

    def back_off(self, *, until_deadline: bool = False) -> Steps[bool]:
        """Waits before the next attempt. Returns false if attempts or time have run out."""
        self._failures += 1
        pauses = self._failures - len(self._cluster.nodes)
        pause_s = backoff_s(pauses) if pauses >= 0 else 0
        if (pauses >= EXTRA_ATTEMPTS and not until_deadline) or not self._deadline.allows_attempt(pause_s):
            return False

        yield Sleep(pause_s)
        return True

    def _send_to(self, node: str, request: Request, limit_s: float) -> Steps[Reply]:
        timeout_s = min(limit_s, self._deadline.remaining_s())
        if timeout_s <= 0:
            raise request_error("the deadline has passed", "timeout", retryable=True, outcome_unknown=False)

        # The node gives up first, so that its reason arrives in time.
        target = f"{request.path}?dots=escaped&timeout={max(1, int(timeout_s * 900))}"
        if request.params:
            target += "&" + urllib.parse.urlencode(request.params)

        try:
            reply: Reply = yield Send(node, request.method, target, request.headers, request.body, timeout_s)
        except httpx.RequestError as cause:
            self._cluster.avoid(node)
            # The request itself may be slow, so the next node gets longer.
            if isinstance(cause, httpx.ReadTimeout | httpx.WriteTimeout):
                self._attempt_s *= 2
            raise _transport_error(node, cause) from cause

        if reply.status < 300:
            self._cluster.restore(node)
            return reply

        error = _response_error(node, reply)
        if error.code in ("unavailable", "disk_full"):
            self._cluster.avoid(node)
        raise error


def backoff_s(pauses: int) -> float:
    """Returns an exponential backoff with jitter, after this many earlier pauses."""
    ceiling_s = min(BACKOFF_MAX_S, BACKOFF_FIRST_S * 2.0 ** min(pauses, 16))
    return random.uniform(ceiling_s / 2, ceiling_s)


def parse_json(reply: Reply, effect: Effect) -> Any:
    try:
        return json.loads(reply.body)
    except ValueError:
        raise invalid_response(effect) from None


def invalid_response(effect: Effect) -> RondelError:
    message = "the response is not Rondel's: check that the URL names a node's HTTP listener"
    is_write = effect is not Effect.READ
    return request_error(message, "invalid_response", retryable=False, outcome_unknown=is_write)


def _transport_error(node: str, cause: httpx.RequestError) -> RondelError:
    origin: BaseException | None = cause
    while origin is not None:
        if isinstance(origin, ssl.SSLCertVerificationError):
            message = (
                f"{node}: {origin.verify_message}; `ca` or RONDEL_CA must name a file with the output of"
                " `rondel security ca`"
            )
            return request_error(message, "tls", retryable=False, outcome_unknown=False)
        origin = origin.__cause__ or origin.__context__

    code = "timeout" if isinstance(cause, httpx.TimeoutException) else "connection"
    may_have_arrived = not isinstance(cause, _ERRORS_BEFORE_SENDING)
    message = f"{node}: {str(cause) or type(cause).__name__}"
    return request_error(message, code, retryable=True, outcome_unknown=may_have_arrived)


def _cancellation(body: dict[str, Any]) -> TransactionCancelledError:
    error = TransactionCancelledError(body["error"])
    error.failed = [
        FailedCondition(
            item["index"], unpack(item["type"]), unpack(item["bucket"]), unpack(item["key"]), item["reason"]
        )
        for item in body["failed"]
    ]
    return error


def _response_error(node: str, reply: Reply) -> RondelError:
    try:
        body = json.loads(reply.body)
        if reply.status == 412 and "failed" in body:
            return _cancellation(body)
        text = body["message"] if "message" in body else body["error"]["msg"]
    except (ValueError, KeyError, TypeError):
        text = reply.body[:2000].decode(errors="replace").strip()

    code = reply.headers.get("x-rondel-error")
    if code:
        text = explain(code, text or code)
        if cause := reply.headers.get("x-rondel-cause"):
            text = f"{text} ({cause})"
        retryable = reply.headers.get("x-rondel-retryable") == "true"
        outcome_unknown = reply.headers.get("x-rondel-outcome-unknown") != "false"
    else:
        # A proxy's response has no code, and its 5xx may follow a request that reached the node.
        code = f"http_{reply.status}"
        retryable = reply.status in (429, 502, 503, 504)
        outcome_unknown = reply.status >= 500
        if reply.status == 404:
            text = (
                "this is not the address of the HTTP API (status 404): use a node's `http` listener, by"
                " default on port 8098, not its admin listener or console"
            )

    return request_error(
        f"{node}: {text or code}", code, retryable=retryable, outcome_unknown=outcome_unknown
    )
