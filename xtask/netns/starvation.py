"""32 idle nodes start together, and are then starved of CPU time for a minute."""

import os
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple

from .cluster import Cluster
from .network import Network
from .polling import wait_until

NODES = 32
# Each node needs a connection to each other node, and some a second one for bulk transfers.
LINKS = NODES * (NODES - 1)
STARVATION_S = 60
BUSY_LOOPS_PER_CORE = 4
# Each probes two members a second, so this time opens all connections.
QUIET_S = 20


class Counts(NamedTuple):
    """Sums over all nodes. Every node that hears of a suspicion counts it."""

    suspicions: int
    handshakes: int


def starvation(program: Path) -> None:
    """Slowness causes few handshakes, and none remain once it has ended."""
    cluster = Cluster(Network(range(1, NODES + 1)), program)
    cluster.form()
    time.sleep(QUIET_S)
    started = _count(cluster)
    print(f"{NODES} nodes have started with {started}")

    _starve(cluster)
    cluster.wait_until_connected()
    wait_until("no node suspects or dials another", lambda: _is_quiet(cluster))
    recovered = _count(cluster)
    print(f"after {STARVATION_S} s of starvation they have {recovered}")

    assert started.handshakes <= 3 * LINKS, started
    assert recovered.handshakes - started.handshakes <= 3 * LINKS, recovered


def _starve(cluster: Cluster) -> None:
    """Runs busy loops that the scheduler prefers to the nodes."""
    for pid in cluster.pids():
        for thread in Path(f"/proc/{pid}/task").iterdir():
            subprocess.run(["renice", "19", "-p", thread.name], capture_output=True)

    count = BUSY_LOOPS_PER_CORE * len(os.sched_getaffinity(0))
    loops = [subprocess.Popen([sys.executable, "-c", "while True: pass"]) for _ in range(count)]
    time.sleep(STARVATION_S)
    for loop in loops:
        loop.kill()
        loop.wait()


def _is_quiet(cluster: Cluster) -> bool:
    before = _count(cluster)
    time.sleep(5)
    after = _count(cluster)
    # Anti-entropy still opens a bulk connection now and then.
    return after.suspicions == before.suspicions and after.handshakes - before.handshakes <= NODES


def _count(cluster: Cluster) -> Counts:
    def total(name: str) -> int:
        return round(sum(cluster.metric(host, f"rondel_core_{name}_total") for host in cluster.hosts))

    return Counts(total("suspicions"), total("handshakes"))
