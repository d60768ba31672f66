"""A lease on a consistent key, with the record and timing of `rondel lock` (cli/src/commands/lock/lease.rs).

The cluster counts the TTL from when it stores a write, and the holder from when it sent that write, so the
holder's lease ends first. The record names its owner, so a read resolves a write whose outcome is unknown.
"""

import contextlib
import json
import math
import os
import random
import shlex
import socket
import time
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from typing import TypedDict

from ._cluster import Cluster, Deadline
from ._errors import ConflictError, LockHeldError, LockLostError, NotConsistentError, RondelError
from ._objects import BucketOperations, context_of
from ._steps import Sleep, Steps
from ._values import Context, encode, ttl_seconds
from ._wire import Key, unpack_bytes

#: The shares of the TTL after which the holder renews, and after which it gives the lease up for lost.
RENEW_SHARE = 1 / 3
LOSS_SHARE = 3 / 4
TTL_MAX_S = 24 * 60 * 60
RETRY_PAUSE_S = 0.05
#: The pause between two reads of a waiter. It is random, so that waiters take turns.
POLL_S = (0.05, 0.25)


class LockOptions(TypedDict, total=False):
    """The keyword arguments of `lock`."""

    #: How long the lock outlives a holder that has died: 10 seconds by default.
    ttl: float | timedelta
    #: Seconds to wait for the lock: 0 for one try, and forever by default.
    timeout: float | None
    #: Called from the renewing thread or task when the lease is lost.
    on_lost: Callable[[LockLostError], object] | None
    #: The bucket and its consistent type: both `locks` by default.
    bucket: Key
    type: str


@dataclass(frozen=True)
class Grant:
    """A stored version of the lock that names this owner."""

    #: The fencing token of the write that acquired the lock. Renewals keep it.
    token: int
    context: Context
    sent_at: float


