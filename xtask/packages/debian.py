"""Takes the package through its life on three Debian systems, each with systemd as its first process.

The systems share this machine's kernel and have no cgroup controllers. The upgrade installs the same files
under a later version.
"""

import os
import platform
import re
import shutil
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from kubernetes.programs import run
from netns import sandbox

from packages.hosts import HOSTS, PATIENCE_S, address, bootstrap, connect_hosts, start_init, step, wait_for

# The systems reach no mirror, so these include the package's dependencies.
INCLUDED = "--include=systemd,systemd-sysv,libgcc-s1,needrestart"
APT = "DEBIAN_FRONTEND=noninteractive apt-get --yes"
CONFIGURATION = "/etc/rondel/rondel.toml"
OVERRIDE = "/etc/needrestart/conf.d/rondel.conf"
LEFT_RUNNING = "The node keeps running the previous release"


def check(package: Path) -> bool:
    # The binary needs the libraries of the release that has built it.
    base = bootstrap(platform.freedesktop_os_release()["VERSION_CODENAME"], INCLUDED)
    cgroup = _own_cgroup() / f"rondel-packages-{os.getpid()}"
    cgroup.mkdir()
    try:
        return sandbox.run("debian", partial(_run, base, package, cgroup))
    finally:
        run("find", cgroup, "-depth", "-type", "d", "-delete")


class System:
    def __init__(self, host: int, base: Path, cgroup: Path) -> None:
        self.name = f"db{host}"
        self.address = address(host)
        self.root = Path(self.name).absolute()
        self.root.mkdir()
        run("tar --extract --file", base, "--directory", self.root)

        self.write("/etc/hostname", self.name)
        self.write("/etc/hosts", "127.0.0.1 localhost", *(f"{address(it)} db{it}" for it in HOSTS))
        for package in Path().glob("*.deb"):
            os.link(package, self.root / package.name)

        boot = Path(__file__).with_name("boot.sh")
        log = Path(f"{self.name}.log")
        process, self._init = start_init(host, log, "sh", boot, self.root, cgroup / self.name)

        def has_booted() -> bool:
            assert process.poll() is None, f"{self.name} does not boot:\n{log.read_text()}"
            is_systemd = Path(f"/proc/{self._init}/comm").read_text() == "systemd\n"
            return is_systemd and self.succeeds("systemctl is-active multi-user.target")

        wait_for(f"{self.name} to boot", has_booted)

    def run(self, script: str) -> str:
        """Returns all output of a shell script that must succeed."""
        result = self._attempt(script)
        assert result.returncode == 0, f"`{script}` has failed on {self.name}:\n{result.stdout}"
        return result.stdout

    def succeeds(self, script: str) -> bool:
        return self._attempt(script).returncode == 0

    def wait_for(self, script: str) -> None:
        wait_for(f"`{script}` on {self.name}", lambda: self.succeeds(script))

    def write(self, path: str, *lines: str) -> None:
        file = self.root / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text("".join(f"{line}\n" for line in lines))

    def node_pid(self) -> int:
        return int(self.run("systemctl show --property=MainPID --value rondel"))

    def _attempt(self, script: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["nsenter", f"--target={self._init}", "--all", "sh", "-ec", script],
            env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root"},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=2 * PATIENCE_S,
        )


def _run(base: Path, package: Path, cgroup: Path) -> None:
    _repack(package)
    connect_hosts()
    systems = [System(host, base, cgroup) for host in HOSTS]
    try:
        _install(systems)
        _run_single_node(systems[0])
        _keep_needrestart_away(systems[0])
        _remove(systems[0])
        _form_cluster(systems)
        _upgrade_cluster(systems)
        _rejoin_with_login(systems)
        for system in systems:
            system.run(f"{APT} purge rondel; test ! -e /etc/rondel/rondel.env")
            assert system.node_pid() == 0
    except BaseException:
        for system in systems:
            print(system.run("journalctl --unit rondel --lines 20"))
        raise


def _repack(package: Path) -> None:
    """Writes the package as first.deb, and with a later version as second.deb."""
    shutil.copy(package, "first.deb")
    run("dpkg-deb --raw-extract first.deb tree")
    control = Path("tree/DEBIAN/control")
    control.write_text(re.sub("^Version: .*", r"\g<0>+next", control.read_text(), flags=re.MULTILINE))
    run("dpkg-deb -Znone --build tree second.deb")


def _install(systems: list[System]) -> None:
    step("the installation starts nothing")
    for system in systems:
        system.run(f"{APT} install /first.deb")
        assert system.node_pid() == 0
        system.run(f"rondel config check --config {CONFIGURATION}")
        system.run("test -f /usr/share/man/man1/rondel-kv-get.1.gz")
        system.run("test -f /usr/share/rondel/prometheus/alerts.yml")
        assert "Usage: rondel kv get" in system.run("rondel help kv get")


