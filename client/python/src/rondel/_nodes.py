"""The nodes of a client: their rotation, probes of avoided ones, checks of slow ones, and discovery.

A call starts whatever of these is due, in a short-lived daemon thread. So an idle or forgotten client has
no thread, and no call waits for one.
"""

import contextlib
import functools
import json
import math
import random
import threading
import time
from collections.abc import Callable

from ._connections import Connection
from ._errors import ConfigurationError
from ._health import ProbeResult, State, preferred
from ._http import Node, Reply, TransportError
from ._settings import Settings, base_url, is_loopback
from ._steps import Send, Watch

DISCOVERY_INTERVAL_S = 30.0
#: The interval while a node is avoided.
REDISCOVERY_INTERVAL_S = 5.0
PROBE_TIMEOUT_S = 2.0
#: A healthy but distant node connects, and answers a probe, within this time.
PROBE_TIMEOUT_MIN_S = 0.5
#: A request that has waited this long, or its share of the deadline, starts a check of its node.
CHECK_AFTER_S = 0.2
#: How often the request then looks at the result.
VERDICT_INTERVAL_S = 0.05
CHECK_INTERVAL_S = 1.0
#: How long a request that can't be repeated waits at a stalled node.
PATIENCE_S = 4.0
#: Lets a program exit or fork after its first call without a thread that is inside the TLS library.
START_DELAY_S = 0.5
MEMBERS_MAX = 1024

_FAILED_ITEM = b'"retryable":true'
_BAD_ANSWERS = (TransportError, ConfigurationError, ValueError, LookupError, TypeError)


class BackgroundJob:
    """Runs a function in one thread at a time. It has no lock that a fork or an interrupt could strand."""

    def __init__(self, delay_s: float) -> None:
        self.started_at = -math.inf
        self._delay_s = delay_s
        self._timer: threading.Timer | None = None

    @property
    def is_running(self) -> bool:
        return self._timer is not None and self._timer.is_alive()

    def start(self, function: Callable[[], None]) -> None:
        self.started_at = time.monotonic()
        if self.is_running:
            return

        timer = self._timer = threading.Timer(self._delay_s, function)
        timer.name = "rondel-nodes"
        timer.daemon = True
        # No thread can start while the interpreter exits.
        with contextlib.suppress(RuntimeError):
            timer.start()

    def cancel(self) -> None:
        if self._timer:
            self._timer.cancel()


