"""Five nodes in memory cgroups, and a spare host for a sixth."""

import shutil
import time
from pathlib import Path

from ..cluster import PORTS
from ..histories.cluster import FullCluster
from .cgroups import Cgroup

MEMBERS = (1, 2, 3, 4, 5)
SPARE = 6
HOSTS = (*MEMBERS, SPARE)
#: The library that shifts a clock makes each reading of it a system call, so only one node has it.
WRONG_CLOCK_HOST = 5

MIB = 2**20
#: docs/operating/production.md asks for at least 512 MiB, and for 1 GiB on top of that for search.
NODE_MEMORY_BYTES = 512 * MIB
MEMORY_LIMIT_BYTES = NODE_MEMORY_BYTES + 1024 * MIB

CRDT_TYPES = {"counters": "counter", "sets": "set", "maps": "map"}


class LimitedCluster(FullCluster):
    #: Some commands move or read all data of a node.
    COMMAND_TIMEOUT_S = 1800

    def __init__(self, program: Path, cgroups: dict[int, Cgroup]) -> None:
        super().__init__(program, HOSTS)
        self.hosts = MEMBERS
        self.cgroups = cgroups
        #: The monotonic times at which each node has started.
        self.starts: dict[int, list[float]] = {host: [] for host in HOSTS}

        for host in HOSTS:
            self.launchers[host] = cgroups[host].launcher()
            # By default, replaced S3 objects would pile up for the first hour.
            self.settings[host] |= {"node.memory_bytes": str(NODE_MEMORY_BYTES), "s3.keep_replaced_s": "60"}
            self.hang_disk(host, False)
        self.shift_clock(WRONG_CLOCK_HOST, 0)

    def prepare(self) -> dict[str, str]:
        for name, datatype in CRDT_TYPES.items():
            self.administer(
                "bucket-type", "create", name, f"datatype={datatype}", "pr=2", "pw=2", "--activate"
            )
        return super().prepare()

    def start(self, host: int, *flags: str) -> None:
        self.starts[host].append(time.monotonic())
        super().start(host, *flags)

    def wipe(self, host: int) -> None:
        shutil.rmtree(self.settings[host]["node.dir"])

    def admin_address(self, host: int) -> str:
        return f"{self.network.addresses[host]}:{PORTS['admin']}"

    def start_missing(self) -> list[int]:
        """Starts the members that do not run, and returns them."""
        running = [host for host, process in self._processes.items() if process.poll() is None]
        missing = [host for host in self.hosts if host not in running]
        for host in missing:
            self.start(host)
        return missing
