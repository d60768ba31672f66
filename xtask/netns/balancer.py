"""HAProxy on the router, with the configuration that the manual prints."""

import csv
import re
import socket
import subprocess
from collections.abc import Iterable
from pathlib import Path

from .network import Network
from .polling import wait_until
from .sandbox import REPOSITORY

MANUAL = REPOSITORY / "docs/operating/production.md"
ADDRESS = "127.0.0.1"
STATS_SOCKET = "/run/haproxy.sock"
# Without a limit, HAProxy sizes its tables by the limit on open files.
CONNECTIONS_MAX = 4000


class Balancer:
    """Listens at `ADDRESS`, on the servers' own ports."""

    def __init__(self, configuration: str) -> None:
        Path("haproxy.cfg").write_text(f"global\n    stats socket {STATS_SOCKET}\n\n{configuration}")
        with Path("haproxy.log").open("wb") as log:
            command = ["haproxy", "-db", "-n", str(CONNECTIONS_MAX), "-f", "haproxy.cfg"]
            process = subprocess.Popen(command, stdout=log, stderr=log)

        def has_started() -> bool:
            assert process.poll() is None, Path("haproxy.log").read_text()
            return Path(STATS_SOCKET).exists()

        wait_until("HAProxy has started", has_started)

    def preferred(self, section: str) -> set[str]:
        """Returns the servers of a section that are up, without the backups."""
        with socket.socket(socket.AF_UNIX) as stats:
            stats.connect(STATS_SOCKET)
            stats.sendall(b"show stat -1 4 -1\n")
            servers = list(csv.DictReader(stats.makefile()))

        own = (server for server in servers if server["# pxname"] == section and server["bck"] == "0")
        return {server["svname"] for server in own if server["status"].startswith("UP")}

    def wait_until_it_prefers(self, hosts: Iterable[int], section: str = "http") -> None:
        names = {f"node{host}" for host in hosts}
        wait_until(f"HAProxy prefers {sorted(names)} for {section}", lambda: self.preferred(section) == names)


def rondel_configuration(network: Network) -> str:
    """Returns the manual's configuration for a network. Further hosts get the lines of node3."""
    lines = []
    for line in _read_manual().splitlines():
        lines.append(line)
        if "node3" in line:
            for host in network.hosts[3:]:
                lines.append(line.replace("node3", f"node{host}").replace("192.0.2.3", f"192.0.2.{host}"))

    addresses = {**network.addresses, 10: ADDRESS}
    return re.sub(r"192\.0\.2\.(\d+)", lambda match: addresses[int(match[1])], "\n".join(lines)) + "\n"


def etcd_configuration(network: Network, port: int) -> str:
    """Returns the manual's defaults, with etcd's own health check."""
    defaults, _, _ = _read_manual().partition("\n\n")
    servers = "".join(f"    server node{host} {ip}:{port} check\n" for host, ip in network.addresses.items())
    return f"{defaults}\n\nlisten http\n    bind {ADDRESS}:{port}\n    option httpchk GET /health\n{servers}"


def _read_manual() -> str:
    block = re.search(r"^```\n(defaults\n.*?)^```", MANUAL.read_text(), re.DOTALL | re.MULTILINE)
    assert block, f"{MANUAL} has no configuration"
    return block[1]
