"""Stands in for the container runtime: one run of a pod's command, as PID 1 of its own namespaces."""

import os
import re
import shlex
import signal
import subprocess
import time
from contextlib import suppress
from pathlib import Path

from . import volumes
from .control_plane import ControlPlane, Object
from .image import WORKDIR, Image

# As in the kubelet, a process gets this long after SIGTERM even if its preStop hook took all the time.
GRACE_MIN_S = 2


class Container:
    """Raises `MissingError` instead of starting while a secret or claim is missing."""

    def __init__(self, api: ControlPlane, pod: Object, image: Image, root: Path, log: Path) -> None:
        [self._spec] = pod["spec"]["containers"]
        name = pod["metadata"]["name"]
        context = pod["spec"]["securityContext"] | self._spec["securityContext"]
        declared = _variables(api, pod, self._spec)
        as_user = _as_user(context, image.variables | {"HOSTNAME": name} | declared)
        words = self._spec.get("command", ["rondel"]) + self._spec.get("args", [])

        mounts = [
            (root, "/", context.get("readOnlyRootFilesystem")),
            (Path("/usr"), "/usr", True),
            (Path("/dev"), "/dev", True),
            (image.programs, "/usr/local/bin", True),
        ]
        for mount in self._spec.get("volumeMounts", []):
            [volume] = (volume for volume in pod["spec"]["volumes"] if volume["name"] == mount["name"])
            Path(f"{root}{mount['mountPath']}").mkdir(parents=True, exist_ok=True)
            mounts.append((volumes.prepare(api, pod, volume), mount["mountPath"], mount.get("readOnly")))

        steps = [
            ["mount", "--bind", "-r" if read_only else "-w", str(source), f"{root}{target}"]
            for source, target, read_only in mounts
        ]
        steps.append(["mount", "-t", "proc", "proc", f"{root}/proc"])
        steps.append(["hostname", name])
        steps.append(["exec", "chroot", str(root), *as_user, *(_expand(word, declared) for word in words)])
        self._spawn(pod["status"]["podIP"], "\n".join(map(shlex.join, steps)), log)

        self._enter = [*f"nsenter --target={self._pid} --net --mount --uts --pid --root".split(), *as_user]
        self._exec_script = Path("running", name)
        self._exec_script.write_text(f'exec {shlex.join(self._enter)} "$@"\n')

    def is_running(self) -> bool:
        return self._process.poll() is None

    def stop(self, grace_s: float) -> int:
        """Runs the preStop hook, sends SIGTERM, kills after the grace period, and returns the exit code."""
        deadline = time.monotonic() + grace_s
        if grace_s and self.is_running():
            if hook := self._spec.get("lifecycle", {}).get("preStop"):
                with suppress(subprocess.TimeoutExpired), Path("pre-stop.log").open("a") as log:
                    subprocess.run(
                        self._enter + hook["exec"]["command"], stdout=log, stderr=log, timeout=grace_s
                    )

            self.send_signal(signal.SIGTERM)
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(max(deadline - time.monotonic(), GRACE_MIN_S))

        self.send_signal(signal.SIGKILL)
        self._exec_script.unlink(missing_ok=True)
        code = self._process.wait()
        return code if code >= 0 else 128 - code

    def send_signal(self, number: signal.Signals) -> None:
        if self.is_running():
            with suppress(ProcessLookupError):
                os.kill(self._pid, number)

    def _spawn(self, ip: str, script: str, log: Path) -> None:
        isolate = f"nsenter --net=/run/netns/{ip} unshare --mount --uts --pid --kill-child"
        # /proc is still the sandbox's, so the shell finds the PID that it has outside.
        report_pid = "read -r pid _ < /proc/self/stat; echo $pid; exec >&2\n"
        with log.open("a") as file:
            command = [*isolate.split(), "sh", "-ec", report_pid + script]
            self._process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=file)

        assert self._process.stdout
        with self._process.stdout as output:
            self._pid = int(output.readline())


def _as_user(context: Object, variables: dict[str, str]) -> list[str]:
    """Returns the words that precede a command, to give it the container's user and environment."""
    group = context.get("runAsGroup", 0)
    command = (
        f"setpriv --reuid={context['runAsUser']} --regid={group} --groups={context.get('fsGroup', group)}"
        f" --no-new-privs --bounding-set=-all env --ignore-environment --default-signal --chdir={WORKDIR}"
    )
    return [*command.split(), *(f"{name}={value}" for name, value in variables.items())]


def _variables(api: ControlPlane, pod: Object, container: Object) -> dict[str, str]:
    variables: dict[str, str] = {}
    for source in container.get("envFrom", []):
        [(kind, reference)] = source.items()
        entries = volumes.read(api, pod, kind.removesuffix("Ref"), reference)
        variables |= {name: value.decode() for name, value in entries.items()}

    for variable in container.get("env", []):
        match variable.get("valueFrom"):
            case None:
                value = _expand(variable.get("value", ""), variables)
            case {"secretKeyRef": secret}:
                value = volumes.read(api, pod, "secret", secret)[secret["key"]].decode()
            case {"fieldRef": {"fieldPath": path}}:
                field, _, key = path.removesuffix("']").partition("['")
                section, name = field.split(".")
                value = pod[section].get(name, {}).get(key, "") if key else pod[section][name]
            case other:
                raise NotImplementedError(f"a variable from {other}")
        variables[variable["name"]] = value
    return variables


def _expand(text: str, variables: dict[str, str]) -> str:
    """Replaces `$(NAME)` and `$$`, which Kubernetes does even within a shell script."""
    return re.sub(r"\$(\$)|\$\((.*?)\)", lambda found: found[1] or variables.get(found[2], found[0]), text)
