"""The clients of counters, maps and sets. Their bucket types have `pr` and `pw` of 2, so no read is stale."""

import threading
from collections import defaultdict

import rondel

from .ledger import Count, Elements
from .load import Client

SET_ELEMENTS = 8


class Counters(Client):
    name = "counters"
    weight = 10
    key_count = 100

    def __init__(self, connection: rondel.Client, seed: int) -> None:
        super().__init__(seed)
        self.connection = connection
        self.ledger: defaultdict[str, Count] = defaultdict(Count)

    def read(self, key: str) -> None:
        self.ledger[key].check(self.connection.counter(self.name, key).get())

    def write(self, key: str, seen: None) -> None:
        with self.ledger[key].increment():
            self.connection.counter(self.name, key).increment()


class Maps(Counters):
    """The operations of one request apply together, so a map's two counters mirror each other."""

    name = "maps"
    weight = 5

    def read(self, key: str) -> None:
        fields = self.connection.map(self.name, key).get()
        count = fields.get("up_counter", 0)
        self.ledger[key].check(count)
        assert fields == (_fields(key, count) if count else {}), f"found a part of an update in {fields}"

    def write(self, key: str, seen: None) -> None:
        with self.ledger[key].increment():
            self.connection.map(self.name, key).update(_fields(key, 1))


class Sets(Client):
    """Adds new elements, and removes the oldest."""

    name = "sets"
    weight = 5
    key_count = 20

    def __init__(self, connection: rondel.Client, seed: int, in_event: threading.Event) -> None:
        super().__init__(seed)
        self._connection = connection
        self._in_event = in_event
        self._ledger: defaultdict[str, Elements] = defaultdict(Elements)

    def read(self, key: str) -> set[int]:
        elements = set(map(int, self._connection.crdt_set(self.name, key).get()))
        self._ledger[key].check(elements)
        return elements

    def write(self, key: str, seen: set[int]) -> None:
        stored = self._connection.crdt_set(self.name, key)
        ledger = self._ledger[key]
        if len(seen) >= SET_ELEMENTS:
            with ledger.remove(min(seen)):
                stored.remove(str(min(seen)))
            return

        with ledger.add() as element:
            stored.add(str(element))
        # The client may have retried, and its first attempt may arrive after the removal.
        if self._in_event.is_set():
            ledger.in_doubt.add(element)


def _fields(key: str, count: int) -> dict[str, object]:
    return {"up_counter": count, "inner_map": {"down_counter": -count}, "key_register": key}
