"""A cluster of Rondel, with the node `nodeH` on each host H."""

import json
import re
import subprocess
import uuid
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from .members import Members
from .network import Network
from .polling import WAIT_MAX_S, Request, Response, send, wait_until

PORTS = {"admin": 8093, "http": 8098, "cluster": 8099, "bulk": 8100}
BUCKET = "test"
COUNTERS = "counters"


@dataclass
class BucketType:
    """The keys of one bucket type, as the keyspace of a load."""

    name: str
    port: int = PORTS["http"]

    def put(self, key: str, value: bytes, query: str = "") -> Request:
        return Request("PUT", self.get(key).path + query, value)

    def get(self, key: str) -> Request:
        return Request("GET", f"/types/{self.name}/buckets/{BUCKET}/keys/{key}")

    def value_of(self, body: bytes) -> bytes:
        return body


ORDINARY = BucketType("default")
CONSISTENT = BucketType("consistent")


class Cluster(Members):
    """Changes of `program`, `settings` and `launchers` apply when a node next starts."""

    COMMAND_TIMEOUT_S = WAIT_MAX_S

    def __init__(self, network: Network, program: Path) -> None:
        super().__init__(network)
        self.program = program
        self.settings: dict[int, dict[str, str]] = {}
        #: The words before a node's command. They must end by executing it.
        self.launchers: dict[int, list[str]] = {host: [] for host in self.hosts}
        #: Each node's preloaded libraries, with the variable that controls each.
        self._libraries: dict[int, dict[str, str]] = {host: {} for host in self.hosts}

        for host in self.hosts:
            self.settings[host] = {
                "node.name": f"node{host}",
                "node.dir": f"node{host}",
                "advertise.host": network.addresses[host],
                **{f"listen.{listener}": f"0.0.0.0:{port}" for listener, port in PORTS.items()},
            }

    def form(self) -> None:
        """Starts all nodes, and waits until each accepts ordinary and consistent writes."""
        token = Path("node1/join-token")
        self.start(1, f"--founders={len(self.hosts)}")
        wait_until("node1 has issued a join token", lambda: self._is_running(1) and token.exists())
        for host in self.hosts[1:]:
            self.start(host, f"--join=@{token}")
        self.wait_until_connected()

        self.administer("bucket-type", "create", CONSISTENT.name, "consistent=true", "--activate")
        wait_until("all nodes accept consistent writes", lambda: self._all_accept(CONSISTENT))

    def start(self, host: int, *flags: str) -> None:
        settings = [f"--set={key}={value}" for key, value in self.settings[host].items()]
        libraries = self._libraries[host]
        variables = [f"LD_PRELOAD={':'.join(libraries)}", *libraries.values()]
        command = [*self.launchers[host], "env", *variables, str(self.program), "start", *settings, *flags]
        self._processes[host] = self.network.spawn(host, command)

    def add(self, host: int) -> None:
        """Joins a further node, and waits until it has its data."""
        self.start(host, f"--join={self.administer('cluster', 'token').strip()}")
        self.wait_until_ready(host)
        self.hosts = [*self.hosts, host]

        self.administer("cluster", "plan")
        self.administer("cluster", "commit")
        self.administer("transfers", "--wait")

    def decommission(self, host: int) -> None:
        """Removes a node, and waits until it has exited."""
        self.administer("cluster", "decommission", f"node{host}")
        assert self._processes.pop(host).wait(WAIT_MAX_S) == 0
        self.hosts = [other for other in self.hosts if other != host]

    def administer(self, *words: str, host: int = 1) -> str:
        """Runs a command that must succeed, and returns its output."""
        done = self._command(host, *words)
        assert done.returncode == 0, f"rondel {' '.join(words)}: {done.stderr}"
        return done.stdout

    def shift_clock(self, host: int, offset_s: int) -> None:
        """Sets the error of a node's wall clock. The first call must precede the node's start."""
        staged = Path("clock.new")
        staged.symlink_to(str(offset_s))
        link = staged.replace(f"clock{host}").absolute()
        self._preload(host, "wrong_clock", f"CLOCK_OFFSET_LINK={link}")

    def hang_disk(self, host: int, hangs: bool) -> None:
        """Sets whether a node's syncs hang. The first call must precede the node's start."""
        marker = Path(f"hung-disk{host}").absolute()
        if hangs:
            marker.touch()
        else:
            marker.unlink(missing_ok=True)
        self._preload(host, "hung_disk", f"HUNG_DISK_FILE={marker}")

    def send(self, host: int, request: Request, listener: str = "http") -> Response:
        return send(self.network.addresses[host], PORTS[listener], request)

    def metric(self, host: int, name: str) -> float:
        """Returns the sum of a metric's series."""
        text = self.send(host, Request("GET", "/metrics"), "admin").body.decode()
        values = re.findall(rf"^{name}(?:{{.*}})? (\S+)$", text, re.MULTILINE)
        assert values, f"node{host} does not report {name}"
        return sum(map(float, values))

    def findings(self, rule: str) -> list[str]:
        """Returns what `doctor` says under a rule. Its whole report stays in doctor.json."""
        doctor = self._command(2, "doctor", "--format=json")
        assert doctor.stdout, doctor.stderr
        Path("doctor.json").write_text(doctor.stdout)

        report: list[dict[str, Any]] = json.loads(doctor.stdout)["findings"]
        return [finding["what"] for finding in report if finding["rule"] == rule]

    def wait_for_finding(self, rule: str, *hosts: int) -> None:
        """Waits until one finding of a rule names the nodes of all these hosts."""
        names = [f"node{host}" for host in hosts]
        wait_until(
            f"doctor reports {rule} for {names}",
            lambda: any(all(name in text for name in names) for text in self.findings(rule)),
        )

    def wait_until_dispensable(self, host: int) -> None:
        self.administer("cluster", "may-stop", f"node{host}", "--wait")

    def wait_until_connected(self) -> None:
        wait_until("all nodes are ready", lambda: all(map(self._is_ready, self.hosts)))
        wait_until("each node writes to all owners", lambda: self._all_accept(ORDINARY, "?pw=all"))

    def _all_accept(self, keys: BucketType, query: str = "") -> bool:
        return all(
            self.send(host, keys.put(uuid.uuid4().hex, b"1", query)).status == 204 for host in self.hosts
        )

    def _is_ready(self, host: int) -> bool:
        return self._is_running(host) and self.send(host, Request("GET", "/health"), "admin").status == 200

    def _preload(self, host: int, name: str, variable: str) -> None:
        library = Path(f"{name}.so").absolute()
        if not library.exists():
            source = Path(__file__).with_name(f"{name}.c")
            subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True)
        self._libraries[host][str(library)] = variable

    def _command(self, host: int, *words: str) -> subprocess.CompletedProcess[str]:
        admin = f"--admin={self.network.addresses[host]}:{PORTS['admin']}"
        return subprocess.run(
            [self.program, *words, admin], capture_output=True, text=True, timeout=self.COMMAND_TIMEOUT_S
        )
