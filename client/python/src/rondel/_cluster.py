"""Failover, deadlines and retries, by the rules of docs/reference/limits.md.

A request is repeated only if that can't apply it twice. Once an attempt's outcome is unknown, so is that
of the call, unless a later attempt succeeds. The attempts of a put, delete or touch are numbered, so that a
node can refuse one that arrives after its successor.
"""

import contextlib
import contextvars
import enum
import json
import math
import random
import re
import time
import urllib.parse
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from ._errors import (
    FailedCondition,
    RondelError,
    TransactionCancelledError,
    explain,
    final_error,
    request_error,
)
from ._http import JSON_HEADERS, TARGET_BYTES_MAX, Node, Reply, TransportError
from ._nodes import Nodes
from ._settings import TIMEOUT_MAX_S, Settings
from ._steps import Queueing, Send, Sleep, Steps, Watch
from ._wire import escaped_path, load_json, unpack

#: Attempts after each node has had one. With backoff they span about three seconds.
EXTRA_ATTEMPTS = 8
BACKOFF_FIRST_S = 0.04
BACKOFF_MAX_S = 1.0
#: A first attempt waits for a slot, or without a check of its node, for at most this share of the deadline.
FIRST_ATTEMPT_SHARE = 1 / 6
#: A node that passes its checks has that share to respond, but at least this long. No healthy one needs more.
RESPONSE_MIN_S = 5.0
#: A longer body may take the whole deadline on a slow link.
QUICK_BODY_BYTES_MAX = 1 << 20
#: A commit that times out loses its place in its keys' queues, so it leaves only the time for one resend.
QUEUEING_SHARE = 0.95

_TIMEOUT_S: contextvars.ContextVar[float | None] = contextvars.ContextVar("rondel_timeout", default=None)
_UNKNOWN_ADD = re.compile(r"`op`: expected|`(by|min|max)`: unknown field")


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
    #: By default, the content type of JSON.
    headers: dict[str, Any] | None = None
    #: Whether one attempt may take the whole deadline. The node must then answer a ping first.
    is_long: bool = False
    #: Whether the node waits for something to report.
    is_poll: bool = False
    #: What the route offers, if older nodes lack it.
    feature: str | None = None
    #: Whether this is a batch of one small item, which may share a request with others.
    may_merge: bool = False
    written_key: bytes | None = None
    queueing: Queueing | None = None
    #: Whether each attempt carries its number. The headers or the items must have a request id.
    is_numbered: bool = False


class Deadline:
    """The time that is left for a call, and for its first attempt."""

    def __init__(self, seconds: float, attempt_s: float | None = None) -> None:
        self.ends_at = time.monotonic() + seconds
        self.attempt_s = attempt_s or seconds * FIRST_ATTEMPT_SHARE
        self.response_s = attempt_s or max(self.attempt_s, RESPONSE_MIN_S)

    def last_start_at(self) -> float:
        # A write that has no time for its response would only end with an unknown outcome.
        return self.ends_at - self.attempt_s / 4

    def remaining_s(self) -> float:
        return self.ends_at - time.monotonic()

    def allows_attempt(self, after_s: float = 0) -> bool:
        return time.monotonic() + after_s < self.last_start_at()


@contextlib.contextmanager
def timeout(seconds: float) -> Iterator[None]:
    """Gives each call in the block this deadline, in place of its client's. New tasks inherit it."""
    if not 0 < seconds < math.inf:
        raise ValueError("timeout must be a positive number of seconds")

    token = _TIMEOUT_S.set(min(seconds, TIMEOUT_MAX_S))
    try:
        yield
    finally:
        _TIMEOUT_S.reset(token)


