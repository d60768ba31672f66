"""A rolling upgrade under load, while the link between node1 and node3 is cut.

The earlier release may be unable to tunnel or relay, so requests may fail until the last node is upgraded.
No acknowledged write may be lost, and no consistent read may miss one.
"""

import itertools
import time
from pathlib import Path

from .cluster import CONSISTENT, Cluster
from .load import Outcome, count_failures
from .network import HOSTS
from .scenarios import assert_healthy, form_with_load

# How long each mix of releases serves: several times the detection of a cut link.
PHASE_S = 20


def upgrade(old_program: Path, cluster: Cluster) -> None:
    new_program = cluster.program
    cluster.program = old_program
    load = form_with_load(cluster)
    cluster.program = new_program

    phases = {"no node is upgraded": time.monotonic()}
    with load.in_background():
        cluster.network.cut(1, 3)
        time.sleep(PHASE_S)

        # In this order, node1 first has no relay, and then tunnels to a node of the earlier release.
        for host in HOSTS:
            phases[f"node{host} restarts"] = time.monotonic()
            cluster.restart(host)
            phases[f"node{host} is upgraded"] = time.monotonic()
            time.sleep(PHASE_S)

    periods = itertools.pairwise([*phases.values(), time.monotonic()])
    for phase, (start, end) in zip(phases, periods, strict=True):
        _report(phase, [outcome for outcome in load.outcomes if start <= outcome.due_at < end])

    reads = [outcome for outcome in load.outcomes if outcome.operation == f"{CONSISTENT.name} read"]
    missed = [read for read in reads if read.error and read.error.startswith("404")]
    assert not missed, missed

    assert_healthy(cluster, load)
    cluster.wait_for_finding("link-relayed", 1, 3)


def _report(phase: str, outcomes: list[Outcome]) -> None:
    failures = count_failures(outcomes)
    print(f"{phase}: {failures.total()} of {len(outcomes)} requests failed")
    for failure, count in failures.most_common():
        print(f"  {count:5}  {failure}")
