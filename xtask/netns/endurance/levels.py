"""Whether memory, disk use and latency stay level, between quiet periods early and late in a run."""

import statistics
import subprocess
import time
from typing import NamedTuple

from .cluster import MEMBERS, MEMORY_LIMIT_BYTES, MIB, LimitedCluster
from .load import Load, Period
from .report import Report

SAMPLES = 5


class Limit(NamedTuple):
    """A later figure may be `factor` times the early one, plus `slack`."""

    unit: str
    factor: float
    slack: float


MEMORY = Limit("MiB", 1.5, 64)
DISK = Limit("MiB", 1.25, 128)
LATENCIES = {50: Limit("ms", 2, 5), 99: Limit("ms", 3, 50)}
#: A percentile counts only with this many requests above it.
TAIL_REQUESTS_MIN = 5


class Level(NamedTuple):
    """The median of each member's figures, and the requests, in one quiet period."""

    memory_mib: dict[int, float]
    disk_mib: dict[int, float]
    requests: Period


def measure(cluster: LimitedCluster, load: Load, seconds: float) -> Level:
    memory: dict[int, list[int]] = {host: [] for host in MEMBERS}
    disk: dict[int, list[int]] = {host: [] for host in MEMBERS}
    for _ in range(SAMPLES):
        time.sleep(seconds / SAMPLES)
        for host in MEMBERS:
            memory[host].append(cluster.cgroups[host].anonymous_bytes())
            # `du` fails if a merge removes a file meanwhile, but still prints the sum.
            du = subprocess.run(["du", "-sB1", f"node{host}"], capture_output=True)
            disk[host].append(int(du.stdout.split()[0]))

    def medians(samples: dict[int, list[int]]) -> dict[int, float]:
        return {host: statistics.median(values) / MIB for host, values in samples.items()}

    return Level(medians(memory), medians(disk), load.take_period())


def compare(early: Level, between: list[Level], late: Level, report: Report) -> None:
    def judge(name: str, before: float, after: float, limit: Limit) -> str:
        highest = before * limit.factor + limit.slack
        text = f"{name} {before:.1f} -> {after:.1f} {limit.unit} (limit {highest:.0f})"
        if after > highest:
            report.fail("level", text)
        return text

    for host in MEMBERS:
        # A restart would hide a leak from the last period.
        peak_mib = max(level.memory_mib[host] for level in [*between, late])
        memory = judge(f"node{host}'s anonymous memory", early.memory_mib[host], peak_mib, MEMORY)
        report.say(
            f"{memory}, {judge(f'node{host} on disk', early.disk_mib[host], late.disk_mib[host], DISK)}"
        )

    for name, before_s in sorted(early.requests.latencies_s.items()):
        after_s = late.requests.latencies_s[name]
        texts = [
            judge(f"{name} p{rank}", _percentile_ms(before_s, rank), _percentile_ms(after_s, rank), limit)
            for rank, limit in LATENCIES.items()
            if min(len(before_s), len(after_s)) * (100 - rank) >= 100 * TAIL_REQUESTS_MIN
        ]
        if texts:
            report.say(", ".join(texts))
        elif len(after_s) < len(before_s) // 4:
            report.fail("level", f"{name} fell from {len(before_s)} to {len(after_s)} requests")

    for level in (early, late):
        if level.requests.failed:
            report.fail("quiet period", str(level.requests))


def check_data_size(cluster: LimitedCluster, must_exceed_memory: bool, report: Report) -> None:
    # Unlike the size of the directory, this leaves out the dead part of the write-ahead log.
    metrics = [f"rondel_core_store_{part}_bytes" for part in ("file", "live_value", "backlog")]
    sizes = [sum(cluster.metric(host, name) for name in metrics) for host in MEMBERS]
    sizes_mib = [round(size / MIB) for size in sizes]
    report.say(f"the nodes store {sizes_mib} MiB, and each has {MEMORY_LIMIT_BYTES // MIB} MiB of memory")
    if must_exceed_memory and min(sizes) <= MEMORY_LIMIT_BYTES:
        report.fail("memory", "a node's data fits in its memory")


def _percentile_ms(latencies_s: list[float], rank: int) -> float:
    return 1000 * sorted(latencies_s)[len(latencies_s) * rank // 100]
