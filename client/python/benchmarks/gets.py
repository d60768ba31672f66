"""Prints gets per second from one Python process: this client, Riak's over Protocol Buffers, and redis-py.

    pip install ./client/python riak==2.7.0 redis
    python3.11 client/python/benchmarks/gets.py --rondel target/release/rondel

It starts `rondel dev` and `redis-server`, one after the other. Every get decodes a JSON value of 100 bytes.
"""

import argparse
import collections
import collections.abc
import contextlib
import itertools
import json
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import redis

import rondel

KEYS = [f"key-{number}" for number in range(1000)]
VALUE = {"text": "x" * 89}
BATCH_SIZE = 100
ROUNDS = 3


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rondel", required=True, help="the server binary")
    parser.add_argument("--redis-server", default="redis-server")
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--base-port", type=int, default=22000, help="Rondel's first port; Redis uses it too")
    parser.add_argument("--seconds", type=float, default=3, help=f"the length of each of {ROUNDS} rounds")
    arguments = parser.parse_args()
    port = str(arguments.base_port)

    with tempfile.TemporaryDirectory() as directory:
        dev = [
            arguments.rondel,
            "dev",
            "--dir",
            directory,
            "--nodes",
            str(arguments.nodes),
            "--base-port",
            port,
        ]
        with running(dev, ready="Ctrl-C"):
            nodes = json.loads(Path(directory, "cluster.json").read_text())["nodes"]
            measure_rondel(nodes, arguments.seconds)
            measure_riak(nodes, arguments.seconds)

        server = [
            arguments.redis_server,
            "--bind",
            "127.0.0.1",
            "--port",
            port,
            "--dir",
            directory,
            "--save",
            "",
        ]
        with running(server, ready="Ready to accept"):
            measure_redis(arguments.base_port, arguments.seconds)


def measure_rondel(nodes: list[dict[str, Any]], seconds: float) -> None:
    with rondel.connect([f"http://{node['http']}" for node in nodes]) as client:
        bucket = client.bucket("bench")
        bucket.set_many(dict.fromkeys(KEYS, VALUE))

        measure("rondel, get", 1, seconds, lambda keys: [(entry := bucket.get(keys[0])) and entry.value])
        measure(
            "rondel, get_many",
            BATCH_SIZE,
            seconds,
            lambda keys: [entry and entry.value for entry in bucket.get_many(keys)],
        )


def measure_riak(nodes: list[dict[str, Any]], seconds: float) -> None:
    addresses = [node["pb"].split(":") for node in nodes]
    client = import_riak().RiakClient(
        nodes=[{"host": host, "pb_port": int(port)} for host, port in addresses]
    )
    bucket = client.bucket("bench")

    measure("riak, get", 1, seconds, lambda keys: [bucket.get(keys[0]).data])
    measure(
        "riak, multiget", BATCH_SIZE, seconds, lambda keys: [found.data for found in bucket.multiget(keys)]
    )
    client.close()


def measure_redis(port: int, seconds: float) -> None:
    client: Any = redis.Redis("127.0.0.1", port)
    client.mset(dict.fromkeys(KEYS, json.dumps(VALUE, separators=(",", ":"))))

    measure("redis-py, GET", 1, seconds, lambda keys: [json.loads(client.get(keys[0]))])
    measure(
        "redis-py, MGET", BATCH_SIZE, seconds, lambda keys: [json.loads(raw) for raw in client.mget(keys)]
    )
    client.close()


def measure(label: str, size: int, seconds: float, get: Callable[[list[str]], list[Any]]) -> None:
    """Prints the median and range of the rounds, after one that warms up."""
    batches = itertools.cycle(KEYS[start : start + size] for start in range(0, len(KEYS), size))
    expected = [VALUE] * size

    rates = []
    for _ in range(ROUNDS + 1):
        gets = 0
        started = time.perf_counter()
        while time.perf_counter() - started < seconds:
            if get(next(batches)) != expected:
                raise RuntimeError(f"{label} returned a wrong value")
            gets += size
        rates.append(gets / (time.perf_counter() - started))

    rates = rates[1:]
    name = label if size == 1 else f"{label} of {size}"
    print(
        f"{name:<26}{statistics.median(rates):>9,.0f} gets/s ({min(rates):,.0f} to {max(rates):,.0f})",
        flush=True,
    )


def import_riak() -> Any:
    """Imports Riak's client, after restoring the names that Python has dropped since its release."""
    namedtuple: Any = collections.namedtuple
    vars(collections).update({name: getattr(collections.abc, name) for name in collections.abc.__all__})
    vars(collections)["namedtuple"] = lambda *names, verbose=None, **more: namedtuple(*names, **more)

    import riak

    return riak


@contextlib.contextmanager
def running(command: list[str], ready: str) -> Iterator[None]:
    """Runs a server, from when it has printed `ready`."""
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            if not any(ready in line for line in process.stdout or ()):
                raise RuntimeError(f"{command[0]} did not start")
            yield
        finally:
            process.terminate()


if __name__ == "__main__":
    main()
