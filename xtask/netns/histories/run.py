"""One run, inside its sandbox: load under faults, a last read of every key, and the verdict."""

import asyncio
import os
import subprocess
import sys
import traceback
from collections import Counter
from functools import partial
from pathlib import Path

from . import drivers, history
from .cluster import FullCluster
from .faults import Faults
from .proxy import ProxyFaults
from .workload import Workload, expected_calls

HISTORIES = Path("histories.jsonl")
PROXY_FAULTS = ("failover", "hidden hang-up", "held request", "lost reply")
#: The rest of the rejected histories is only in the file.
PRINTED_LINES_MAX = 60


def run(program: Path, helper: Path, seconds: int, seed: int) -> None:
    cluster = FullCluster(program)
    cluster.form()
    workload, faults = asyncio.run(_record(cluster, helper, seconds, seed))

    calls = [call for key in workload.histories for call in key.calls]
    errors = sum(call.error is not None for call in calls)
    print(f"{len(calls)} calls on {len(workload.histories)} keys; {errors} ended in an error")
    print("faults:", ", ".join(f"{kind} {count}" for kind, count in sorted(faults.items())))

    missing = sorted(kind for kind in expected_calls() if not workload.successes[kind])
    missing += [kind for kind, count in faults.items() if not count]
    if missing:
        print("error: these never occurred:", "; ".join(missing))

    if not _is_accepted(workload, helper) or missing:
        sys.exit(1)
    print("all histories were accepted")


async def _record(
    cluster: FullCluster, helper: Path, seconds: int, seed: int
) -> tuple[Workload, Counter[str]]:
    proxy_faults = ProxyFaults(counts=Counter(dict.fromkeys(PROXY_FAULTS, 0)))
    clients = await drivers.start_all(cluster, helper, cluster.prepare(), proxy_faults)

    clock = history.Clock()
    workload = Workload(clients, proxy_faults, clock, seed)
    on_pause = partial(asyncio.get_running_loop().call_soon_threadsafe, workload.start_burst)
    faults = Faults(cluster, clock, seconds, seed, on_pause)
    injection = asyncio.create_task(asyncio.to_thread(faults.run))
    try:
        await asyncio.gather(injection, workload.run(end=injection))
        await asyncio.to_thread(cluster.wait_until_converged)
        await workload.read_all()
    except BaseException:
        # asyncio would wait for the thread of the faults until the end of the run.
        traceback.print_exc()
        history.save(workload.histories, HISTORIES)
        os._exit(1)

    for client in clients.values():
        await client.stop()
    return workload, Counter({**faults.counts, **proxy_faults.counts})


def _is_accepted(workload: Workload, helper: Path) -> bool:
    history.save(workload.histories, HISTORIES)
    verdict = subprocess.run([helper, "check", HISTORIES], capture_output=True, text=True)
    if verdict.returncode == 0:
        return True

    Path("rejected.txt").write_text(verdict.stdout)
    print(*verdict.stdout.splitlines()[:PRINTED_LINES_MAX], verdict.stderr, sep="\n", end="")
    print("see rejected.txt and faults.log")
    return False
