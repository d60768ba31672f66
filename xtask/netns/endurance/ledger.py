"""What a read of one key may return, by docs/using/guarantees.md.

Each key has one writer, which numbers its writes. A value follows from its key and that version, so the
ledger holds no values. A write is in doubt from its start until it is acknowledged or refused. After any
other outcome it stays in doubt, since it may take effect "at once, later, or never".

A check that fails raises `AssertionError`.
"""

import base64
import hashlib
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

import rondel

ABSENT = 0
#: With this size, a node's share of ten million objects exceeds its memory, even if it is compressed.
VALUE_BYTES = 320


def value_of(key: str, version: int, size: int = VALUE_BYTES) -> bytes:
    label = f"{key}/{version}/".encode()
    return label + base64.b64encode(hashlib.shake_128(label).digest((size - len(label)) // 4 * 3))


def version_of(key: str, value: bytes, size: int = VALUE_BYTES) -> int:
    number = value.partition(b"/")[2].partition(b"/")[0]
    is_genuine = number.isdigit() and value == value_of(key, int(number), size)
    assert is_genuine, f"these {len(value)} bytes were never written: {value[:60]!r}"
    return int(number)


class Writes:
    """The versions of one key."""

    def __init__(self, issued: int = 0) -> None:
        self.issued = issued
        self.in_doubt: set[int] = set()
        self.refused: set[int] = set()

    def check_written(self, versions: Iterable[int]) -> None:
        unwritten = [version for version in versions if version > self.issued or version in self.refused]
        assert not unwritten, f"the versions {unwritten} were never written, or were refused"

    @contextmanager
    def _attempt(self, is_delete: bool = False) -> Iterator[int]:
        self.issued += 1
        version = ABSENT if is_delete else self.issued
        was_in_doubt = version in self.in_doubt
        self.in_doubt.add(version)

        try:
            yield version
        except rondel.RondelError as error:
            if not error.outcome_unknown and not was_in_doubt:
                self.in_doubt.remove(version)
                self.refused |= {version} - {ABSENT}
            raise
        if not was_in_doubt:
            self.in_doubt.remove(version)


class Register(Writes):
    """A key with one value: its last acknowledged one, or one in doubt."""

    def __init__(self, is_linearizable: bool) -> None:
        super().__init__()
        self._is_linearizable = is_linearizable
        self._current = ABSENT

    @contextmanager
    def write(self, is_delete: bool) -> Iterator[int]:
        with self._attempt(is_delete) as version:
            yield version
        self._current = version

    def check(self, version: int) -> None:
        is_possible = version == self._current or version in self.in_doubt
        assert is_possible, f"found version {version}, not {self._current} or one of {sorted(self.in_doubt)}"
        if self._is_linearizable:
            self._current = version


class Siblings(Writes):
    """A key that keeps each acknowledged value until a writer has read it. Older values may reappear."""

    def __init__(self, imported: int = ABSENT) -> None:
        super().__init__(imported)
        self._newest = imported
        self._unreplaced = {imported} - {ABSENT}

    @contextmanager
    def write(self, replaced: set[int]) -> Iterator[int]:
        self._unreplaced -= replaced
        with self._attempt() as version:
            yield version
        self._unreplaced.add(version)
        self._newest = version

    def check(self, versions: set[int]) -> None:
        self.check_written(versions)
        lost = self._unreplaced - versions
        is_current = not lost and max(versions, default=ABSENT) >= self._newest
        assert is_current, f"found the versions {sorted(versions)}, without {sorted(lost) or self._newest}"


class Count(Writes):
    """A counter, to which each write adds 1."""

    @contextmanager
    def increment(self) -> Iterator[int]:
        with self._attempt() as version:
            yield version

    def check(self, count: int) -> None:
        highest = self.issued - len(self.refused)
        lowest = highest - len(self.in_doubt)
        assert lowest <= count <= highest, f"counted {count}, not {lowest} to {highest}"


class Elements(Writes):
    """A set of versions, each of which is added once."""

    def __init__(self) -> None:
        super().__init__()
        self._present: set[int] = set()

    @contextmanager
    def add(self) -> Iterator[int]:
        with self._attempt() as element:
            yield element
        self._present.add(element)

    @contextmanager
    def remove(self, element: int) -> Iterator[None]:
        self._present.discard(element)
        was_in_doubt = element in self.in_doubt
        self.in_doubt.add(element)
        yield
        if not was_in_doubt:
            self.in_doubt.remove(element)

    def check(self, elements: set[int]) -> None:
        lost = self._present - elements
        extra = elements - self._present - self.in_doubt
        assert not lost, f"the set lacks {sorted(lost)}"
        assert not extra, f"the set has {sorted(extra)}, which were removed or never added"
