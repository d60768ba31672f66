"""Pauses, kills and cut links, one at a time. Each round has every kind, in a random order."""

import random
import signal
import time
from collections.abc import Callable
from pathlib import Path

from .cluster import FullCluster
from .history import Clock

#: Longer than a node waits before it forwards a put again, but too short for its peers to mark it down.
SHORT_PAUSE_S = (1.0, 3.0)
#: Longer than any client waits before it turns to another node.
LONG_PAUSE_S = (12.0, 60.0)
DOWNTIME_S = (0.5, 3.0)
CUT_S = (2.0, 6.0)
#: The time between faults, in which the clients return to the node.
RECOVERY_S = 2.0


class Faults:
    def __init__(
        self, cluster: FullCluster, clock: Clock, seconds: int, seed: int, on_pause: Callable[[], object]
    ) -> None:
        self._cluster = cluster
        self._clock = clock
        self._seconds = seconds
        self._on_pause = on_pause
        self._random = random.Random(seed)
        self._kinds = {
            "short pause": self._pause_briefly,
            "long pause": self._pause_for_long,
            "kill": self._kill,
            "cut": self._cut,
        }
        self.counts = dict.fromkeys(self._kinds, 0)

    def run(self) -> None:
        """Injects faults until the time is up and each kind has occurred. All are healed when it returns."""
        while True:
            for kind in self._random.sample(list(self._kinds), len(self._kinds)):
                time.sleep(RECOVERY_S)
                if self._clock.now_s() >= self._seconds and all(self.counts.values()):
                    return

                self._kinds[kind](self._random.choice(self._cluster.hosts))
                self.counts[kind] += 1

    def _pause_briefly(self, host: int) -> None:
        self._pause(host, self._random.uniform(*SHORT_PAUSE_S))

    def _pause_for_long(self, host: int) -> None:
        shortest_s, longest_s = LONG_PAUSE_S
        # One pause must not take up a short run.
        longest_s = max(shortest_s, min(longest_s, self._seconds / 5))
        self._pause(host, self._random.triangular(shortest_s, longest_s, shortest_s))

    def _pause(self, host: int, seconds: float) -> None:
        self._log(f"node{host} pauses")
        self._cluster.signal(host, signal.SIGSTOP)
        self._on_pause()
        time.sleep(seconds)

        self._cluster.signal(host, signal.SIGCONT)
        self._log(f"node{host} resumes")

    def _kill(self, host: int) -> None:
        self._log(f"node{host} is killed")
        self._cluster.kill(host)
        time.sleep(self._random.uniform(*DOWNTIME_S))

        self._cluster.start(host)
        self._cluster.wait_until_ready(host)
        self._log(f"node{host} is ready")

    def _cut(self, host: int) -> None:
        # The nodes route around a single cut link, whereas an isolated node still accepts clients.
        others = [other for other in self._cluster.hosts if other != host]
        peers = self._random.sample(others, self._random.choice([1, len(others), len(others)]))

        self._log(f"node{host} is cut off from {sorted(peers)}")
        for peer in peers:
            self._cluster.network.cut(host, peer)
        time.sleep(self._random.uniform(*CUT_S))

        self._cluster.network.heal()
        self._log(f"node{host} is connected")

    def _log(self, event: str) -> None:
        with Path("faults.log").open("a") as log:
            print(f"{self._clock.now_s():.3f} s: {event}", file=log)
