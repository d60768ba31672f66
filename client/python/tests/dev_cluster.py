"""Runs `rondel dev` for the tests."""

import contextlib
import json
import os
import random
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

PACKAGE = Path(__file__).resolve().parents[1]
REPOSITORY = PACKAGE.parents[1]
RONDEL = Path(os.environ.get("RONDEL", REPOSITORY / "target/debug/rondel")).resolve()

#: Candidates for `--base-port`, below the ports that the kernel gives to outgoing connections.
#: Each has room for four nodes.
BASE_PORTS = range(22100, 22860, 40)


class DevCluster:
    """A running cluster in `home/rondel-dev`."""

    def __init__(self, home: Path) -> None:
        self.home = home
        nodes = json.loads((home / "rondel-dev/cluster.json").read_text())["nodes"]
        self.urls = [f"http://{node['http']}" for node in nodes]
        self.admin_url = f"http://{nodes[0]['admin']}"
        #: Names this cluster to subprocesses, so that none can fall back to the default ports.
        self.environment = os.environ | {
            "RONDEL_URL": ",".join(self.urls),
            "RONDEL_HOSTS": ",".join(node["pb"] for node in nodes),
            "RONDEL_ADMIN": ",".join(node["admin"] for node in nodes),
        }

    def run(self, *words: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        done = subprocess.run(
            [RONDEL, *words], cwd=self.home, env=self.environment, capture_output=True, text=True, timeout=60
        )
        assert not check or done.returncode == 0, done.stderr
        return done


@contextlib.contextmanager
def dev_cluster(home: Path, nodes: int, *flags: str) -> Iterator[DevCluster]:
    command = [str(RONDEL), "dev", "--nodes", str(nodes), "--base-port", str(_free_base_port()), *flags]
    log = home / "dev.log"
    with (
        log.open("w") as output,
        subprocess.Popen(command, cwd=home, stdout=output, stderr=output) as process,
    ):
        try:
            eventually(lambda: "Ctrl-C" in log.read_text() or process.poll() is not None)
            assert process.poll() is None, log.read_text()
            yield DevCluster(home)
        finally:
            process.terminate()


def eventually(condition: Callable[[], object]) -> None:
    gives_up_at = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < gives_up_at, "the condition never held"
        time.sleep(0.05)


def _free_base_port() -> int:
    for base in random.sample(BASE_PORTS, len(BASE_PORTS)):
        with contextlib.suppress(OSError):
            for port in range(base, base + BASE_PORTS.step):
                socket.create_server(("127.0.0.1", port)).close()
            return base
    raise OSError("no free ports")
