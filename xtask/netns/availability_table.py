"""One table of the availability benchmark: one cluster and one route, through several events.

The load runs from 2 s before an event until 6 s after it, and the cluster recovers between events. It has
300 requests a second, split evenly among ordinary keys, consistent keys and counters, with values of 1 KiB.
All failures count, also those of requests that were inside a killed or frozen node. An answer is wrong if
it misses an acknowledged write, even where a sloppy quorum permits that. With etcd, faults strike the
leader.
"""

import gc
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from . import events
from .balancer import Balancer, etcd_configuration, rondel_configuration
from .cluster import CONSISTENT, COUNTERS, ORDINARY, PORTS, Cluster
from .etcd import Etcd
from .load import percentile
from .members import Members
from .network import Network
from .routes import BalancedRoute, ClientRoute, Route
from .workload import Call, Workload

ROUTES = ("haproxy", "python", "etcd")
# The load runs this long before an event, and after it.
LEAD_S = 2
TAIL_S = 6
# The node that suffers a fault. For etcd it is the leader, which is its worst case.
VICTIM = 2
ERRORS_LISTED_MAX = 5


@dataclass
class Table:
    program: Path
    nodes: int
    events: Sequence[str]
    rate: int
    timeout_s: int
    lists_errors: bool

    def print(self, route: str) -> None:
        print(f"\n{route}, {self.nodes} nodes. Each cell: failed; wrong; p99.9 and maximum in ms.\n")
        if route == "etcd":
            self._measure_etcd()
        else:
            self._measure_rondel(is_balanced=route == "haproxy")

    def _measure_etcd(self) -> None:
        network = Network(range(1, self.nodes + 1))
        etcd = Etcd(network)
        balancer = Balancer(etcd_configuration(network, etcd.port))
        connect = partial(BalancedRoute, etcd.port, self.timeout_s)

        _print_header(["consistent"])
        for name, event in events.OF_ANY_STORE.items():
            if name in self.events:
                workload = Workload(connect, {"consistent": etcd}, has_counters=False, rate=self.rate)
                self._print_row(name, workload, partial(event, etcd, etcd.leader()), etcd, balancer)

    def _measure_rondel(self, is_balanced: bool) -> None:
        # The last host is for the node that joins and leaves.
        network = Network(range(1, self.nodes + 2))
        cluster = Cluster(network, self.program)
        cluster.hosts = network.hosts[:-1]
        cluster.hang_disk(VICTIM, False)
        cluster.form()
        cluster.administer("bucket-type", "create", COUNTERS, "datatype=counter", "--activate")

        balancer = None
        connect: Callable[[], Route] = partial(
            ClientRoute, [network.addresses[host] for host in cluster.hosts]
        )
        if is_balanced:
            balancer = Balancer(rondel_configuration(network))
            connect = partial(BalancedRoute, PORTS["http"], self.timeout_s)

        keyspaces = {"ordinary": ORDINARY, "consistent": CONSISTENT}
        _print_header([*keyspaces, "counter"])
        for name, event in events.OF_RONDEL.items():
            if name == "leave" and name in self.events and "join" not in self.events:
                events.join(cluster, VICTIM)
            if name in self.events:
                workload = Workload(connect, keyspaces, has_counters=True, rate=self.rate)
                self._print_row(name, workload, partial(event, cluster, VICTIM), cluster, balancer)

    def _print_row(
        self,
        name: str,
        workload: Workload,
        event: Callable[[], None],
        members: Members,
        balancer: Balancer | None,
    ) -> None:
        _settle(members, balancer)
        # A collection would pause the clients, and count as the store's latency.
        gc.collect()
        gc.disable()

        with workload.in_background():
            time.sleep(LEAD_S)
            began_at = time.monotonic()
            event()
            time.sleep(TAIL_S)

        _settle(members, balancer)
        lost = workload.audit()
        # The lead opens the connections, and writes keys to read.
        calls = [call for call in workload.calls if call.due_at >= began_at or call.error or call.is_wrong]
        cells = [_cell([call for call in calls if call.kind == kind], lost[kind]) for kind in workload.kinds]
        print(f"| {name} | {len(calls):,} | {' | '.join(cells)} |")
        if self.lists_errors:
            _print_errors(calls, began_at)


def _settle(members: Members, balancer: Balancer | None) -> None:
    members.wait_until_connected()
    for host in members.hosts:
        members.wait_until_dispensable(host)
    if balancer:
        balancer.wait_until_it_prefers(members.hosts)


def _print_header(kinds: Sequence[str]) -> None:
    print(f"| event | requests | {' | '.join(kinds)} |\n|---|---:|{'---|' * len(kinds)}")


def _cell(calls: Sequence[Call], lost: int) -> str:
    failed = sum(call.error is not None for call in calls)
    wrong = sum(call.is_wrong for call in calls) + lost
    latencies_ms = sorted(call.latency_s * 1000 for call in calls)
    return f"{failed}; {wrong}; {percentile(latencies_ms, 999):,.0f}; {latencies_ms[-1]:,.0f}"


def _print_errors(calls: Sequence[Call], began_at: float) -> None:
    def describe(call: Call) -> str:
        return f"{call.kind} {'read' if call.is_read else 'write'}: {call.error or 'wrong answer'}"

    bad = [call for call in calls if call.error or call.is_wrong]
    for text, count in Counter(map(describe, bad)).most_common(ERRORS_LISTED_MAX):
        times_s = [call.due_at - began_at for call in bad if describe(call) == text]
        print(f"  {count:5}  from {min(times_s):.1f} to {max(times_s):.1f} s  {text}")