class Cluster:
    """Sends requests to the nodes of a client."""

    def __init__(self, settings: Settings) -> None:
        self.nodes = Nodes(settings)
        #: Bucket types that are known to be consistent. That property never changes.
        self.consistent_types: set[bytes] = set()
        #: Bucket types that are known not to be consistent.
        self.ordinary_types = {b"default"}

    @property
    def timeout_s(self) -> float:
        return _TIMEOUT_S.get() or self.nodes.settings.timeout_s

    def deadline(self) -> Deadline:
        return Deadline(_TIMEOUT_S.get() or self.nodes.settings.timeout_s)

    def call(self, request: Request, deadline: Deadline | None = None) -> Steps[Reply]:
        """Sends a request until it succeeds, or until repeating it is useless or unsafe."""
        attempts = Attempts(self, deadline or self.deadline())
        may_have_written = False
        while True:
            try:
                return (yield from attempts.send(request))
            except TransactionCancelledError:
                raise
            except RondelError as error:
                failure = error

            # The key has no value, and this attempt has fenced off the earlier ones.
            if request.is_numbered and failure.code == "not_found":
                raise failure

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
        self._response_s = deadline.response_s
        self._failures = 0
        #: The attempts that may have reached a node.
        self._sent = 0
        self._node: Node | None = None

    def send(self, request: Request) -> Steps[Reply]:
        """Sends the request once, to the next node. Raises the error of this attempt alone."""
        node = self._node = self._cluster.nodes.pick(self._node)
        if request.is_long:
            return self._send_after_ping(node, request)

        # Nothing is gained by giving up early on a request that can't be repeated.
        is_unlimited = request.effect is Effect.WRITE or request.queueing
        limit_s = math.inf if is_unlimited or len(request.body) > QUICK_BODY_BYTES_MAX else self._response_s
        if request.feature:
            return self._send_to_upgraded(node, request, limit_s)
        return self._send_to(node, request, limit_s, may_merge=request.may_merge and not self._failures)

    def record_refusal(self, code: str) -> None:
        """Counts the error of a request or of an item against the latest node, if that may be to blame."""
        if self._node:
            self._node.health.record_refusal(time.monotonic(), code)

    def back_off(self, *, until_deadline: bool = False) -> Steps[bool]:
        """Waits before the next attempt. Returns false if attempts or time have run out."""
        self._failures += 1
        pauses = self._failures - len(self._cluster.nodes.all)
        pause_s = backoff_s(pauses) if pauses >= 0 else 0
        if (pauses >= EXTRA_ATTEMPTS and not until_deadline) or not self._deadline.allows_attempt(pause_s):
            return False

        yield Sleep(pause_s)
        return True

    def _send_after_ping(self, node: Node, request: Request) -> Steps[Reply]:
        ping_s = min(self._response_s, self._cluster.deadline().response_s)
        yield from self._send_to(node, Request("GET", "/ping", Effect.READ), ping_s)
        return (yield from self._send_to(node, request, math.inf))

    def _send_to_upgraded(self, first: Node, request: Request, limit_s: float) -> Steps[Reply]:
        for node in dict.fromkeys([first, *self._cluster.nodes.usable()]):
            self._node = node
            try:
                return (yield from self._send_to(node, request, limit_s))
            except RondelError as error:
                if error.code != "not_found" and not _UNKNOWN_ADD.search(str(error)):
                    raise

        message = f"no available node has {request.feature}: upgrade the nodes"
        raise request_error(message, "unsupported", retryable=False, outcome_unknown=False)

    def _send_to(
        self, node: Node, request: Request, limit_s: float, *, may_merge: bool = False, is_plain: bool = False
    ) -> Steps[Reply]:
        began_at = time.monotonic()
        ends_at = self._deadline.ends_at
        left_s = ends_at - began_at
        if left_s <= 0:
            raise request_error("the deadline has passed", "timeout", retryable=True, outcome_unknown=False)

        if request.queueing:
            ends_at -= left_s * (1 - QUEUEING_SHARE)

        escaped = None if is_plain else escaped_path(request.path)
        target = f"{escaped or request.path}?dots=escaped"
        if request.params:
            target += "&" + urllib.parse.urlencode(request.params)
        if len(target) > TARGET_BYTES_MAX:
            raise ValueError("a key or name does not fit into a URL")

        # A batch ends with the first deadline of a member, which must leave the others time for a retry.
        may_merge = may_merge and left_s > 4 * self._attempt_s and self._cluster.nodes.settings.merge
        headers = request.headers or JSON_HEADERS
        self._sent += 1
        if request.is_numbered:
            headers = headers | {"X-Rondel-Attempt": str(self._sent)}

        try:
            reply: Reply = yield Send(
                node,
                request.method,
                target,
                headers,
                request.body,
                self._attempt_s,
                limit_s,
                ends_at,
                may_merge,
                request.written_key,
                request.queueing,
                _watch(request),
                began_at,
            )
        except TransportError as cause:
            raise self._record_failure(node, cause, began_at) from cause.__cause__

        if reply.status < 300:
            return reply

        if escaped and reply.status == 404 and not reply.header("x-rondel-escaped"):
            # An earlier release lacks escaped paths, and has done nothing.
            self._sent -= 1
            return (yield from self._send_to(node, request, limit_s, is_plain=True))

        error = _response_error(node.url, reply, has_login=self._cluster.nodes.settings.has_login)
        # A proxy's 5xx tells that it has no answer from its node.
        self.record_refusal("unavailable" if error.code.startswith("http_5") else error.code)
        raise error

    def _record_failure(self, node: Node, cause: TransportError, began_at: float) -> RondelError:
        # Only a retry makes a node store a fence, and an unsent attempt needs none.
        if not cause.may_have_arrived:
            self._sent -= 1

        code = "timeout" if cause.kind == "waiting" else cause.kind
        if cause.kind == "timeout" and node.health.answered_at > began_at:
            self.record_refusal("timeout")
        elif cause.kind != "waiting":
            node.health.record_failure(time.monotonic(), str(cause))
        elif not cause.may_have_arrived:
            # Only the deadline limits a wait within the client.
            self._failures -= 1

        # The request itself may be slow, so the next node gets longer.
        if cause.kind == "timeout" and cause.may_have_arrived:
            self._response_s *= 2

        # No wait mends these, but another node may be set up correctly.
        is_final = code in ("tls", "invalid_response") and not self._cluster.nodes.usable()
        message = f"{node.url}: {cause}"
        return request_error(message, code, retryable=not is_final, outcome_unknown=cause.may_have_arrived)


