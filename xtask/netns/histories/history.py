"""The records of a run, in the form that xtask/history/examples/histories/verdict.rs reads."""

import json
import time
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from .stores import Operation, Store

#: Touch N sets a TTL of N times this, so a value's expiry tells which touch it is from.
TOUCH_UNIT_S = 1_000_000


class Clock:
    """The time since the start of the load."""

    def __init__(self) -> None:
        self._start = time.monotonic()

    def now_s(self) -> float:
        return time.monotonic() - self._start


@dataclass
class Call:
    client: str
    invoked_s: float
    completed_s: float
    action: dict[str, Any]
    error: str | None


@dataclass
class KeyHistory:
    store: Store
    key: str
    calls: list[Call] = field(default_factory=list)
    #: The writes that have begun. Each takes its number from this.
    writes: int = 0

    def action(self, operation: Operation, number: int, result: Any) -> dict[str, Any]:
        """Describes a call with the result of its driver, which is `None` after an error."""
        match operation:
            case "put":
                return {"name": "put", "value": number}
            case "delete":
                return {"name": "delete"}
            case "touch":
                return {"name": "touch", "number": number, "was_found": bool(result)}
            case "add":
                return {"name": "add", "place": number, "sum": result}
            case "get" if "add" in self.store.writes:
                return {"name": "get_sum", "sum": result["value"] if result else 0}
            case "get":
                found = result or {}
                expires_at = found.get("expires_at")
                touch = round((expires_at - time.time()) / TOUCH_UNIT_S) if expires_at else None
                return {"name": "get", "value": found.get("value"), "touch": touch}


def argument(operation: Operation, number: int) -> int:
    """Returns the value, TTL or addend of a key's write with this number."""
    return {"touch": number * TOUCH_UNIT_S, "add": int(10**number)}.get(operation, number)


def save(histories: list[KeyHistory], path: Path) -> None:
    with path.open("w") as file:
        for history in histories:
            record = {
                "store": history.store.name,
                "key": history.key,
                "is_linearizable": history.store.is_linearizable,
                "calls": [asdict(call) for call in sorted(history.calls, key=lambda call: call.invoked_s)],
            }
            print(json.dumps(record), file=file)
