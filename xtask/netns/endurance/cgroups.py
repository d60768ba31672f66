"""A memory cgroup for each node, beneath that of this process, in version 1 or 2.

The limit covers the page cache too, so a node can't keep more of its files in memory than that.
"""

import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from ..polling import wait_until

MOUNT = Path("/sys/fs/cgroup")


class Cgroup(NamedTuple):
    path: Path
    is_v1: bool

    def launcher(self) -> list[str]:
        """Returns the words that run the command after them in this cgroup."""
        return ["sh", "-c", 'echo 0 >"$0" && exec "$@"', str(self.path / "cgroup.procs")]

    def anonymous_bytes(self) -> int:
        return self._read("memory.stat", "rss" if self.is_v1 else "anon")

    def oom_kills(self) -> int:
        return self._read("memory.oom_control" if self.is_v1 else "memory.events", "oom_kill")

    def limit(self, limit_bytes: int) -> None:
        (self.path / ("memory.limit_in_bytes" if self.is_v1 else "memory.max")).write_text(str(limit_bytes))
        swap = self.path / ("memory.swappiness" if self.is_v1 else "memory.swap.max")
        if swap.exists():
            swap.write_text("0")

    def _read(self, file: str, field: str) -> int:
        return int(dict(map(str.split, (self.path / file).read_text().splitlines()))[field])


@contextmanager
def create(hosts: Sequence[int], limit_bytes: int) -> Iterator[dict[int, Cgroup]]:
    """Yields each host's cgroup. Removes them once their processes have ended."""
    own = _own()
    prefix = f"endurance-{os.getpid()}"
    groups = {host: Cgroup(own.path / f"{prefix}-node{host}", own.is_v1) for host in hosts}

    with ExitStack() as undo:
        try:
            if not own.is_v1:
                _enable_controller(own.path, own.path / prefix, undo)
            for group in groups.values():
                group.path.mkdir()
                undo.callback(_remove, group.path)
                group.limit(limit_bytes)
        except OSError as error:
            advice = "run as root, and with cgroup v2 under `systemd-run --scope -p Delegate=yes`"
            sys.exit(f"error: can't create memory cgroups in {own.path} ({error}): {advice}")
        yield groups


def _own() -> Cgroup:
    entries = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    paths = {controllers: path.lstrip("/") for _, controllers, path in entries}
    if "memory" in paths:
        return Cgroup(MOUNT / "memory" / paths["memory"], is_v1=True)
    return Cgroup(MOUNT / paths[""], is_v1=False)


def _enable_controller(own: Path, leaf: Path, undo: ExitStack) -> None:
    """In version 2, only a cgroup without processes can limit its children, so this one moves to a leaf."""
    control = own / "cgroup.subtree_control"
    if "memory" in control.read_text().split():
        return

    leaf.mkdir()
    undo.callback(_remove, leaf)
    (leaf / "cgroup.procs").write_text("0")
    undo.callback((own / "cgroup.procs").write_text, "0")
    control.write_text("+memory")
    undo.callback(control.write_text, "-memory")


def _remove(path: Path) -> None:
    def try_to_remove() -> bool:
        try:
            path.rmdir()
        except OSError:
            return False
        return True

    wait_until(f"{path} has no processes", try_to_remove)
