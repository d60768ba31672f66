"""The progress lines and failed checks of a run. They go to standard output and to report.txt."""

import threading
import time
import traceback
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

#: One fault can fail a check thousands of times. The rest is only counted.
PRINTED_PER_CHECK_MAX = 20


class Report:
    def __init__(self) -> None:
        self.failures: Counter[str] = Counter()
        self._lock = threading.RLock()

    def say(self, text: str) -> None:
        # The time is in UTC, as in the nodes' logs.
        line = f"{time.strftime('%H:%M:%S', time.gmtime())} {text}"
        with self._lock, Path("report.txt").open("a") as file:
            print(line)
            print(line, file=file)

    def fail(self, check: str, text: str) -> None:
        with self._lock:
            self.failures[check] += 1
            if self.failures[check] <= PRINTED_PER_CHECK_MAX:
                self.say(f"FAILED {check}: {text}")

    @contextmanager
    def checking(self, check: str) -> Iterator[None]:
        """Records an exception as a failure, so that the run goes on."""
        try:
            yield
        except AssertionError as error:
            self.fail(check, str(error) or traceback.format_exc())
        except Exception:
            self.fail(check, traceback.format_exc())
