"""The nodes of a client: their rotation, probes of failed ones, and discovery of members.

A call starts a probe or discovery that is due, in a short-lived daemon thread. So an idle or forgotten client
has no thread, and no call waits for one.
"""

import contextlib
import json
import random
import threading
import time
from collections.abc import Callable

from ._connections import Connection, Watch
from ._errors import ConfigurationError
from ._http import Node, TransportError
from ._settings import Settings, base_url, is_loopback

PROBE_INTERVAL_S = 1.0
DISCOVERY_INTERVAL_S = 30.0
PROBE_TIMEOUT_S = 2.0
#: Lets a program exit or fork after its first call without a thread that is inside the TLS library.
START_DELAY_S = 0.5
MEMBERS_MAX = 1024

_BAD_ANSWERS = (TransportError, ConfigurationError, ValueError, LookupError, TypeError)


class BackgroundJob:
    """Runs a function in one thread at a time. It has no lock that a fork or an interrupt could strand."""

    def __init__(self, interval_s: float, delay_s: float = START_DELAY_S) -> None:
        self.due_at = 0.0
        self._interval_s = interval_s
        self._delay_s = delay_s
        self._timer: threading.Timer | None = None

    def start(self, function: Callable[[], None]) -> None:
        self.due_at = time.monotonic() + self._interval_s
        if self._timer and self._timer.is_alive():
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
        self._probes = BackgroundJob(PROBE_INTERVAL_S)
        self._discovery = BackgroundJob(DISCOVERY_INTERVAL_S)
        self._pings: dict[str, BackgroundJob] = {}

    def usable(self) -> list[Node]:
        return [node for node in self.all if not node.failed_at]

    def pick(self, previous: Node | None) -> Node:
        """Returns usable nodes in turn, or else the one that failed longest ago. Prefers not `previous`."""
        if self.is_closed:
            raise RuntimeError("the client is closed")

        now = time.monotonic()
        if now >= self._discovery.due_at and self.settings.discover:
            self._discovery.start(self.discover)

        nodes = self.all
        node = nodes[self.turn % len(nodes)]
        if len(nodes) == 1 or (not node.failed_at and node is not previous):
            return node

        if now >= self._probes.due_at:
            self._probes.start(self.probe)
        others = [node for node in self.usable() if node is not previous]
        return others[self.turn // len(nodes) % len(others)] if others else min(nodes, key=_failed_at)

    def watch(self, node: Node) -> Watch | None:
        """Returns what tells a frozen node from a long queue, if there is another node to try."""
        started_at = time.monotonic()
        timeout_s = min(PROBE_TIMEOUT_S, self.settings.timeout_s / 8)

        def ping() -> None:
            try:
                self._get(Node(node.url, {}, self.settings.proxy), "/ping", timeout_s)
            except TransportError as error:
                # A node that refuses may be finishing its requests before it stops.
                if error.kind == "timeout":
                    node.silent_at = time.monotonic()

        def is_frozen() -> bool:
            pings = self._pings.setdefault(node.url, BackgroundJob(timeout_s / 2, delay_s=0))
            if time.monotonic() >= pings.due_at:
                pings.start(ping)
            return node.silent_at > started_at

        return Watch(timeout_s / 2, is_frozen) if len(self.all) > 1 else None

    def close(self) -> None:
        self.is_closed = True
        self._probes.cancel()
        self._discovery.cancel()

    def probe(self) -> None:
        """Returns the failed nodes that are ready again to the rotation."""
        for node in self.all:
            with contextlib.suppress(*_BAD_ANSWERS):
                # Another cluster may have taken over a discovered address.
                if node.failed_at and (node in self._seeds or self._is_member(node.url)):
                    self._get(node, "/ping")
                    node.failed_at = 0.0

    def discover(self) -> None:
        """Adopts the member list of the first node that has one."""
        for source in sorted(self.all, key=_failed_at):
            with contextlib.suppress(*_BAD_ANSWERS):
                if source in self._seeds or self._is_member(source.url):
                    self._adopt_members(source)
                    return

    def _adopt_members(self, source: Node) -> None:
        listing = json.loads(self._get(source, "/members"))
        scheme = "https" if source.tls_name else "http"
        members = {f"{scheme}://{member['address']}": member for member in listing["members"][:MEMBERS_MAX]}

        kept = members if listing["cluster"] == self._cluster_id else {}
        self.all = [node for node in self.all if node in self._seeds or node.url in kept]
        self._cluster_id = listing["cluster"]

        for url in members.keys() - {node.url for node in self.all}:
            with contextlib.suppress(*_BAD_ANSWERS):
                is_reachable = not is_loopback(base_url(url)) or is_loopback(source.url)
                if is_reachable and members[url]["available"] and self._is_member(url):
                    self.all = [*self.all, Node(url, self.settings.headers)]

    def _is_member(self, url: str) -> bool:
        """Asks without the password, which only this cluster may see."""
        return bool(json.loads(self._get(Node(url, {}), "/members"))["cluster"] == self._cluster_id)

    def _get(self, node: Node, path: str, timeout_s: float = PROBE_TIMEOUT_S) -> bytes:
        if self.is_closed:
            raise TransportError("connection", "the client is closed")

        connection = Connection(node, self.settings.tls, time.monotonic() + timeout_s)
        with contextlib.closing(connection):
            reply = connection.exchange(node.encode("GET", path, {}, b""), time.monotonic() + timeout_s)
        if reply.status != 200:
            raise TransportError("invalid_response", f"status {reply.status}")
        return reply.body


def _failed_at(node: Node) -> float:
    return node.failed_at
