"""Stands in for a storage driver with zonal disks, and prepares the volumes of pods as directories."""

import base64
import json
from pathlib import Path

from .control_plane import NAMESPACE, ControlPlane, MissingError, Object
from .programs import run

ZONE_LABEL = "topology.kubernetes.io/zone"

STORAGE_CLASS = {
    "apiVersion": "storage.k8s.io/v1",
    "kind": "StorageClass",
    "metadata": {"name": "zonal", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
    "provisioner": "rondel.test/directories",
    "volumeBindingMode": "WaitForFirstConsumer",
    "allowVolumeExpansion": True,
}


def create_storage_class() -> None:
    run("kubectl create -f -", stdin=json.dumps(STORAGE_CLASS))


def provision(api: ControlPlane, zone_of: dict[str, str]) -> None:
    """Creates a volume for each new claim, in the zone of the machine that the scheduler has chosen."""
    for claim in api.items("persistentvolumeclaims"):
        metadata = claim["metadata"]
        machine = metadata.get("annotations", {}).get("volume.kubernetes.io/selected-node")
        disk = Path("volumes", f"{metadata['name']}-{metadata['uid']}").absolute()
        if not machine or disk.exists():
            continue

        (disk / "lost+found").mkdir(0o700, parents=True)
        in_zone = {"key": ZONE_LABEL, "operator": "In", "values": [zone_of[machine]]}
        spec = {
            "accessModes": claim["spec"]["accessModes"],
            "capacity": claim["spec"]["resources"]["requests"],
            "storageClassName": claim["spec"]["storageClassName"],
            "claimRef": {key: metadata[key] for key in ("namespace", "name", "uid")},
            "local": {"path": str(disk)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [in_zone]}]}},
        }
        api.request("POST", "persistentvolumes", {"metadata": {"name": disk.name}, "spec": spec})


def prepare(api: ControlPlane, pod: Object, volume: Object) -> Path:
    """Returns the directory to mount for one of a pod's volumes."""
    [kind] = volume.keys() - {"name"}
    source = volume[kind]
    directory = Path("volumes", pod["metadata"]["uid"], volume["name"])

    if kind == "persistentVolumeClaim":
        claim = api.get(f"persistentvolumeclaims/{source['claimName']}")
        directory = Path("volumes", claim["spec"]["volumeName"])
    else:
        directory.mkdir(parents=True, exist_ok=True)
        directory.chmod(0o777 if kind == "emptyDir" else 0o755)
        for name, content in read(api, pod, kind, source).items():
            (directory / name).write_bytes(content)
            (directory / name).chmod(source["defaultMode"])

    group = pod["spec"]["securityContext"].get("fsGroup")
    if group and directory.stat().st_gid != group:
        run(f"chgrp -R {group}", directory)
        run("chmod -R", "g+rwXs" if kind == "persistentVolumeClaim" else "g+rX", directory)
    return directory.absolute()


def read(api: ControlPlane, pod: Object, kind: str, source: Object) -> dict[str, bytes]:
    """Returns the entries of a secret, or of another source of files, by name."""
    try:
        match kind:
            case "emptyDir" | "downwardAPI":
                return {}
            case "secret":
                secret = api.get(f"secrets/{source.get('secretName') or source['name']}")
                return {key: base64.b64decode(value) for key, value in secret.get("data", {}).items()}
            case "configMap":
                config_map = api.get(f"configmaps/{source['name']}")
                return {key: value.encode() for key, value in config_map.get("data", {}).items()}
            case "serviceAccountToken":
                path = f"{NAMESPACE}/serviceaccounts/{pod['spec']['serviceAccountName']}/token"
                return {source["path"]: api.request("POST", path, {"spec": {}})["status"]["token"].encode()}
            case "projected":
                parts = (read(api, pod, *entry) for part in source["sources"] for entry in part.items())
                return {name: content for part in parts for name, content in part.items()}
    except MissingError:
        if source.get("optional"):
            return {}
        raise
    raise NotImplementedError(f"a volume of the kind {kind}")
