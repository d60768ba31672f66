"""One row of the figures: a new cluster of one store, under one fault.

Requests of 100 bytes go to all nodes, including the slow one. A request fails after 5 s, and percentiles
include failed requests. etcd runs with pre-vote. The cut and the delay affect its leader, which is its
worst case, unless `--spare-leader` is given. If a row without a fault is slow, the machine is saturated:
lower `--rate`.
"""

import gc
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from .cluster import CONSISTENT, ORDINARY, Cluster
from .etcd import Etcd
from .load import Keyspace, Load, Outcome, count_failures, percentile
from .network import HOSTS, Network

# The time in which a cluster should detect a fault and route around it.
DETECTION_S = 6

STORES = ("ordinary", "consistent", "etcd")
FAULTS: dict[str, Callable[[Network, int], None]] = {
    "none": lambda network, host: None,
    "cut-link": lambda network, host: network.cut(host, _next_host(host)),
    "loss": lambda network, host: network.lose(percent=5),
    "slow-node": lambda network, host: network.delay(host, round_trip_s=0.1),
}
HEADER = (
    f"| store | fault | failed | p50 / p99 / p99.9, ms | failed after {DETECTION_S} s "
    f"| p50 / p99 / p99.9 after {DETECTION_S} s, ms |\n|---|---|---:|---:|---:|---:|"
)


@dataclass
class Measurement:
    program: Path
    rate: int
    requests: int
    timeout_s: int
    spares_leader: bool
    lists_errors: bool

    def print_row(self, store: str, fault: str) -> None:
        network = Network()
        keyspace, victim = self._start(network, store)
        load = Load(network, [keyspace], rate=self.rate, timeout_s=self.timeout_s)
        # A collection would pause the clients, and count as the store's latency.
        gc.disable()
        # A second of warm-up opens the connections, and writes keys to read.
        load.run(self.rate)

        FAULTS[fault](network, victim)
        outcomes = load.run(self.requests)

        detected_at = min(outcome.due_at for outcome in outcomes) + DETECTION_S
        later = [outcome for outcome in outcomes if outcome.due_at >= detected_at]
        print(f"| {store} | {fault} | {_cells(outcomes)} | {_cells(later)} |")
        if self.lists_errors:
            for failure, count in count_failures(outcomes).most_common():
                print(f"  {count:5}  {failure}")

    def _start(self, network: Network, store: str) -> tuple[Keyspace, int]:
        """Starts a store, and returns it with the host that suffers the fault."""
        if store == "etcd":
            etcd = Etcd(network)
            return etcd, _next_host(etcd.leader()) if self.spares_leader else etcd.leader()

        Cluster(network, self.program).form()
        return CONSISTENT if store == "consistent" else ORDINARY, HOSTS[-1]


def _next_host(host: int) -> int:
    return host % len(HOSTS) + 1


def _cells(outcomes: list[Outcome]) -> str:
    """Formats the failures and the nearest-rank percentiles, which include failed requests."""
    if not outcomes:
        return "- | -"

    latencies_ms = sorted(outcome.latency_s * 1000 for outcome in outcomes)
    percentiles = " / ".join(f"{percentile(latencies_ms, per_mille):,.1f}" for per_mille in (500, 990, 999))
    return f"{count_failures(outcomes).total():,} of {len(outcomes):,} | {percentiles}"
