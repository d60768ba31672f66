"""Prints the client's CPU time per get, and gets a second, for this client and for redis-py.

    pip install ./client/python 'redis[hiredis]'
    python3.11 client/python/benchmarks/gets.py --rondel target/release/rondel

It starts `rondel dev` and `redis-server`. Every get decodes a JSON value of 100 bytes. The clients take
turns, and each figure is the median of the rounds, after one that warms up.
"""

import argparse
import asyncio
import contextlib
import functools
import json
import statistics
import subprocess
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import redis
import redis.asyncio

import rondel

KEYS = [f"key-{number}" for number in range(1000)]
VALUE = {"text": "x" * 89}
GETS = KEYS * 6
AT_ONCE = 30
BATCH_SIZE = 100


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rondel", required=True, help="the server binary")
    parser.add_argument("--redis-server", default="redis-server")
    parser.add_argument("--nodes", default="1")
    parser.add_argument("--base-port", type=int, default=22000, help="Redis uses the port below it")
    parser.add_argument("--rounds", type=int, default=5, help=f"of {len(GETS)} gets each")
    arguments = parser.parse_args()
    port = arguments.base_port

    with tempfile.TemporaryDirectory() as directory:
        dev = [arguments.rondel, "dev", "--nodes", arguments.nodes, "--base-port", str(port)]
        server = [arguments.redis_server, "--bind", "127.0.0.1", "--port", str(port - 1), "--save", ""]
        with (
            running([*dev, "--dir", directory], ready="Ctrl-C"),
            running([*server, "--dir", directory], ready="Ready to accept"),
            asyncio.Runner() as runner,
        ):
            nodes = json.loads(Path(directory, "cluster.json").read_text())["nodes"]
            compare([f"http://{node['http']}" for node in nodes], port - 1, arguments.rounds, runner)


def compare(urls: list[str], redis_port: int, rounds: int, runner: asyncio.Runner) -> None:
    ours: Any = rondel.connect(urls).bucket("bench")
    ours_async: Any = rondel.connect_async(urls).bucket("bench")
    ours.set_many(dict.fromkeys(KEYS, VALUE))

    theirs: Any = redis.Redis(host="127.0.0.1", port=redis_port)
    theirs_async: Any = redis.asyncio.Redis(host="127.0.0.1", port=redis_port)
    theirs.mset(dict.fromkeys(KEYS, json.dumps(VALUE, separators=(",", ":"))))

    async def our_get(key: str) -> Any:
        return (await ours_async.get(key)).value

    async def their_get(key: str) -> Any:
        return json.loads(await theirs_async.get(key))

    blocking = [lambda key: ours.get(key).value, lambda key: json.loads(theirs.get(key))]
    batched = [
        lambda keys: [entry.value for entry in ours.get_many(keys)],
        lambda keys: [json.loads(raw) for raw in theirs.mget(keys)],
    ]

    print(f"redis-py {redis.__version__}, hiredis: {redis.utils.HIREDIS_AVAILABLE}")
    print(f"{'':18}{'Rondel, µs':>12}{'redis-py, µs':>14}{'ratio':>7}{'Rondel, /s':>12}{'redis-py, /s':>14}")
    report("1 thread", rounds, blocking, lambda get: in_turn(get, GETS))
    report(f"{AT_ONCE} threads", rounds, blocking, in_threads)
    report("1 task", rounds, [our_get, their_get], lambda get: runner.run(in_tasks(get, 1)))
    report(f"{AT_ONCE} tasks", rounds, [our_get, their_get], lambda get: runner.run(in_tasks(get, AT_ONCE)))
    report(f"batches of {BATCH_SIZE}", rounds, batched, in_batches)
    runner.run(theirs_async.aclose())


def report(label: str, rounds: int, gets: list[Any], run: Callable[[Any], None]) -> None:
    samples = [[*measure(run, gets[0]), *measure(run, gets[1])] for _ in range(rounds + 1)]
    our_us, our_rate, their_us, their_rate = map(statistics.median, zip(*samples[1:], strict=True))
    ratio = our_us / their_us
    print(f"{label:18}{our_us:12.1f}{their_us:14.1f}{ratio:7.2f}{our_rate:12,.0f}{their_rate:14,.0f}")


def measure(run: Callable[[Any], None], get: Any) -> tuple[float, float]:
    """Returns the CPU time of a get in µs, over all threads, and gets a second."""
    cpu_s = time.process_time()
    wall_s = time.perf_counter()
    run(get)
    return (time.process_time() - cpu_s) * 1e6 / len(GETS), len(GETS) / (time.perf_counter() - wall_s)


def in_turn(get: Callable[[str], Any], keys: list[str]) -> None:
    for key in keys:
        assert get(key) == VALUE


def in_threads(get: Callable[[str], Any]) -> None:
    with ThreadPoolExecutor(AT_ONCE) as threads:
        list(threads.map(functools.partial(in_turn, get), (GETS[first::AT_ONCE] for first in range(AT_ONCE))))


async def in_tasks(get: Callable[[str], Awaitable[Any]], count: int) -> None:
    async def work(keys: list[str]) -> None:
        for key in keys:
            assert await get(key) == VALUE

    await asyncio.gather(*(work(GETS[first::count]) for first in range(count)))


def in_batches(get_many: Callable[[list[str]], list[Any]]) -> None:
    for first in range(0, len(GETS), BATCH_SIZE):
        assert get_many(GETS[first : first + BATCH_SIZE]) == [VALUE] * BATCH_SIZE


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
