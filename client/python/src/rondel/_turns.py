"""A function's turn at the keys on which it has had conflicts. It is only advice, so it raises no errors."""

import contextlib
from collections.abc import Collection

from ._batches import Fields
from ._cluster import Attempts, Cluster, Deadline, Effect, Request, invalid_response, parse_json
from ._errors import RondelError
from ._steps import Queueing, Steps
from ._transactions import Location
from ._wire import dump_json

#: A node ignores further keys, and shortens longer times.
KEYS_MAX = 8
HOLD_MAX_S = 5.0
WAIT_MAX_S = 60.0
#: A request with less time could make a healthy node seem to have failed.
WAIT_MIN_S = 1.0


class Turn:
    """One place in the order of transactions, for all runs of a function."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._keys: list[Location] = []
        self._ticket: str | None = None
        #: A turn that is not granted yet may have begun at some of its keys.
        self._is_open = False
        #: Whether the cluster or the user can't have turns.
        self._is_refused = False

    @property
    def ticket(self) -> str | None:
        """The ticket for a commit, during the turn."""
        return self._ticket if self._is_open else None

    def take(self, changed: list[Location], hold_s: float, deadline: Deadline) -> Steps[bool]:
        """Waits for a turn at the earlier keys and at `changed`. Returns whether it has begun."""
        # Two functions that kept some keys while they waited for others could block each other.
        yield from self.end()
        self._keys = list(dict.fromkeys(self._keys + changed))[:KEYS_MAX]

        try:
            while self._keys and not self._is_refused and deadline.remaining_s() > 0:
                if (yield from self._ask(hold_s, deadline.remaining_s())):
                    return True
        except RondelError as error:
            self._is_refused = not error.retryable

        yield from self.end()
        return False

    def note_commit(self, keys: Collection[Location]) -> None:
        """A commit ends the turn at its own keys."""
        self._keys = [key for key in self._keys if key not in keys]

    def end(self) -> Steps[None]:
        """Ends the turn, if there is one. After a failure, it expires."""
        was_open = self._is_open
        self._is_open = False
        if was_open and self._keys and not self._cluster.nodes.is_closed:
            with contextlib.suppress(RondelError):
                yield from self._send("end_turn", {}, min(HOLD_MAX_S, self._cluster.timeout_s))

    def _ask(self, hold_s: float, wait_s: float) -> Steps[bool]:
        fields = {"hold_ms": int(min(hold_s, HOLD_MAX_S) * 1000)}
        match (yield from self._send("turn", fields, min(max(wait_s, WAIT_MIN_S), WAIT_MAX_S))):
            case {"ticket": str(ticket), "granted": bool(granted)}:
                self._ticket = ticket
                self._is_open = True
                return granted
        raise invalid_response(Effect.READ)

    def _send(self, operation: str, fields: Fields, seconds: float) -> Steps[object]:
        items = [{"op": operation} | key.fields() for key in self._keys]
        body = dump_json({"items": items} | fields | ({"ticket": self._ticket} if self._ticket else {}))
        request = Request("POST", "/transaction", Effect.READ, body=body)
        request.queueing = Queueing(self._keys, has_ticket=bool(self._ticket))

        attempts = Attempts(self._cluster, Deadline(seconds, self._cluster.deadline().attempt_s))
        return parse_json((yield from attempts.send(request)), request.effect)