class Nodes:
    """The seeds, which are never forgotten, and the discovered members."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self._seeds = [Node(url, settings.headers, settings.proxy) for url in settings.urls]
        #: Replaced but never changed, since threads share it.
        self.all = self._seeds
        #: Pools advance this for each request, so the calls of one batch pick the same node.
        self.turn = random.randrange(MEMBERS_MAX)
        self.is_closed = False
        self._cluster_id: str | None = None
        self._discovery = BackgroundJob(START_DELAY_S)
        #: The probes and checks, by URL and by the kind of request that has caused a check.
        self._jobs: dict[tuple[str, Watch], BackgroundJob] = {}

    def usable(self) -> list[Node]:
        return [node for node in self.all if node.health.rank is not State.DOWN]

    def has_better(self, node: Node) -> bool:
        return any(other.health.rank < node.health.rank for other in self.all)

    def pick(self, previous: Node | None) -> Node:
        """Returns the preferred nodes in turn, but `previous` only if it is the only one."""
        if self.is_closed:
            raise RuntimeError("the client is closed")

        now = time.monotonic()
        self._discover_after(DISCOVERY_INTERVAL_S, now)
        nodes = self.all
        node = nodes[self.turn % len(nodes)]
        if len(nodes) == 1 or (node.health.rank is State.UP and node is not previous):
            return node

        self._discover_after(REDISCOVERY_INTERVAL_S, now)
        for avoided in nodes:
            if avoided.health.take_probe(now):
                self._job(avoided, Watch.NONE).start(functools.partial(self._probe, avoided, PROBE_TIMEOUT_S))

        best = [nodes[index] for index in preferred([node.health for node in nodes])]
        others = [node for node in best if node is not previous] or best
        return others[self.turn // len(nodes) % len(others)]

    def connects_by(self, step: Send) -> float:
        """Leaves time for another node, if that may do better."""
        has_other = any(node is not step.node for node in self.usable())
        least_s = PROBE_TIMEOUT_MIN_S if has_other else PROBE_TIMEOUT_S
        return min(time.monotonic() + max(step.attempt_s / 2, least_s), step.ends_at)

    def check_interval_s(self, step: Send) -> float:
        """Returns how often to call `is_stalled` while the request waits."""
        if len(self.all) == 1:
            # The address may be that of a balancer, which sends another connection to another node.
            return step.attempt_s if step.watch is Watch.RIVAL else math.inf
        if step.watch is Watch.NONE:
            return math.inf

        is_new = time.monotonic() < step.began_at + CHECK_AFTER_S
        return min(step.attempt_s, CHECK_AFTER_S if is_new else VERDICT_INTERVAL_S)

    def is_stalled(self, step: Send) -> bool:
        """Returns whether to give up on a waiting request. It may start a check, but never blocks."""
        node = step.node
        now = time.monotonic()
        if step.watch is Watch.PATIENT:
            is_over = now > step.began_at + PATIENCE_S and node.health.rank >= State.IMPAIRED
        else:
            is_over = True
        if is_over and node.stalled_at > step.began_at and (len(self.all) == 1 or self.has_better(node)):
            return True

        # Checks of reads have their own turn, since a probe passes on a node that was just cut off.
        job = self._job(node, Watch.RIVAL if step.watch is Watch.RIVAL else Watch.PROBE)
        # Further calls must not pile up at a frozen node until the probe times out.
        if step.watch is not Watch.RIVAL and job.is_running and now >= job.started_at + CHECK_AFTER_S:
            node.health.record_silence(now, job.started_at)

        is_busy = step.watch is not Watch.RIVAL and now - node.health.answered_at < CHECK_AFTER_S
        if not is_busy and now >= job.started_at + CHECK_INTERVAL_S:
            job.start(functools.partial(self._check, step))
        return False

    def record_cancellation(self, step: Send) -> None:
        if step.watch is not Watch.NONE:
            step.node.health.record_cancellation(time.monotonic(), step.began_at)

    def close(self) -> None:
        self.is_closed = True
        for job in [self._discovery, *self._jobs.copy().values()]:
            job.cancel()

    def discover(self) -> None:
        """Adopts the member list of the first node that has one."""
        for source in sorted(self.all, key=lambda node: node.health.rank):
            with contextlib.suppress(*_BAD_ANSWERS):
                if source in self._seeds or self._is_member(source.url):
                    self._adopt_members(source)
                    return

    def _discover_after(self, interval_s: float, now: float) -> None:
        if now >= self._discovery.started_at + interval_s and self.settings.discover:
            self._discovery.start(self.discover)

    def _job(self, node: Node, kind: Watch) -> BackgroundJob:
        delay_s = START_DELAY_S if kind is Watch.NONE else 0
        return self._jobs.setdefault((node.url, kind), BackgroundJob(delay_s))

    def _check(self, step: Send) -> None:
        node = step.node
        timeout_s = min(max(2 * step.attempt_s, PROBE_TIMEOUT_MIN_S), PROBE_TIMEOUT_S)
        if step.watch is not Watch.RIVAL or not self._is_outrun(step, timeout_s):
            if len(self.all) > 1:
                self._probe(node, timeout_s)
            return

        now = node.stalled_at = time.monotonic()
        if node.health.answered_at < step.began_at:
            node.health.record_failure(now, "it is silent, while another node answers")
        else:
            node.health.record_refusal(now, "timeout")

    def _is_outrun(self, step: Send, timeout_s: float) -> bool:
        """Returns whether a healthy node answers the same read while the request still waits."""
        nodes = self.all
        rivals = [node for node in nodes if node is not step.node and node.health.rank is State.UP]
        if len(nodes) > 1 and not rivals:
            return False

        rival = random.choice(rivals or nodes)
        try:
            reply = self._exchange(rival, step.encode(rival, timeout_s), timeout_s)
        except TransportError:
            return False

        # The status of a batch says nothing of its items.
        has_served = reply.status in (200, 404) and not reply.impairment and _FAILED_ITEM not in reply.body
        return has_served and step.is_waiting

    def _probe(self, node: Node, timeout_s: float) -> None:
        result: ProbeResult = "failed"
        is_stalled = False
        try:
            # A discovered address gets no password, since another cluster may have taken it over.
            is_seed = node in self._seeds
            asked = node if is_seed else Node(node.url, {})
            reply = self._exchange(asked, asked.encode("GET", "/ping", {}, b""), timeout_s)
            if reply.status == 200 and (is_seed or self._is_member(node.url)):
                result = "impaired" if reply.impairment else "passed"
            is_stalled = reply.impairment in ("minority", "disk-hung")
        except _BAD_ANSWERS as error:
            # A node that refuses may be finishing its requests before it stops.
            is_stalled = isinstance(error, TransportError) and error.kind == "timeout"

        now = time.monotonic()
        if not self.is_closed:
            node.health.record_probe(now, result)
        if is_stalled:
            node.stalled_at = now

    def _adopt_members(self, source: Node) -> None:
        listing = json.loads(self._get(source, "/members"))
        scheme = "https" if source.tls_name else "http"
        members = {f"{scheme}://{member['address']}": member for member in listing["members"][:MEMBERS_MAX]}
        unavailable = {url for url, member in members.items() if not member["available"]}

        kept = members if listing["cluster"] == self._cluster_id else {}
        self.all = [node for node in self.all if node in self._seeds or node.url in kept]
        self._cluster_id = listing["cluster"]

        # A node that is cut off takes all the others for unavailable.
        is_trusted = 2 * len(unavailable) < len(members)
        for node in self.all:
            is_available = not is_trusted or node.url not in unavailable
            node.health.record_listing(time.monotonic(), is_available=is_available)

        for url in members.keys() - unavailable - {node.url for node in self.all}:
            with contextlib.suppress(*_BAD_ANSWERS):
                is_reachable = not is_loopback(base_url(url)) or is_loopback(source.url)
                if is_reachable and self._is_member(url):
                    self.all = [*self.all, Node(url, self.settings.headers)]

    def _is_member(self, url: str) -> bool:
        """Asks without the password, which only this cluster may see."""
        return bool(json.loads(self._get(Node(url, {}), "/members"))["cluster"] == self._cluster_id)

    def _get(self, node: Node, path: str) -> bytes:
        reply = self._exchange(node, node.encode("GET", path, {}, b""), PROBE_TIMEOUT_S)
        if reply.status != 200:
            raise TransportError("invalid_response", f"status {reply.status}")
        return reply.body

    def _exchange(self, node: Node, request: bytes, timeout_s: float) -> Reply:
        if self.is_closed:
            raise TransportError("connection", "the client is closed")

        connection = Connection(node, self.settings.tls, time.monotonic() + timeout_s)
        with contextlib.closing(connection):
            return connection.exchange(request, time.monotonic() + timeout_s)
