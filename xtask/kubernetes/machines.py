"""Six Nodes in three zones, and the loop that keeps their pods, Services and volumes as the API says."""

import os
import threading
import time
import traceback
from pathlib import Path

from . import log_server, volumes
from .control_plane import ADDRESS, ControlPlane, Object
from .image import NEW_TAG, Build, Image
from .network import Network
from .pod import Pod

ZONES = ("zone-a", "zone-b", "zone-c")
ZONE_OF = {f"{zone}-machine{number}": zone for zone in ZONES for number in (1, 2)}

# The pause between rounds, and so the least time for which Services use outdated endpoints.
LAG_S = 1


class Machines:
    """`pods` has every pod that has ever been started, by UID."""

    def __init__(self, api: ControlPlane, builds: dict[str, Build]) -> None:
        self.pods: dict[str, Pod] = {}
        self._api = api
        self._images = {tag: Image(tag, build) for tag, build in builds.items()}
        self._network = Network()

        Path("running").mkdir()
        volumes.create_storage_class()
        for machine in ZONE_OF:
            api.request("POST", "nodes", _node(machine))

        threading.excepthook = _abort
        log_server.start(self._find_pod)
        threading.Thread(target=self._run, daemon=True).start()

    def pods_in(self, zone: str) -> list[Pod]:
        return [
            pod for pod in list(self.pods.values()) if ZONE_OF[pod.machine] == zone and not pod.has_finished
        ]

    def _find_pod(self, name: str) -> Pod | None:
        return {pod.name: pod for pod in list(self.pods.values())}.get(name)

    def _run(self) -> None:
        manifests: list[Object] = []
        while True:
            self._network.publish(self._api.items("services"), manifests)
            volumes.provision(self._api, ZONE_OF)

            manifests = self._api.items("pods")
            self._sync_pods({pod["metadata"]["uid"]: pod for pod in manifests if "nodeName" in pod["spec"]})
            time.sleep(LAG_S)

    def _sync_pods(self, manifests: dict[str, Object]) -> None:
        for uid, pod in self.pods.items():
            pod.set_hosts(self._network.hosts)
            grace_s = manifests[uid]["metadata"].get("deletionGracePeriodSeconds") if uid in manifests else 0
            if grace_s is not None:
                pod.delete(grace_s)

        for uid in manifests.keys() - self.pods.keys():
            tag = manifests[uid]["spec"]["containers"][0]["image"].rpartition(":")[2]
            image = self._images.get(tag, self._images[NEW_TAG])
            pod = self.pods[uid] = Pod(self._api, manifests[uid], image, self._network.attach())
            pod.set_hosts(self._network.hosts)
            threading.Thread(target=pod.run, daemon=True).start()


def _node(name: str) -> Object:
    return {
        "metadata": {
            "name": name,
            "labels": {"kubernetes.io/hostname": name, volumes.ZONE_LABEL: ZONE_OF[name]},
        },
        "status": {
            "capacity": {"cpu": "16", "memory": "64Gi", "pods": "110"},
            "conditions": [{"type": "Ready", "status": "True"}],
            "addresses": [{"type": "InternalIP", "address": ADDRESS}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": log_server.PORT}},
        },
    }


def _abort(failure: threading.ExceptHookArgs) -> None:
    """Ends the test, which would otherwise blame the chart when it times out."""
    traceback.print_exception(failure.exc_value)
    os._exit(1)
