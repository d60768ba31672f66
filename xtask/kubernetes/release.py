"""The Helm release `rondel`, as its operator sees it."""

import json
import time
from collections.abc import Callable

from netns.cluster import CONSISTENT

from .control_plane import ControlPlane, Object, is_ready
from .image import NEW_TAG, Build
from .machines import ZONE_OF, Machines
from .programs import run

# This bound only detects a hang. A step may restart six pods in turn, on a busy machine.
STEP_MAX_S = 600
POLL_PAUSE_S = 2
WAIT = f"--wait --timeout={STEP_MAX_S}s"


class Release:
    """Starts Kubernetes, with nothing installed yet."""

    def __init__(self, builds: dict[str, Build], topology_labels: bool = True) -> None:
        self.api = ControlPlane(topology_labels)
        self.machines = Machines(self.api, builds)
        self._builds = builds

    def install(self, *values: str, tag: str = NEW_TAG) -> None:
        self._helm("install", tag, values)

    def upgrade(self, *values: str) -> None:
        self._helm("upgrade --reuse-values", NEW_TAG, values)

    def create_consistent_type(self) -> None:
        run(f"pod-exec rondel-0 rondel bucket-type create {CONSISTENT.name} consistent=true --activate")

    def address(self) -> str:
        return str(self.api.get("services/rondel")["spec"]["clusterIP"])

    def pods(self) -> dict[str, Object]:
        pods = self.api.items("pods?labelSelector=app.kubernetes.io/name=rondel")
        return {pod["metadata"]["name"]: pod for pod in pods}

    def uids(self) -> set[str]:
        return {pod["metadata"]["uid"] for pod in self.pods().values()}

    def zones(self) -> dict[str, str]:
        """Returns the zone in which each pod runs."""
        return {name: ZONE_OF[pod["spec"]["nodeName"]] for name, pod in self.pods().items()}

    def volume(self, pod: str) -> str:
        return str(self.api.get(f"persistentvolumeclaims/data-{pod}")["spec"]["volumeName"])

    def members(self, command: str = "status", pod: str = "rondel-0") -> dict[str, Object]:
        """Returns the members by name, as a command reports them in a pod."""
        report = json.loads(run(f"pod-exec {pod} rondel {command} --format=json"))
        return {member["name"]: member for member in report["members"]}

    def wait_until_settled(self, size: int) -> None:
        """Waits until the members are exactly this many ready pods, each with its zone and its share."""
        wait_for(f"{size} pods are ready", lambda: list(map(is_ready, self.pods().values())) == [True] * size)
        wait_for(
            f"the members and their zones are {self.zones()}",
            lambda: {name: member["zone"] for name, member in self.members().items()} == self.zones(),
        )
        wait_for("each member is up and has its share", self._is_balanced)

    def _is_balanced(self) -> bool:
        members = self.members().values()
        slots = sum(member["slots"] for member in members)
        zones = [member["zone"] for member in members]
        for member in members:
            share = slots / len(set(zones)) / zones.count(member["zone"])
            if member["state"] != "up" or member["slots"] < 0.9 * share:
                return False

        return not any(member["arriving"] for member in self.members("cluster members").values())

    def _helm(self, command: str, tag: str, values: tuple[str, ...]) -> None:
        flags = (f"--set={value}" for value in (f"image.tag={tag}", *values))
        run(f"helm {command} {WAIT} rondel", self._builds[tag].chart, *flags)


def wait_for(what: str, condition: Callable[[], object]) -> None:
    """Like `netns.polling.wait_until`, for conditions that take minutes and are costly to check."""
    deadline = time.monotonic() + STEP_MAX_S
    while not condition():
        assert time.monotonic() < deadline, f"gave up waiting until {what}"
        time.sleep(POLL_PAUSE_S)
