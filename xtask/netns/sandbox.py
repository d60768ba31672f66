"""Runs a function in new network, mount and PID namespaces.

No packet can leave them. When the function returns, the kernel ends its processes and removes its
interfaces, firewall rules and mounts, so nothing else in this package cleans up.
"""

import os
import pickle
import resource
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
TARGET = REPOSITORY / os.environ.get("CARGO_TARGET_DIR", "target")


def run(name: str, job: Callable[[], None]) -> bool:
    """Runs a picklable job in an empty directory, prints its output, and returns whether it succeeded."""
    directory = TARGET / "netns" / name
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)

    result = run_in(directory, job, subprocess.PIPE)
    print(result.stdout.decode(errors="replace"), end="", flush=True)
    if result.returncode == 0:
        shutil.rmtree(directory)
    else:
        print(f"the logs and data of {name} are in {directory}", flush=True)
    return result.returncode == 0


def run_in(
    directory: Path, job: Callable[[], None], output: int | None = None
) -> subprocess.CompletedProcess[bytes]:
    """Runs a picklable job in a directory. By default, its output appears at once."""
    as_root = [] if os.geteuid() == 0 else ["--user", "--map-root-user"]
    unshare = ["unshare", *as_root, "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
    # The caller's variables could configure the nodes, or name a proxy or a profile.
    variables = {
        key: os.environ[key] for key in ("PATH", "PYTHONPATH", "LD_LIBRARY_PATH") if key in os.environ
    }
    return subprocess.run(
        ["setpriv", "--pdeathsig=KILL", *unshare, sys.executable, "-Bum", __name__],
        input=pickle.dumps(job),
        stdout=output,
        stderr=subprocess.STDOUT,
        cwd=directory,
        env={**variables, "HOME": str(directory)},
    )


def _run_inside() -> None:
    # A new namespace may have the kernel's fallback tunnel devices, but it has no routes.
    if os.getpid() != 1 or subprocess.check_output(["ip", "route", "show", "table", "all"]):
        sys.exit("error: this process is not in new namespaces")

    # PID 1 ignores signals for which it has no handler.
    signal.signal(signal.SIGTERM, lambda *_: os._exit(1))
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    # `ip netns` keeps its names in /run. This also hides the sockets of the machine's own resolvers.
    subprocess.run(["mount", "-t", "tmpfs", "run", "/run"], check=True)

    pickle.load(sys.stdin.buffer)()


if __name__ == "__main__":
    _run_inside()
