"""Builds the unchanged Containerfile with buildah, and runs the image without a container engine.

Both base images are replaced by a bootstrapped Debian, and `cargo` by a script that copies a release
archive. A container is a chroot in new namespaces, with the image's user, variables, command and health
check.
"""

import json
import os
import re
import shlex
import shutil
import signal
import sys
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from kubernetes.programs import attempt, run
from netns import sandbox

from packages.hosts import (
    CACHE,
    HOSTS,
    PATIENCE_S,
    address,
    bootstrap,
    connect_hosts,
    start_init,
    step,
    wait_for,
)

CONTAINERFILE = sandbox.REPOSITORY / "deploy/container/Containerfile"
WORK = CACHE / "image"
FAKE_CARGO = "#!/bin/sh\ninstall -D /prebuilt.tar.gz target/dist/rondel_0_any.tar.gz\n"

LOGIN = {"RONDEL_USER": "joiner", "RONDEL_PASSWORD_FILE": "/secrets/password", "RONDEL_CA": "/secrets/ca.crt"}
CERTIFICATE = {"RONDEL_TLS_CERT": "/secrets/node.crt", "RONDEL_TLS_KEY": "/secrets/node.key"}
STRICT = {
    "RONDEL_SECURITY_REQUIRED": "true",
    "RONDEL_TLS_PLAIN_FROM": "none",
    "RONDEL_TLS_CLIENT_CA": "/secrets/ca.crt",
    "RONDEL_CERTIFICATE": "/secrets/user.pem",
}
# The variables with which the health check must work while security is enforced.
SETTINGS = {
    "the cluster's own CA": {},
    "an operator's certificate and a login": CERTIFICATE | LOGIN,
    "client certificates and no plain logins": CERTIFICATE | LOGIN | STRICT,
    "an admin listener on one address": CERTIFICATE | STRICT | {"RONDEL_LISTEN_ADMIN": f"{address(1)}:9093"},
}


class Image(NamedTuple):
    root: Path
    config: dict[str, Any]


def check(archive: Path) -> bool:
    shutil.rmtree(WORK, ignore_errors=True)
    WORK.mkdir(parents=True)
    try:
        return sandbox.run("image", partial(_run, _build(archive)))
    finally:
        shutil.rmtree(WORK)


def _build(archive: Path) -> Image:
    builder, base = re.findall(r"^FROM (\S+)", CONTAINERFILE.read_text(), re.MULTILINE)
    release = base.rpartition(":")[2].removesuffix("-slim")
    cargo = WORK / "cargo"
    cargo.write_text(FAKE_CARGO)
    cargo.chmod(0o755)

    step("the Containerfile builds")
    container = _buildah("from", "scratch")
    _buildah("add", container, bootstrap(release), "/")
    _buildah("config", "--env", "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin", container)
    _buildah("commit", container, base)

    _buildah("copy", container, cargo, "/usr/bin/cargo")
    _buildah("copy", container, "/bin/true", "/usr/bin/rustup")
    _buildah("copy", container, archive, "/prebuilt.tar.gz")
    _buildah("commit", "--rm", container, builder)

    options = ("--format=docker", "--isolation=chroot", "--pull=never", "--tag=rondel")
    # By default buildah raises these limits, which not every root may do.
    limits = ("--ulimit=nofile=1024:1024", "--ulimit=nproc=1024:1024")
    _buildah("build", *options, *limits, "--file", CONTAINERFILE, sandbox.REPOSITORY)
    config = json.loads(_buildah("inspect", "--type=image", "rondel"))["Docker"]["config"]
    return Image(Path(_buildah("mount", _buildah("from", "--pull=never", "rondel"))), config)


def _buildah(command: str, *arguments: str | Path) -> str:
    prefix = CACHE / "buildah"
    if not (prefix / "bin/buildah").exists():
        if not shutil.which("micromamba"):
            sys.exit("error: put micromamba on PATH, which installs buildah")
        run("micromamba create -q -y -c conda-forge buildah netavark -p", prefix)

    # buildah does not start without netavark, although the build uses this machine's network.
    settings = WORK / "containers.conf"
    settings.write_text(
        f'engine.helper_binaries_dir = ["{prefix}/lib/podman"]\n'
        f'network.network_config_dir = "{WORK}/networks"\n'
    )
    variables = (f"TMPDIR={WORK}", f"CONTAINERS_CONF={settings}")
    # Whatever its options say, buildah also writes below /var/lib.
    isolated = ("sh", "-ec", 'mount -t tmpfs tmpfs /var/lib; exec "$@"', "sh", "env", *variables)
    storage = ("--storage-driver=vfs", f"--root={WORK}/storage", f"--runroot={WORK}/run")
    needs_policy = command in ("from", "commit", "build")
    policy = [f"--signature-policy={prefix}/etc/containers/policy.json"] if needs_policy else []
    words = (prefix / "bin/buildah", *storage, command, *policy, *arguments)
    return run("unshare --mount", *isolated, *words).strip()