def _run_single_node(system: System) -> None:
    step("the node starts, and the unit allows netlink")
    open_netlink = f"ExecStartPre=perl -e 'socket(S, {socket.AF_NETLINK:d}, {socket.SOCK_RAW:d}, 0) or die'"
    system.write("/etc/systemd/system/rondel.service.d/netlink.conf", "[Service]", open_netlink)
    system.run("systemctl daemon-reload; systemctl enable --now rondel")
    system.wait_for("systemctl show --property=StatusText rondel | grep serves && rondel status --health")
    system.run("rondel kv set greetings hello world")

    step("a crash is followed by a start")
    system.run(f"kill -KILL {system.node_pid()}")
    system.wait_for("systemctl is-active rondel && rondel status --health")

    step("an upgrade restarts a single node without an error, and keeps data and configuration")
    system.run(f"echo '# a line of the administrator' >> {CONFIGURATION}")
    before = system.node_pid()
    output = system.run(f"{APT} install /second.deb")
    assert "too small to spare this node" in output, output
    assert "error" not in output, output
    assert system.node_pid() != before
    system.wait_for("rondel kv get greetings hello | grep world")
    system.run(f"grep administrator {CONFIGURATION}")


def _keep_needrestart_away(system: System) -> None:
    step("an upgrade does not restart a node that it can't ask")
    before = system.node_pid()
    output = system.run(f"RONDEL_ADMIN=127.0.0.1:1 {APT} install --reinstall /second.deb")
    assert LEFT_RUNNING in output, output
    assert system.node_pid() == before

    step("needrestart restarts that node only without the package's override")
    system.run("needrestart -l -r a")
    assert system.node_pid() == before
    output = system.run(f"mv {OVERRIDE} /root; needrestart -l -r a; mv /root/rondel.conf {OVERRIDE}")
    assert system.node_pid() != before, output


def _remove(system: System) -> None:
    step("a removal keeps data and configuration")
    system.run(f"{APT} remove rondel; test -f {CONFIGURATION}; test -d /var/lib/rondel/store")
    assert not system.succeeds("systemctl is-active rondel")

    step("a purge keeps the data, and a new installation finds it")
    system.run(f"{APT} purge rondel; test ! -e /etc/rondel; test ! -e {OVERRIDE}")
    system.run(f"{APT} install /first.deb; systemctl start rondel")
    system.wait_for("rondel kv get greetings hello | grep world")
    system.run("systemctl stop rondel; rm -r /var/lib/rondel")


def _form_cluster(systems: list[System]) -> None:
    step("three nodes form a cluster from a list of peers")
    peers = ",".join(f"{system.name}:8093" for system in systems)
    for system, admin in zip(systems, ("0.0.0.0", systems[1].address, "0.0.0.0"), strict=True):
        system.write(
            CONFIGURATION,
            'node.dir = "/var/lib/rondel"',
            f'listen.admin = "{admin}:8093"',
            f'listen.cluster = "{system.address}:8099"',
            f'listen.bulk = "{system.address}:8100"',
            f'cluster.peers = "{peers}"',
            "cluster.founders = 3",
        )
    # The package must find each admin listener: one is named in the file above, and one here.
    systems[2].write("/etc/rondel/rondel.env", f"RONDEL_LISTEN_ADMIN={systems[2].address}:8093")

    for system in systems:
        system.run("systemctl enable --now rondel")
    for system in systems:
        system.wait_for(f"rondel status --health --admin {system.address}:8093")
    systems[0].run("rondel kv set greetings hello cluster")


def _upgrade_cluster(systems: list[System]) -> None:
    first, _, last = systems
    step("an upgrade waits while another node is down")
    last.run("systemctl stop rondel")
    first.wait_for("rondel cluster may-stop 2>&1 | grep 'is down'")
    before = first.node_pid()
    with ThreadPoolExecutor() as pool:
        upgrade = pool.submit(first.run, f"{APT} install /second.deb >/upgrade.log 2>&1")
        wait_for(
            "the upgrade to wait", lambda: upgrade.done() or first.succeeds("grep waiting: /upgrade.log")
        )
        assert first.node_pid() == before
        last.run("systemctl start rondel")
        upgrade.result()
    assert first.node_pid() != before, first.run("cat /upgrade.log")

    step("the upgrade restarts the other nodes in turn")
    for system in systems[1:]:
        before = system.node_pid()
        output = system.run(f"{APT} install /second.deb")
        assert system.node_pid() != before, output
    for system in systems:
        system.wait_for("rondel kv get greetings hello | grep cluster")


def _rejoin_with_login(systems: list[System]) -> None:
    step("with security on, an emptied node joins with the login in rondel.env")
    first, _, last = systems
    last.run(f"rondel cluster may-stop --wait --admin {last.address}:8093")
    first.run("echo rosebud | rondel security add-user joiner --password-stdin")
    first.run("rondel security grant rondel.administer on any to joiner; rondel security enable --closed")

    last.run("systemctl stop rondel; rm -r /var/lib/rondel")
    last.write("/etc/rondel/ca.pem", first.run("rondel security ca 2>/dev/null"))
    last.run("echo rosebud | install -m 640 -g rondel /dev/stdin /etc/rondel/password")
    last.write(
        "/etc/rondel/rondel.env",
        "RONDEL_USER=joiner",
        "RONDEL_PASSWORD_FILE=/etc/rondel/password",
        "RONDEL_CA=/etc/rondel/ca.pem",
    )
    last.run("systemctl start rondel")
    last.wait_for("rondel status --health")


def _own_cgroup() -> Path:
    """Returns this process's group in the hierarchy that systemd uses."""
    groups = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    if Path("/sys/fs/cgroup/cgroup.controllers").exists():
        return Path(f"/sys/fs/cgroup{groups['']}")
    return Path(f"/sys/fs/cgroup/systemd{groups['name=systemd']}")