class Lease:
    """The logic of `Lock` and `AsyncLock`."""

    def __init__(self, cluster: Cluster, name: Key, options: LockOptions) -> None:
        ttl_s = ttl_seconds(options.get("ttl", 10))
        if ttl_s is None or ttl_s > TTL_MAX_S:
            raise ValueError("a lock's ttl is at most 24 hours; it is renewed for as long as it is held")

        if math.isnan(options.get("timeout") or 0):
            raise ValueError("timeout must be a number of seconds")

        self.name = name
        self.on_lost = options.get("on_lost")
        self._cluster = cluster
        self._ttl_s = ttl_s
        self._wait_s = options.get("timeout")
        self._type = options.get("type", "locks")
        self._bucket = BucketOperations(cluster, self._type, options.get("bucket", "locks"), None, {})
        self._attempt_s = min(max(ttl_s / 6, 0.5), 10)

        self._owner = ""
        self._origin = _now()
        self._may_have_written = False
        self._grant: Grant | None = None
        self._loss: LockLostError | None = None

    @property
    def token(self) -> int:
        if self._grant is None:
            raise RuntimeError("the lock is not acquired")
        return self._grant.token

    def loss(self) -> LockLostError | None:
        """Returns why an acquired lease is lost. It reads the clock, since renewals may be stalled too."""
        grant = self._grant
        if grant and not self._loss and _now() >= self._lost_at(grant):
            self._loss = LockLostError(f"the lock {self.name!r} was not renewed in time")
        return self._loss

    def is_acquired(self) -> bool:
        return self._grant is not None

    def acquire(self) -> Steps[None]:
        """Waits for the lock, also through outages. At least half of the TTL is left on return."""
        self._owner = uuid.uuid4().hex
        self._loss = None
        gives_up_at = _now() + (math.inf if self._wait_s is None else self._wait_s)

        while True:
            obstacle: RondelError
            try:
                # The last try may outlast the timeout, so that a timeout of 0 gets one.
                limit_s = max(gives_up_at - _now(), 3 * self._attempt_s)
                self._grant = yield from self._try_acquire(self._deadline(limit_s))
                return
            except ConflictError:
                obstacle = LockHeldError(f"the lock {self.name!r} was just taken by another process")
            except RondelError as error:
                if error.code == "unknown_bucket_type":
                    command = (
                        f"rondel bucket-type create {shlex.quote(self._type)} consistent=true --activate"
                    )
                    error.args = (f"locks need the bucket type {self._type!r}: run `{command}`",)
                if not error.retryable and not error.outcome_unknown:
                    raise
                obstacle = error

            if _now() >= gives_up_at:
                raise obstacle
            yield Sleep(random.uniform(*POLL_S))

    def keep(self) -> Steps[LockLostError]:
        """Renews the lease until it is lost, and returns why."""
        while (grant := self._grant) and not self.loss():
            yield Sleep(max(0, grant.sent_at + self._ttl_s * RENEW_SHARE - _now()))
            try:
                renewed = yield from self._renew(grant)
            except LockLostError as error:
                self._loss = error
            else:
                # A holder that was told of a loss must not get the lease back.
                if not self.loss():
                    self._grant = renewed
        return self._loss or LockLostError(f"the lock {self.name!r} was released")

    def release(self) -> Steps[None]:
        """Deletes the lock if this owner has it. If that fails, the lock expires instead."""
        self._grant = None
        if not self._may_have_written:
            return

        self._may_have_written = False
        deadline = self._deadline(self._ttl_s)
        with contextlib.suppress(RondelError):
            while isinstance(found := (yield from self._read(deadline)), Grant):
                # A conflict means that an abandoned renewal has arrived since the read.
                with contextlib.suppress(ConflictError):
                    yield from self._bucket.remove(self.name, found.context, deadline)
                    return

    def _try_acquire(self, deadline: Deadline) -> Steps[Grant]:
        found = yield from self._read(deadline)
        if isinstance(found, str):
            raise LockHeldError(f"the lock {self.name!r} is held by {found}")

        while found is None or _now() >= found.sent_at + self._ttl_s / 2:
            found = yield from self._write(found, deadline)
        return found

    def _renew(self, grant: Grant) -> Steps[Grant]:
        reason = "this process was suspended or busy for too long"
        while (left_s := self._lost_at(grant) - _now()) > 0:
            deadline = Deadline(left_s, self._attempt_s)
            try:
                return (yield from self._write(grant, deadline))
            except RondelError as error:
                reason = str(error)

            try:
                found = yield from self._read(deadline)
            except RondelError:
                found = grant

            if not isinstance(found, Grant) or found.token != grant.token:
                raise LockLostError(f"the lock {self.name!r} was deleted or replaced by another client")
            if found.context.token != grant.context.token:
                return found
            yield Sleep(RETRY_PAUSE_S)

        raise LockLostError(f"cannot renew the lock {self.name!r} before it expires: {reason}")

    def _read(self, deadline: Deadline) -> Steps[Grant | str | None]:
        """Returns this owner's grant, a description of another holder, or `None` if the lock is free."""
        result = yield from self._bucket.read(self.name, deadline)
        context = context_of(result)
        if result["status"] == 404 or context is None:
            return None
        if context.token is None:
            raise self._not_consistent()

        try:
            record = json.loads(unpack_bytes(result["values"][0]["value"]))
            if record["owner"] != self._owner:
                return f"process {record['pid']} on {record['host']!r}"
            return Grant(record.get("token", context.token), context, self._origin + record["sent_ms"] / 1000)
        except (ValueError, KeyError, TypeError):
            return "a value that is no lock"

    def _write(self, held: Grant | None, deadline: Deadline) -> Steps[Grant]:
        """Creates the lock, or replaces the version of `held`."""
        record = {
            "owner": self._owner,
            "host": socket.gethostname(),
            "pid": os.getpid(),
            "sent_ms": int((_now() - self._origin) * 1000),
        }
        if held:
            record["token"] = held.token

        self._may_have_written = True
        expected = held.context if held else None
        result = yield from self._bucket.write(self.name, encode(record, {}), expected, self._ttl_s, deadline)
        if "token" not in result:
            raise self._not_consistent()

        # A batch put returns no context, and the next renewal needs one.
        found = yield from self._read(deadline)
        if not isinstance(found, Grant):
            raise ConflictError(f"the lock {self.name!r} has expired or was replaced")
        return found

    def _deadline(self, limit_s: float) -> Deadline:
        seconds = min(limit_s, self._cluster.timeout_s)
        return Deadline(seconds, min(self._attempt_s, seconds / 3))

    def _lost_at(self, grant: Grant) -> float:
        return grant.sent_at + self._ttl_s * LOSS_SHARE

    def _not_consistent(self) -> NotConsistentError:
        return NotConsistentError(
            f"locks need a bucket type with consistent=true, and {self._type!r} is not one"
        )


class LockState:
    """What the holder of a lock can ask without a request."""

    _lease: Lease

    @property
    def token(self) -> int:
        """The fencing token, which is higher for each new holder."""
        return self._lease.token

    @property
    def held(self) -> bool:
        """Whether the lock is acquired and its lease is still valid."""
        return self._lease.is_acquired() and self._lease.loss() is None

    def check(self) -> None:
        """Raises `LockLostError` unless the lock is held."""
        if not self.held:
            raise self._lease.loss() or LockLostError(f"the lock {self._lease.name!r} is not acquired")


def _now() -> float:
    """Reads a clock that, unlike Linux's monotonic one, runs on while the machine is suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME) if hasattr(time, "CLOCK_BOOTTIME") else time.monotonic()