class Container:
    """The image on a read-only root, with a volume that belongs to its name."""

    def __init__(self, image: Image, name: str, host: int, variables: dict[str, str], *command: str) -> None:
        self._config = image.config
        self._variables = [*self._config["Env"], *(f"{key}={value}" for key, value in variables.items())]
        self._root = image.root
        self._log = Path(f"{name}.log")

        root = shlex.quote(str(image.root))
        volume = Path(name)
        (mount_point,) = self._config["Volumes"]
        if not volume.exists():
            run("cp --archive", f"{image.root}{mount_point}", volume)
        script = f"""
            echo {name} >/proc/sys/kernel/hostname
            mount --bind -o ro {root} {root}
            mount --bind {volume} {root}{mount_point}
            mount --bind hosts {root}/etc/hosts
            mount --bind secrets {root}/secrets
            mount --rbind /dev {root}/dev
            mount -t proc proc {root}/proc
            mount -t tmpfs tmpfs {root}/tmp
            exec "$@"
        """
        unshare = ("unshare", "--mount", "--uts", "--pid", "--fork", "--kill-child")
        entrypoint = self._as_user(*(command or (*self._config["Entrypoint"], *self._config["Cmd"])))
        self._process, self._init = start_init(
            host, self._log, *unshare, "sh", "-ec", script, "sh", *entrypoint
        )

    def run(self, command: str) -> str:
        return run(self._enter(), *self._as_user("sh", "-ec", command))

    def succeeds(self, command: str) -> bool:
        return attempt(self._enter(), *self._as_user("sh", "-ec", command)).returncode == 0

    def health(self) -> int:
        """Returns the exit status of the image's health check."""
        assert self._process.poll() is None, f"the container has ended:\n{self._log.read_text()}"
        kind, *words = self._config["Healthcheck"]["Test"]
        command = ["/bin/sh", "-c", *words] if kind == "CMD-SHELL" else words
        return attempt(self._enter(), *self._as_user(*command)).returncode

    def wait_until_healthy(self) -> None:
        wait_for(f"{self._log.stem} to be healthy", lambda: self.health() == 0)

    def stop(self) -> None:
        os.kill(self._init, signal.Signals[self._config["StopSignal"]])
        assert self._process.wait(PATIENCE_S) == 0, self._log.read_text()

    def _enter(self) -> str:
        return f"nsenter --target={self._init} --mount --uts --pid --net"

    def _as_user(self, *command: str) -> list[str]:
        chroot = ["chroot", f"--userspec={self._config['User']}", str(self._root)]
        env = ["env", "-i", f"--chdir={self._config['WorkingDir']}", f"HOME={self._config['WorkingDir']}"]
        return [*chroot, *env, *self._variables, *command]


def _run(image: Image) -> None:
    connect_hosts()
    names = "".join(f"{address(host)} rondel-{host - 1}\n" for host in HOSTS)
    Path("hosts").write_text(f"127.0.0.1 localhost\n{names}")
    (image.root / "etc/hosts").touch()
    (image.root / "secrets").mkdir()
    _issue_secrets()

    step("the binary has symbols, but no line tables")
    sections = run("readelf --wide --sections", image.root / "usr/local/bin/rondel")
    assert ".symtab" in sections
    assert ".debug_line" not in sections

    _run_single_node(image)
    _form_cluster(image)


def _issue_secrets() -> None:
    """Writes a password, a CA, and a certificate that names no address of the container."""
    Path("secrets").mkdir()
    issue = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90"
    run(f"{issue} -keyout ca.key -out secrets/ca.crt -subj /CN=ca")

    issue += " -CA secrets/ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE"
    name = "-subj /CN=db1 -addext subjectAltName=DNS:db1.example.org"
    run(f"{issue} -keyout secrets/node.key -out secrets/node.crt {name}")
    Path("secrets/user.pem").write_text(run(f"{issue} -keyout - -subj /CN=joiner"))
    Path("secrets/password").write_text("rosebud")
    run("chmod -R a+rX secrets")


def _run_single_node(image: Image) -> None:
    step("the manual's single node serves, and stops at the image's signal")
    advertise = {"RONDEL_ADVERTISE_HOST": "127.0.0.1"}
    container = Container(image, "single", 1, advertise)
    container.wait_until_healthy()
    container.run("rondel kv set greetings hello world")
    container.stop()

    step("a new container finds the data in the volume")
    container = Container(image, "single", 1, advertise)
    container.wait_until_healthy()
    assert "world" in container.run("rondel kv get greetings hello")
    container.run("rondel security enable --closed")
    container.stop()

    for title, variables in SETTINGS.items():
        step(f"the health check passes with {title}")
        container = Container(image, "single", 1, advertise | variables)
        container.wait_until_healthy()
        container.stop()


def _form_cluster(image: Image) -> None:
    def start(host: int) -> Container:
        return Container(image, f"rondel-{host - 1}", host, {"FOUNDERS": "3"}, "rondel-member")

    step("a node that waits for its peers is unhealthy")
    first = start(1)
    wait_for("the first node to listen", lambda: first.succeeds("curl --fail http://127.0.0.1:8093/live"))
    assert first.health() == 1

    step("the three nodes of the Compose file form a cluster")
    containers = [first, start(2), start(3)]
    for container in containers:
        container.wait_until_healthy()
    first.run("rondel kv set greetings hello cluster")
    assert "cluster" in containers[2].run("rondel kv get greetings hello")
    for container in containers:
        container.stop()
