"""The processes of a store's cluster, one on each host."""

import signal
import subprocess
from abc import ABC, abstractmethod

from .network import Network
from .polling import WAIT_MAX_S, wait_until

# A start takes well under a second.
READY_POLL_PAUSE_S = 0.05


class Members(ABC):
    """`hosts` lists the members. The network may have further hosts."""

    EXIT_CODE_AFTER_SIGTERM = 0

    def __init__(self, network: Network) -> None:
        self.network = network
        self.hosts = network.hosts
        self._processes: dict[int, subprocess.Popen[bytes]] = {}

    @abstractmethod
    def start(self, host: int) -> None: ...

    @abstractmethod
    def wait_until_dispensable(self, host: int) -> None:
        """Waits as an operator should before stopping a member."""

    @abstractmethod
    def wait_until_connected(self) -> None: ...

    def stop(self, host: int) -> None:
        process = self._processes.pop(host)
        process.send_signal(signal.SIGTERM)
        code = process.wait(WAIT_MAX_S)
        assert code == self.EXIT_CODE_AFTER_SIGTERM, f"the member on host{host} has exited with {code}"

    def restart(self, host: int) -> None:
        self.stop(host)
        self.start(host)
        self.wait_until_ready(host)

    def signal(self, host: int, number: signal.Signals) -> None:
        assert self._is_running(host)
        self._processes[host].send_signal(number)

    def kill(self, host: int) -> None:
        self.signal(host, signal.SIGKILL)
        self._processes.pop(host).wait()

    def wait_until_ready(self, host: int) -> None:
        wait_until(f"the member on host{host} is ready", lambda: self._is_ready(host), READY_POLL_PAUSE_S)

    def pids(self) -> list[int]:
        return [process.pid for process in self._processes.values()]

    @abstractmethod
    def _is_ready(self, host: int) -> bool: ...

    def _is_running(self, host: int) -> bool:
        """Fails instead of returning false, because a wait for a member that has exited is futile."""
        assert self._processes[host].poll() is None, self.network.log(host).read_text()[-2000:]
        return True
