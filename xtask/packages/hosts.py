"""What the tests of the package and the image share: Debian root directories, a network, and waiting."""

import hashlib
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from kubernetes.programs import run
from netns.sandbox import TARGET

CACHE = TARGET / "packages"
HOSTS = (1, 2, 3)
# Only a hang takes this long.
PATIENCE_S = 300


def bootstrap(release: str, *options: str) -> Path:
    """Returns a tar file with a minimal Debian system, which it creates on first use."""
    digest = hashlib.sha256(" ".join(options).encode()).hexdigest()[:8]
    archive = CACHE / f"{release}-{digest}.tar"
    if not archive.exists():
        print(f"bootstrapping Debian {release}", flush=True)
        CACHE.mkdir(parents=True, exist_ok=True)
        partial = archive.with_suffix(".partial.tar")
        # As in Debian's container images, dpkg does not sync each file that it installs.
        run("mmdebstrap --variant=minbase --dpkgopt=force-unsafe-io", *options, release, partial)
        partial.rename(archive)
    return archive


def address(host: int) -> str:
    return f"192.0.2.{host}"


def connect_hosts() -> None:
    """Creates a network namespace for each host, on one bridge. The caller must be in a sandbox."""
    run("ip link add switch up type bridge")
    for host in HOSTS:
        run(f"ip netns add host{host}")
        run(f"ip link add port{host} up master switch type veth peer name eth0 netns host{host}")
        run(f"ip -netns host{host} address add {address(host)}/24 dev eth0")
        run(f"ip -netns host{host} link set eth0 up")
        run(f"ip -netns host{host} link set lo up")


def start_init(host: int, log: Path, *command: str | Path) -> tuple[subprocess.Popen[bytes], int]:
    """Runs a command that becomes `unshare --pid --fork` in a host's network. Also returns its child's id."""
    with log.open("ab") as output:
        process = subprocess.Popen(
            ["nsenter", f"--net=/run/netns/host{host}", *command],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
        )

    def child() -> str:
        assert process.poll() is None, f"{process.args!r} has ended:\n{log.read_text()}"
        if Path(f"/proc/{process.pid}/comm").read_text() != "unshare\n":
            return ""
        return Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text()

    wait_for("a process in new namespaces", child)
    return process, int(child())


def wait_for(what: str, condition: Callable[[], object]) -> None:
    give_up_at = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < give_up_at, f"gave up waiting for {what}"
        time.sleep(0.3)


def step(title: str) -> None:
    print(f"-- {title}", flush=True)