def _watch(request: Request) -> Watch:
    if request.is_poll:
        return Watch.NONE
    if request.effect is Effect.READ and not request.is_long and not request.queueing:
        return Watch.RIVAL
    return Watch.PATIENT if request.effect is Effect.WRITE else Watch.PROBE


def backoff_s(pauses: int) -> float:
    """Returns an exponential backoff with jitter, after this many earlier pauses."""
    ceiling_s = min(BACKOFF_MAX_S, BACKOFF_FIRST_S * 2.0 ** min(pauses, 16))
    return random.uniform(ceiling_s / 2, ceiling_s)


def parse_json(reply: Reply, effect: Effect) -> Any:
    try:
        return load_json(reply.body.decode())
    except ValueError:
        raise invalid_response(effect) from None


def invalid_response(effect: Effect) -> RondelError:
    message = "the response is not Rondel's: check that the URL names a node's HTTP listener"
    is_write = effect is not Effect.READ
    return request_error(message, "invalid_response", retryable=False, outcome_unknown=is_write)


def _cancellation(body: dict[str, Any]) -> TransactionCancelledError:
    error = TransactionCancelledError(body["error"])
    error.failed = [
        FailedCondition(
            item["index"], unpack(item["type"]), unpack(item["bucket"]), unpack(item["key"]), item["reason"]
        )
        for item in body["failed"]
    ]
    return error


def _response_error(node: str, reply: Reply, *, has_login: bool) -> RondelError:
    try:
        body = json.loads(reply.body)
        if reply.status == 412 and "failed" in body:
            return _cancellation(body)
        text = body["message"] if "message" in body else body["error"]["msg"]
    except (ValueError, KeyError, TypeError):
        text = reply.body[:2000].decode(errors="replace").strip()

    code = reply.header("x-rondel-error")
    if code:
        text = explain(code, text or code, has_login=has_login)
        if cause := reply.header("x-rondel-cause"):
            text = f"{text} ({cause})"
        retryable = reply.header("x-rondel-retryable") == "true"
        outcome_unknown = reply.header("x-rondel-outcome-unknown") != "false"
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
