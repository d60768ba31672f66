"""Measures two-word searches with and without a facet, on one node and on Meilisearch.

    python3 xtask/bench/search.py --rondel target/release/rondel --meilisearch meilisearch

The text is that of Debian's package `dict-gcide`.
"""

import argparse
import contextlib
import gzip
import http.client
import json
import os
import random
import re
import statistics
import subprocess
import tempfile
import time
import urllib.parse
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

DICTIONARY = Path("/usr/share/dictd/gcide.dict.dz")
PASSAGE_WORDS = 20
CATEGORIES = 100
QUERIES = 300
MEILISEARCH_PORT = 27700

Document = dict[str, Any]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rondel")
    parser.add_argument("--meilisearch")
    parser.add_argument("--documents", type=int, default=1_000_000)
    arguments = parser.parse_args()

    rng = random.Random(1)
    documents = make_documents(arguments.documents, rng)
    queries = make_queries(documents, rng)

    for program, run in [(arguments.rondel, run_rondel), (arguments.meilisearch, run_meilisearch)]:
        if program:
            with tempfile.TemporaryDirectory() as directory:
                run(program, Path(directory), documents, queries)


def make_documents(count: int, rng: random.Random) -> list[Document]:
    words = re.findall(r"[A-Za-z]+", gzip.decompress(DICTIONARY.read_bytes()).decode("latin-1"))
    starts = (rng.randrange(len(words) - PASSAGE_WORDS) for _ in range(count))
    passages = (" ".join(words[start : start + PASSAGE_WORDS]) for start in starts)
    return [
        {"id": number, "body": body, "category": f"c{rng.randrange(CATEGORIES)}"}
        for number, body in enumerate(passages)
    ]


def make_queries(documents: list[Document], rng: random.Random) -> list[str]:
    queries: list[str] = []
    while len(queries) < QUERIES:
        words = sorted({word.lower() for word in rng.choice(documents)["body"].split() if len(word) >= 4})
        if len(words) >= 2:
            queries.append(" ".join(rng.sample(words, 2)))
    return queries


def run_rondel(program: str, directory: Path, documents: list[Document], queries: list[str]) -> None:
    cluster = directory / "cluster"
    rows = directory / "rows.jsonl"
    rows.write_text("".join(json.dumps(document) + "\n" for document in documents))

    def command(*words: str) -> subprocess.CompletedProcess[bytes]:
        return subprocess.run([program, *words, "--dir", cluster], check=True, capture_output=True)

    with running([program, "dev", "--nodes", "1", "--dir", str(cluster), "--base-port", "27000"]):
        wait_until(lambda: command("kv", "set", "ready", "ready", "1").returncode == 0)
        command("kv", "import", str(rows), "--bucket", "text", "--key-column", "id")
        command("search", "create", "text")
        started = time.monotonic()
        command("search", "attach", "text", "text")
        print(f"Rondel: {len(documents) / (time.monotonic() - started):.0f} documents indexed per second")

        address = json.loads((cluster / "cluster.json").read_text())["nodes"][0]["http"]
        connection = http.client.HTTPConnection(address)

        def search(query: str, needs_both: bool, has_facet: bool) -> None:
            parameters = {"q": query, "df": "body", "q.op": "AND" if needs_both else "OR"}
            if has_facet:
                parameters |= {"facet": "true", "facet.field": "category"}
            answer = call(connection, "GET", "/search/query/text?" + urllib.parse.urlencode(parameters))
            assert answer["response"]["docs"]
            assert not has_facet or answer["facet_counts"]["facet_fields"]["category"]

        measure("Rondel", queries, search)


def run_meilisearch(program: str, directory: Path, documents: list[Document], queries: list[str]) -> None:
    address = f"127.0.0.1:{MEILISEARCH_PORT}"
    flags = ["--no-analytics", "--http-addr", address, "--http-payload-size-limit", "1GB"]
    paths = ["--db-path", str(directory / "db"), "--dump-dir", str(directory / "dumps")]

    with running([program, *flags, *paths]):
        wait_until(lambda: bool(call(http.client.HTTPConnection(address), "GET", "/health")))
        connection = http.client.HTTPConnection(address)
        settings = {"searchableAttributes": ["body"], "filterableAttributes": ["category"]}
        call(connection, "PATCH", "/indexes/text/settings", settings)

        started = time.monotonic()
        task = call(connection, "POST", "/indexes/text/documents?primaryKey=id", documents)["taskUid"]
        wait_until(lambda: call(connection, "GET", f"/tasks/{task}")["finishedAt"] is not None, 3600)
        print(
            f"Meilisearch: {len(documents) / (time.monotonic() - started):.0f} documents indexed per second"
        )

        def search(query: str, needs_both: bool, has_facet: bool) -> None:
            request = {"q": query, "limit": 10, "matchingStrategy": "all" if needs_both else "last"}
            facets = {"facets": ["category"]} if has_facet else {}
            assert call(connection, "POST", "/indexes/text/search", request | facets)["hits"]

        measure("Meilisearch", queries, search)


def measure(system: str, queries: list[str], search: Callable[[str, bool, bool], None]) -> None:
    """Alternates the four kinds of search, so noise affects all alike. The first pass warms the caches."""
    kinds = [(needs_both, has_facet) for needs_both in (False, True) for has_facet in (False, True)]
    for _ in range(2):
        times_ms: dict[tuple[bool, bool], list[float]] = {kind: [] for kind in kinds}
        for query in queries:
            for kind in kinds:
                started = time.perf_counter()
                search(query, *kind)
                times_ms[kind].append((time.perf_counter() - started) * 1000)

    for (needs_both, has_facet), times in times_ms.items():
        label = ("both words" if needs_both else "either word") + (", facet" if has_facet else "")
        p99 = statistics.quantiles(times, n=100)[98]
        print(f"{system}, {label}: p50 {statistics.median(times):.1f} ms, p99 {p99:.1f} ms", flush=True)


def call(connection: http.client.HTTPConnection, method: str, path: str, body: object = None) -> Any:
    connection.request(
        method, path, None if body is None else json.dumps(body), {"Content-Type": "application/json"}
    )
    response = connection.getresponse()
    answer = response.read()
    if response.status >= 300:
        raise OSError(f"{method} {path}: {response.status} {answer[:200]!r}")
    return json.loads(answer)


def wait_until(is_done: Callable[[], bool], seconds: int = 60) -> None:
    for _ in range(seconds):
        with contextlib.suppress(OSError, subprocess.CalledProcessError):
            if is_done():
                return
        time.sleep(1)
    raise TimeoutError(f"no progress in {seconds} s")


def production_threads() -> list[str]:
    """Returns the flags that give each node of `rondel dev` a thread for every core, as in production."""
    return [f"--set=node.{key}={len(os.sched_getaffinity(0))}" for key in ("workers", "lanes")]


@contextlib.contextmanager
def running(command: list[str]) -> Iterator[None]:
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.terminate()


if __name__ == "__main__":
    main()
