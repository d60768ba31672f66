"""The clients of keys with one value: last-write-wins, search, a feed, consistent keys and transactions."""

import threading
from abc import abstractmethod
from collections import defaultdict
from typing import Any

import rondel

from .ledger import ABSENT, Register, value_of, version_of
from .load import BACKOFF_S, Client
from .report import Report

DELETE_SHARE = 0.1


class RegisterClient(Client):
    is_linearizable = True

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.ledger = {key: Register(self.is_linearizable) for key in self.keys()}

    def read(self, key: str) -> Any:
        version, context = self.get(key)
        self.ledger[key].check(version)
        return context

    def write(self, key: str, seen: Any) -> None:
        with self.ledger[key].write(is_delete=bool(seen) and self.random.random() < DELETE_SHARE) as version:
            if version == ABSENT:
                self.delete(key, seen)
            else:
                self.put(key, version, seen)

    @abstractmethod
    def get(self, key: str) -> tuple[int, Any]:
        """Returns the key's version, and a context that is false if the key is absent."""

    @abstractmethod
    def put(self, key: str, version: int, context: Any) -> None: ...

    @abstractmethod
    def delete(self, key: str, context: Any) -> None: ...


class LastWriteWins(RegisterClient):
    """Writes with the context of its read, which replaces a value whatever the clocks say."""

    name = "last-write-wins"
    weight = 15
    is_linearizable = False
    bucket_type = "last_write_wins"

    def __init__(self, connection: rondel.Client, seed: int) -> None:
        super().__init__(seed)
        self.connection = connection
        self.bucket = connection.bucket(self.name, type=self.bucket_type)

    def get(self, key: str) -> tuple[int, Any]:
        entry = self.bucket.get(key)
        return self.version_in(key, entry), entry and entry.context

    def put(self, key: str, version: int, context: Any) -> None:
        self.bucket.set(key, value_of(key, version), context=context)

    def delete(self, key: str, context: Any) -> None:
        self.bucket.delete(key, context=context)

    def version_in(self, key: str, entry: rondel.Entry | None) -> int:
        return version_of(key, entry.raw) if entry else ABSENT


class Search(LastWriteWins):
    name = "search"
    weight = 3
    key_count = 100

    def __init__(self, connection: rondel.Client, seed: int) -> None:
        super().__init__(connection, seed)
        self._index = connection.search_index(self.name)
        self._index.create()
        self._index.attach(self.name, type=self.bucket_type)

    def read(self, key: str) -> Any:
        version, context = self.get(key)
        self.ledger[key].check(version)

        # An index that has missed the last write lacks this word.
        result = self._index.search(f"word:{key}v{version}")
        found = [hit.key for hit in result.hits]
        is_excused = result.stale or (not found and self.ledger[key].in_doubt)
        assert is_excused or found == [key] * bool(version), f"a search for version {version} found {found}"
        return context

    def put(self, key: str, version: int, context: Any) -> None:
        self.bucket.set(key, {"word": f"{key}v{version}"}, context=context)

    def version_in(self, key: str, entry: rondel.Entry | None) -> int:
        number = entry.value["word"].removeprefix(f"{key}v") if entry else str(ABSENT)
        assert number.isdigit(), f"{number} was never written"
        return int(number)


class Feed(LastWriteWins):
    """A consumer keeps a copy of the bucket, which must end up right."""

    name = "feed"
    weight = 10

    def __init__(self, connection: rondel.Client, seed: int, report: Report) -> None:
        super().__init__(connection, seed)
        self._report = report
        self._copy: defaultdict[str, int] = defaultdict(int)
        self._highest: defaultdict[str, int] = defaultdict(int)
        self._feed = connection.feed(self.name)
        self._feed.create(self.name, type=self.bucket_type)

        self._stop = threading.Event()
        self._consumer = threading.Thread(target=self._follow, daemon=True)
        self._consumer.start()

    def read_finally(self, key: str) -> None:
        if self._consumer.is_alive():
            self._stop.set()
            self._consumer.join()
        if self._stop.is_set():
            self._consume()
            self._stop.clear()

        self.read(key)
        try:
            self.ledger[key].check(self._copy[key])
        except AssertionError as error:
            raise AssertionError(f"the consumer's copy is wrong: {error}") from None

    def _follow(self) -> None:
        while not self._stop.wait(BACKOFF_S):
            with self._report.checking("feed"):
                try:
                    self._consume()
                except rondel.RondelError as error:
                    if not error.retryable and not error.outcome_unknown:
                        raise

    def _consume(self) -> None:
        with self._feed.read(idle=0) as reader:
            for change in reader:
                with self._report.checking("order of the feed"):
                    self._apply(str(change.key), self.version_in(str(change.key), change.entry))

    def _apply(self, key: str, version: int) -> None:
        self._copy[key] = version
        self.ledger[key].check_written([version])

        highest = self._highest[key]
        self._highest[key] = max(highest, version)
        # A write in doubt may take effect after a later one.
        is_in_order = (
            version == ABSENT or version >= highest or {version, highest} & self.ledger[key].in_doubt
        )
        assert is_in_order, f"{key}: version {version} came after {highest}"


class Consistent(LastWriteWins):
    name = "consistent"
    weight = 10
    is_linearizable = True
    bucket_type = "consistent"

    def write(self, key: str, seen: Any) -> None:
        try:
            super().write(key, seen)
        except rondel.ConflictError:
            assert self.ledger[key].in_doubt, "a write met a conflict, although no other was under way"

    def put(self, key: str, version: int, context: Any) -> None:
        self.bucket.compare_and_set(key, value_of(key, version), context)

    def delete(self, key: str, context: Any) -> None:
        self.bucket.compare_and_delete(key, context)


class Transactions(Consistent):
    """Each key of the ledger stands for two, which change together."""

    name = "transactions"
    weight = 3
    key_count = 100

    def get(self, key: str) -> tuple[int, Any]:
        entries = self.connection.read_together((self.bucket, half) for half in _halves(key))
        versions = {self.version_in(key, entry) for entry in entries}
        assert len(versions) == 1, f"found half a transaction, with the versions {versions}"
        return versions.pop(), [entry.context for entry in entries if entry]

    def put(self, key: str, version: int, context: Any) -> None:
        self.connection.commit(
            rondel.Put(self.bucket, half, value_of(key, version), expect=expected)
            for half, expected in zip(_halves(key), context or ["absent"] * 2, strict=True)
        )

    def delete(self, key: str, context: Any) -> None:
        self.connection.commit(
            rondel.Delete(self.bucket, half, expect=expected)
            for half, expected in zip(_halves(key), context, strict=True)
        )


def _halves(key: str) -> tuple[str, str]:
    return f"{key}-left", f"{key}-right"
