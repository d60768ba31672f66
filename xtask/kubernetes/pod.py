"""The life of one pod: a thread starts, probes, restarts and stops its container, and reports its status."""

import signal
import threading
import time
from contextlib import suppress
from pathlib import Path

from . import network
from .container import Container
from .control_plane import NAMESPACE, ControlPlane, MissingError, Object
from .image import Image
from .probe import Probe

TICK_S = 0.25
BACKOFF_S = 10


class Pod:
    def __init__(self, api: ControlPlane, manifest: Object, image: Image, ip: str) -> None:
        self.name: str = manifest["metadata"]["name"]
        self.machine: str = manifest["spec"]["nodeName"]
        self.log = Path("pods", f"{self.name}-{ip}.log")
        self.restarts = 0
        self.has_finished = False

        self._api = api
        self._manifest: Object = manifest | {"status": {"podIP": ip}}
        self._path = f"{NAMESPACE}/pods/{self.name}"
        self._identity = {"uid": manifest["metadata"]["uid"]}
        self._image = image
        self._ip = ip
        self._root = self.log.with_suffix("").absolute()
        self._hosts = ""
        self._container: Container | None = None
        self._has_power = True
        self._grace_s: int = manifest["spec"]["terminationGracePeriodSeconds"]
        self._deleted = threading.Event()

        image.unpack(self._root)
        self.log.touch()

    def run(self) -> None:
        self._report("Pending", {"waiting": {"reason": "ContainerCreating"}})
        code = self._run_with_restarts()
        self.has_finished = True
        network.disconnect(self._ip)
        self._report(
            "Failed" if code else "Succeeded", {"terminated": {"exitCode": code, "finishedAt": _now()}}
        )

        self._deleted.wait()
        with suppress(MissingError):
            self._api.request(
                "DELETE", self._path, {"gracePeriodSeconds": 0, "preconditions": self._identity}
            )

    def delete(self, grace_s: int) -> None:
        self._grace_s = grace_s
        self._deleted.set()
        if grace_s == 0 and self._container:
            self._container.send_signal(signal.SIGKILL)

    def power_off(self) -> None:
        """Ends the container without a packet to its peers."""
        self._has_power = False
        network.disconnect(self._ip)
        if self._container:
            self._container.send_signal(signal.SIGKILL)

    def power_on(self) -> None:
        network.connect(self._ip)
        self._has_power = True

    def set_hosts(self, hosts: str) -> None:
        if hosts != self._hosts:
            staged = self._root / "etc/hosts.new"
            staged.write_text(f"{hosts}{self._ip} {self.name}\n")
            staged.replace(self._root / "etc/hosts")
            self._hosts = hosts

    def _run_with_restarts(self) -> int:
        """Returns the container's last exit code, which is 1 if it has never run."""
        policy = self._manifest["spec"]["restartPolicy"]
        code = 1
        while not self._deleted.wait(TICK_S):
            if not self._has_power:
                continue

            try:
                self._container = Container(self._api, self._manifest, self._image, self._root, self.log)
            except MissingError as error:
                waiting = {"reason": "CreateContainerConfigError", "message": f"{error} is missing"}
                self._report("Pending", {"waiting": waiting})
            else:
                self._probe(self._container)
                code = self._container.stop(self._grace_s)
                if self._deleted.is_set() or policy == "Never" or (policy == "OnFailure" and code == 0):
                    break
                self.restarts += 1
                self._report("Running", {"waiting": {"reason": "CrashLoopBackOff"}})
            self._deleted.wait(BACKOFF_S)
        return code

    def _probe(self, container: Container) -> None:
        """Reports the container's readiness until it exits or must be stopped."""
        startup = Probe(self._manifest, "startup")
        liveness = Probe(self._manifest, "liveness")
        readiness = Probe(self._manifest, "readiness")
        state = {"running": {"startedAt": _now()}}
        was_ready = None

        while not self._deleted.wait(TICK_S) and container.is_running():
            for probe in (liveness, readiness) if startup.verdict else (startup,):
                probe.run_if_due()
            if False in (startup.verdict, liveness.verdict):
                return

            is_ready = bool(startup.verdict and readiness.verdict)
            if is_ready != was_ready:
                self._report("Running", state, is_ready)
                was_ready = is_ready

    def _report(self, phase: str, state: Object, is_ready: bool = False) -> None:
        [spec] = self._manifest["spec"]["containers"]
        container = {"name": spec["name"], "state": state, "ready": is_ready, "restartCount": self.restarts}
        status = {
            "phase": phase,
            "podIP": self._ip,
            "conditions": [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": _now()}],
            "containerStatuses": [container],
        }

        with Path("kubelet.log").open("a") as log:
            print(_now(), self._ip, self.name, self.machine, phase, container, file=log)
        with suppress(MissingError):
            self._api.request("PATCH", f"{self._path}/status", {"metadata": self._identity, "status": status})


def _now() -> str:
    return time.strftime("%FT%TZ", time.gmtime())
