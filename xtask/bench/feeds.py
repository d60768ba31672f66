"""Measures what a change feed adds to a put, and its delivery lag beside a watch of etcd, on three nodes.

    python3 xtask/bench/feeds.py --rondel target/release/rondel --etcd etcd

The nodes' CPU time comes from /proc, so this needs Linux.
"""

import argparse
import base64
import contextlib
import itertools
import json
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from search import call, production_threads, running, wait_until

ROUNDS = 3
LOAD_SECONDS = 5
LAG_WRITES = 1000
LAG_PAUSE_S = 0.01
ETCD_CLIENT_PORTS = (27801, 27802, 27803)
ETCD_PEER_PORTS = (27811, 27812, 27813)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rondel")
    parser.add_argument("--etcd")
    arguments = parser.parse_args()

    for program, run in [(arguments.rondel, run_rondel), (arguments.etcd, run_etcd)]:
        if program:
            with tempfile.TemporaryDirectory() as directory:
                run(program, Path(directory))


def run_rondel(program: str, directory: Path) -> None:
    def command(line: str) -> bytes:
        words = [program, *line.split(), "--dir", str(directory)]
        return subprocess.run(words, check=True, capture_output=True).stdout

    dev = [program, "dev", "--nodes", "3", "--dir", str(directory), "--base-port", "27000"]
    with running(dev + production_threads()):
        wait_until(lambda: command("kv set ready ready 1") is not None)
        nodes = json.loads((directory / "cluster.json").read_text())["nodes"]

        command("feed create lag lag")
        command("feed read lag --idle 1s")
        writer = HTTPConnection(nodes[0]["http"])
        measure_lag(
            "Rondel",
            lambda key: call(writer, "PUT", f"/buckets/lag/keys/{key}?returnbody=true", 1),
            poll_feed(HTTPConnection(nodes[1]["http"])),
        )
        command("feed delete lag")

        measure_cost(command, [node["pid"] for node in nodes])


def measure_cost(command: Callable[[str], bytes], pids: list[int]) -> None:
    """Alternates plain puts, puts with a feed, and their delivery. Nearly every put has a key of its own."""

    def put_us(bucket: str) -> float:
        before_us = cpu_us(pids)
        load = f"--read-share 0 --blind --keys 1000000 --warmup 0 --seconds {LOAD_SECONDS}"
        report = json.loads(command(f"bench --bucket {bucket} {load} --format json"))
        return (cpu_us(pids) - before_us) / int(report["puts"]["ops"])

    for number in range(ROUNDS):
        plain_us = put_us(f"plain{number}")

        command(f"feed create cost marked{number}")
        command("feed read cost --idle 1s")
        marked_us = put_us(f"marked{number}")

        before_us = cpu_us(pids)
        changes = command("feed read cost --idle 1s").count(b"\n")
        delivered_us = marked_us + (cpu_us(pids) - before_us) / changes
        command("feed delete cost")

        print(
            f"CPU per put: plain {plain_us:.0f} µs, with a feed {marked_us / plain_us:.2f} times that,"
            f" with delivery {delivered_us / plain_us:.2f} ({changes} changes)"
        )


def cpu_us(pids: list[int]) -> float:
    rows = (Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids)
    ticks = sum(int(user) + int(system) for user, system in (row[11:13] for row in rows))
    return ticks * 1e6 / os.sysconf("SC_CLK_TCK")


def poll_feed(connection: HTTPConnection) -> Iterator[str]:
    request: dict[str, Any] = {"wait_ms": 30_000}
    while True:
        page = call(connection, "POST", "/feeds/lag/next", request)
        yield from (change["key"] for change in page["changes"])
        request |= {"cursor": page["cursor"], "ack": [change["receipt"] for change in page["changes"]]}


def run_etcd(program: str, directory: Path) -> None:
    members = ",".join(f"{port}=http://127.0.0.1:{port}" for port in ETCD_PEER_PORTS)

    def connect(member: int) -> HTTPConnection:
        return HTTPConnection("127.0.0.1", ETCD_CLIENT_PORTS[member])

    def encode(text: str) -> str:
        return base64.b64encode(text.encode()).decode()

    with contextlib.ExitStack() as processes:
        for client, peer in zip(ETCD_CLIENT_PORTS, ETCD_PEER_PORTS, strict=True):
            flags = [f"--name={peer}", f"--data-dir={directory}/{peer}", f"--initial-cluster={members}"]
            flags += [f"--{use}-client-urls=http://127.0.0.1:{client}" for use in ("listen", "advertise")]
            flags += [f"--{use}-peer-urls=http://127.0.0.1:{peer}" for use in ("listen", "initial-advertise")]
            processes.enter_context(running([program, *flags]))
        wait_until(lambda: all(call(connect(member), "GET", "/health") for member in range(3)))

        watcher = connect(1)
        digits = {"key": encode("0"), "range_end": encode(":")}
        watcher.request("POST", "/v3/watch", json.dumps({"create_request": digits}))
        results = (json.loads(line)["result"] for line in watcher.getresponse())
        events = itertools.chain.from_iterable(result.get("events", []) for result in results)

        writer = connect(0)
        measure_lag(
            "etcd",
            lambda key: call(writer, "POST", "/v3/kv/put", {"key": encode(key), "value": encode("1")}),
            (base64.b64decode(event["kv"]["key"]).decode() for event in events),
        )
        watcher.close()


def measure_lag(system: str, put: Callable[[str], object], changed_keys: Iterator[str]) -> None:
    """Times each key from the start of its put to its first arrival at the consumer."""
    sent_at: dict[str, float] = {}
    lags_ms: dict[str, float] = {}

    def consume() -> None:
        while len(lags_ms) < LAG_WRITES:
            key = next(changed_keys)
            lags_ms.setdefault(key, (time.monotonic() - sent_at[key]) * 1000)

    with ThreadPoolExecutor() as threads:
        consumer = threads.submit(consume)
        for key in map(str, range(LAG_WRITES)):
            time.sleep(LAG_PAUSE_S)
            sent_at[key] = time.monotonic()
            put(key)
        consumer.result()

    percentiles = statistics.quantiles(lags_ms.values(), n=100)
    print(f"{system}: lag p50 {percentiles[49]:.1f} ms, p99 {percentiles[98]:.1f} ms")


if __name__ == "__main__":
    main()
