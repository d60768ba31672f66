"""The SQLite mirror of examples/mirror ends equal to its bucket."""

import contextlib
import itertools
import random
import sqlite3
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from dev_cluster import PACKAGE, DevCluster, dev_cluster, eventually

import rondel

pytestmark = pytest.mark.slow

Rows = set[tuple[rondel.Key, bytes]]

KEYS: list[rondel.Key] = [b"\xff\x00", *(f"key-{number}" for number in range(400))]
#: Paces the writers, so that many keys get their last write during a fault, and no later one hides a loss.
WRITE_INTERVAL_S = 0.05


class Mirror:
    """Runs the example for the bucket and the feed `name`."""

    def __init__(self, cluster: DevCluster, name: str) -> None:
        self.database = cluster.home / f"{name}.db"
        program = PACKAGE / "examples/mirror/mirror.py"
        self._command = [sys.executable, str(program), name, str(self.database), "--feed", name]
        self._environment = cluster.environment

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Runs the block once the mirror makes progress, and kills it after further progress."""
        with subprocess.Popen(self._command, env=self._environment) as process:
            try:
                self._await_progress(process)
                yield
                self._await_progress(process)
            finally:
                process.kill()

    def catch_up(self) -> str:
        """Runs the mirror until it is idle, and returns its messages."""
        command = [*self._command, "--idle", "0"]
        done = subprocess.run(command, env=self._environment, capture_output=True, text=True, timeout=120)
        assert done.returncode == 0, done.stderr
        return done.stderr

    def rows(self) -> Rows:
        with contextlib.closing(sqlite3.connect(self.database)) as database:
            return set(database.execute("SELECT key, value FROM objects"))

    def _await_progress(self, process: subprocess.Popen[bytes]) -> None:
        before = self.rows()
        eventually(lambda: self.rows() != before or process.poll() is not None)
        assert process.poll() is None


@contextlib.contextmanager
def writing(bucket: rondel.Bucket) -> Iterator[None]:
    """Puts unique values and deletes keys from two threads."""
    stop = threading.Event()
    values = itertools.count(1)

    def write() -> None:
        while not stop.wait(WRITE_INTERVAL_S):
            with contextlib.suppress(rondel.UnavailableError, rondel.OutcomeUnknownError):
                if random.random() < 0.3:
                    bucket.delete(random.choice(KEYS))
                else:
                    bucket.set(random.choice(KEYS), next(values))

    with ThreadPoolExecutor(2) as threads:
        writers = [threads.submit(write) for _ in range(2)]
        try:
            yield
        finally:
            stop.set()
        for writer in writers:
            writer.result()


def stored(bucket: rondel.Bucket) -> Rows:
    try:
        results = list(bucket.get_many(KEYS))
    except rondel.BatchError as error:
        results = list(error.results)

    entries: list[rondel.Entry] = []
    for result in filter(None, results):
        assert isinstance(result, rondel.Entry | rondel.SiblingsError), result
        entries += result.siblings if isinstance(result, rondel.SiblingsError) else [result]
    return {(entry.key, entry.raw) for entry in entries if not entry.deleted}


def test_the_mirror_survives_kills_a_join_and_a_split(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    with dev_cluster(tmp_path, nodes=3) as cluster, rondel.connect(cluster.urls) as client:
        bucket = client.bucket("orders")
        bucket.set_many(dict.fromkeys(KEYS, 0))
        mirror = Mirror(cluster, "orders")
        mirror.catch_up()
        assert mirror.rows() == {(key, b"0") for key in KEYS}

        with writing(bucket):
            with mirror.running():
                cluster.run("dev", "kill", "node2")
            with mirror.running():
                cluster.run("dev", "kill", "node3")
                cluster.run("dev", "start", "node2")
                cluster.run("dev", "start", "node3")
            with mirror.running():
                cluster.run("dev", "add")
                cluster.run("transfers", "--wait")
            with mirror.running():
                cluster.run("cluster", "partitions", "128")
                cluster.run("cluster", "plan")
                cluster.run("cluster", "commit")
                cluster.run("transfers", "--wait")

        def is_equal() -> bool:
            assert mirror.catch_up() == ""
            return mirror.rows() == stored(client.bucket("orders", r="all"))

        # A fallback may still hold writes for their owners.
        eventually(is_equal)
        assert 0 < len({key for key, _ in mirror.rows()}) < len(KEYS)
        assert "rebuilding" not in capfd.readouterr().err


def test_the_mirror_rebuilds_after_any_gap(cluster: DevCluster, client: rondel.Client, name: str) -> None:
    bucket = client.bucket(name)
    bucket.set_many({"a": 1, "b": 2, "c": 3})
    feed = client.feed(name)
    mirror = Mirror(cluster, name)
    assert mirror.catch_up() == ""

    # Another consumer has replaced the feed, and has acknowledged a delete.
    bucket.delete("a")
    feed.delete()
    feed.create(name)
    with feed.read(idle=0) as reader:
        list(reader)
    assert "rebuilding" in mirror.catch_up()
    assert mirror.rows() == {("b", b"2"), ("c", b"3")}

    # The feed has expired.
    bucket.delete("b")
    feed.delete()
    feed.create(name, retention=1)
    eventually(lambda: feed.status().state == "expired")
    assert "rebuilding" in mirror.catch_up()
    assert mirror.rows() == {("c", b"3")}

    # The feed was deleted.
    feed.delete()
    assert "rebuilding" in mirror.catch_up()

    # The database is lost.
    mirror.database.unlink()
    mirror.catch_up()
    assert mirror.rows() == {("c", b"3")}


def test_expired_values_leave_the_mirror(cluster: DevCluster, bucket: rondel.Bucket, name: str) -> None:
    mirror = Mirror(cluster, name)
    bucket.set("stays", b"1")
    bucket.set("expires", b"2", ttl=4)
    mirror.catch_up()

    eventually(lambda: not mirror.catch_up() and mirror.rows() == {("stays", b"1")})
