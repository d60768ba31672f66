"""The clients of ordinary objects with siblings: the imported ones, and a few that have an index."""

import subprocess
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import zip_longest
from typing import Any, NamedTuple

import rondel

from .cluster import LimitedCluster
from .ledger import Siblings, value_of, version_of
from .load import Client

IMPORTED_BUCKET = "imported"
IMPORTED_VERSION = 1
#: Bounds the ledger. These keys are spread evenly, and all others keep their imported value.
OVERWRITTEN_KEYS_MAX = 50_000
IMPORTED_CLIENTS = 4


class Seen(NamedTuple):
    versions: set[int]
    context: rondel.Context | None


def import_objects(cluster: LimitedCluster, count: int) -> None:
    hosts = ",".join(f"{ip}:{port}" for ip, port in cluster.addresses("pb"))
    command = [str(cluster.program), "kv", "import", "-", f"--bucket={IMPORTED_BUCKET}", f"--hosts={hosts}"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, bufsize=2**20) as process:
        assert process.stdin
        # A record takes a few microseconds here, and some tens in the nodes.
        process.stdin.writelines(
            b'{"key":"%b","value":"%b"}\n' % (key.encode(), value_of(key, IMPORTED_VERSION))
            for key in map(_imported_key, range(count))
        )
    assert process.returncode == 0, "the import has failed"


def check_imported_keys(connection: rondel.Client, count: int) -> None:
    listed = connection.bucket(IMPORTED_BUCKET).keys(page_size=10_000)
    for found, expected in zip_longest(listed, map(_imported_key, range(count))):
        assert found == expected, f"the listing has {found!r} in place of {expected}"


class Imported(Client):
    """Uses the default quorums, so a read may be stale until the replicas have converged."""

    name = "imported"
    weight = 30
    write_share = 0.2

    def __init__(self, connection: rondel.Client, seed: int, count: int, shard: int) -> None:
        super().__init__(seed * IMPORTED_CLIENTS + shard)
        self._bucket = connection.bucket(IMPORTED_BUCKET)
        self._readable = range(shard, count, IMPORTED_CLIENTS)
        self._writable = self._readable[:: count // OVERWRITTEN_KEYS_MAX + 1]
        self._ledger: dict[str, Siblings] = {}

    def choose(self) -> tuple[str, bool]:
        writes = self.random.random() < self.write_share
        return _imported_key(self.random.choice(self._writable if writes else self._readable)), writes

    def keys(self) -> Iterable[str]:
        return self._ledger

    def read(self, key: str) -> Seen:
        seen = _get(self._bucket, key)
        assert seen.versions, "the key is absent"
        self._ledger.get(key, Siblings(IMPORTED_VERSION)).check_written(seen.versions)
        return seen

    def write(self, key: str, seen: Seen) -> None:
        with self._ledger.setdefault(key, Siblings(IMPORTED_VERSION)).write(seen.versions) as version:
            self._bucket.set(key, value_of(key, version), context=seen.context)

    def read_finally(self, key: str) -> None:
        self._ledger[key].check(_get(self._bucket, key).versions)

    def overwritten(self) -> Iterator[tuple[str, int]]:
        """Yields the overwritten keys without siblings, with their stored versions. The newest come first."""
        for key in reversed(self._ledger):
            if len(versions := _get(self._bucket, key).versions) == 1:
                yield key, versions.pop()


class Indexed(Client):
    """Often writes twice from one read, and requires both siblings, in a get or in an index query."""

    name = "siblings"
    weight = 15

    def __init__(self, connection: rondel.Client, seed: int) -> None:
        super().__init__(seed)
        self._bucket = connection.bucket("indexed", type="siblings")
        self._ledger: defaultdict[str, Siblings] = defaultdict(Siblings)

    def read(self, key: str) -> Seen:
        seen = _get(self._bucket, key)
        self._ledger[key].check(seen.versions)

        # A query involves every node.
        if self.random.random() < 0.1:
            terms = self._bucket.query_terms("version_bin", f"{key}/", f"{key}/~")
            self._ledger[key].check({int(str(term).removeprefix(f"{key}/")) for term, _ in terms})
        return seen

    def write(self, key: str, seen: Seen) -> None:
        # Without a context, the client would read one, and so replace the first write.
        for _ in range(self.random.choice([1, 2]) if seen.context else 1):
            with self._ledger[key].write(seen.versions) as version:
                indexes = {"version_bin": f"{key}/{version}"}
                self._bucket.set(key, value_of(key, version), context=seen.context, indexes=indexes)


def _get(bucket: rondel.Bucket[Any], key: str) -> Seen:
    try:
        entry = bucket.get(key)
    except rondel.SiblingsError as error:
        return Seen({version_of(key, sibling.raw) for sibling in error.siblings}, error.context)
    return Seen({version_of(key, entry.raw)}, entry.context) if entry else Seen(set(), None)


def _imported_key(number: int) -> str:
    return f"{number:010}"
