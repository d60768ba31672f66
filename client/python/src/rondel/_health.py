"""The rule for choosing nodes, without I/O or a clock. All clients test it with client/cases/nodes."""

import enum
import logging
import math
from typing import Literal, TypeAlias

#: The least time out of the rotation. A node that is cut off passes probes until it has noticed that.
HOLD_S = 5.0
PROBE_INTERVAL_S = 1.0
#: A call that is cancelled sooner says nothing about its node.
CANCELLED_AFTER_MIN_S = 0.05
#: Codes that may describe the node rather than the request.
NODE_FAULTS = frozenset({"unavailable", "overloaded", "disk_full", "timeout", "quorum_unmet"})

ProbeResult: TypeAlias = Literal["passed", "impaired", "failed"]

_log = logging.getLogger("rondel")
_log.addHandler(logging.NullHandler())


class State(enum.IntEnum):
    """Calls go to the nodes with the lowest state."""

    UP = 0
    #: A call was refused or cancelled, for which the node may not be to blame.
    SUSPECT = 1
    #: The node or the cluster says that the node can't serve all calls.
    IMPAIRED = 2
    #: The node does not answer.
    DOWN = 3


class Health:
    """What a client knows of one node. Only a probe returns a node to `UP`."""

    def __init__(self, url: str) -> None:
        #: The node's place in the order of preference.
        self.rank = State.UP
        self.answered_at = -math.inf
        self.failed_at = -math.inf
        self._url = url
        self._state = State.UP
        self._is_available = True
        self._held_until = 0.0
        self._probe_at = 0.0

    def record_answer(self, now: float, impairment: str | None) -> None:
        self.answered_at = now
        if impairment:
            self._change(State.IMPAIRED, now, f"it reports `{impairment}`")
        elif self._state is State.DOWN:
            self._change(State.SUSPECT, now)

    def record_refusal(self, now: float, code: str) -> None:
        if code in NODE_FAULTS and self._state is State.UP:
            self._change(State.SUSPECT, now, f"it has answered `{code}`")

    def record_failure(self, now: float, reason: str) -> None:
        self.failed_at = now
        self._change(State.DOWN, now, reason)

    def record_cancellation(self, now: float, sent_at: float) -> None:
        is_silent = self.answered_at < sent_at <= now - CANCELLED_AFTER_MIN_S
        if is_silent and self._state is State.UP:
            self._change(State.SUSPECT, now, "a call was cancelled while the node was silent")

    def record_silence(self, now: float, probed_at: float) -> None:
        if self.answered_at < probed_at and self._state is State.UP:
            self._change(State.SUSPECT, now, "it leaves a call and a probe unanswered")

    def record_listing(self, now: float, *, is_available: bool) -> None:
        self._is_available = is_available
        self._change(self._state, now, "the cluster calls it unavailable")

    def record_probe(self, now: float, result: ProbeResult) -> None:
        if result == "failed":
            self._change(State.DOWN, now, "it has failed a probe")
        elif result == "impaired":
            self._change(State.IMPAIRED, now, "it has reported an impairment")
        else:
            self._change(State.UP if now >= self._held_until else State.SUSPECT, now)

    def take_probe(self, now: float) -> bool:
        """Returns whether a probe is due. If so, the caller must start it."""
        if self._state is State.UP or now < self._probe_at:
            return False

        self._probe_at = now + PROBE_INTERVAL_S
        return True

    def _change(self, state: State, now: float, reason: str = "") -> None:
        if self._state is State.UP and state is not State.UP:
            self._held_until = now + HOLD_S
        self._state = state

        previous = self.rank
        self.rank = state if self._is_available else max(state, State.IMPAIRED)
        if previous is State.UP and self.rank is not State.UP:
            _log.warning("avoiding %s: %s", self._url, reason)
        elif previous is not State.UP and self.rank is State.UP:
            _log.info("using %s again", self._url)


def preferred(nodes: list[Health]) -> list[int]:
    """Returns the indexes of the nodes that share the calls. If all are down, that is the oldest failure."""
    ranks = [node.rank for node in nodes]
    best = min(ranks)
    if best is State.DOWN:
        return [min(range(len(nodes)), key=lambda index: nodes[index].failed_at)]
    return [index for index, rank in enumerate(ranks) if rank is best]
