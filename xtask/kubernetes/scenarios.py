"""The tests, which follow docs/operating/kubernetes.md. Each gets the builds by their image tags."""

import json

from .clients import Clients
from .control_plane import NAMESPACE, is_ready
from .image import NEW_TAG, OLD_TAG, Build
from .machines import ZONES
from .network import use_client_ports
from .programs import attempt, run
from .release import STEP_MAX_S, WAIT, Release, wait_for


def lifecycle(builds: dict[str, Build]) -> None:
    """No acknowledged write is lost, and only the loss of a zone may fail requests."""
    release = Release(builds)
    clients = _install(release)
    with clients.during("helm test"):
        run("helm test rondel --logs")
    with clients.during("3 to 6 pods"):
        _scale(release, 6)
    with clients.during("rolling update"):
        _roll(release)
    with clients.during("eviction"):
        _evict(release)
    with clients.during("lost volume"):
        _replace_volume(release)

    crashed = _lose_zone(release, clients)

    with clients.during("refused scale-down"):
        _scale_too_far(release, builds[NEW_TAG])
    retained = release.volume("rondel-3")
    with clients.during("6 to 3 pods"):
        _scale(release, 3)
    with clients.during("3 to 4 pods"):
        _scale(release, 4)
    assert release.volume("rondel-3") == retained

    clients.assert_nothing_lost()
    assert not clients.failed_steps, f"requests have failed in {clients.failed_steps}"
    _assert_restarts(release, crashed)

    _pause_and_resume(release, builds[NEW_TAG])
    clients.connect(release.address())
    clients.assert_nothing_lost()


def backup(builds: dict[str, Build]) -> None:
    """Pods read their zones from the Nodes, and a scheduled backup restores a release on new volumes."""
    release = Release(builds, topology_labels=False)
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    claim = {"metadata": {"name": "backups"}, "spec": spec}
    release.api.request("POST", f"{NAMESPACE}/persistentvolumeclaims", claim)
    clients = _install(release, "zones.readNodes=true")

    values = ("zones.readNodes=true", "backup.schedule=* * * * *", "backup.claimName=backups")
    release.upgrade(*values)
    _kubectl_wait("cronjob/rondel-backup", "jsonpath={.status.lastSuccessfulTime}")

    run(f"helm uninstall rondel {WAIT}")
    run(f"kubectl delete pvc data-rondel-0 data-rondel-1 data-rondel-2 {WAIT}")
    release.install(*values, "backup.restore=true")
    _kubectl_wait("job/rondel-restore", "condition=Complete")

    release.wait_until_settled(3)
    clients.connect(release.address())
    clients.assert_nothing_lost()
    _assert_restarts(release, [])


def upgrade(builds: dict[str, Build]) -> None:
    """A release of an earlier chart keeps its values and its data, and its members get their zones."""
    release = Release(builds)
    # An earlier chart may put two pods into one zone.
    run("kubectl cordon", *(f"{zone}-machine2" for zone in ZONES))
    release.install(tag=OLD_TAG)
    clients = _store_keys(release)

    # The old pods may lack a preStop hook.
    with clients.during("upgrade", may_fail=True):
        release.upgrade()
        release.wait_until_settled(3)

    clients.assert_available()
    clients.assert_nothing_lost()


def _install(release: Release, *values: str) -> Clients:
    release.install(*values)
    assert set(release.zones().values()) == set(ZONES), release.zones()
    release.wait_until_settled(3)
    return _store_keys(release)


def _store_keys(release: Release) -> Clients:
    release.create_consistent_type()
    clients = Clients(release.address())
    clients.assert_available()
    return clients


def _scale(release: Release, size: int) -> None:
    before = release.uids()
    release.upgrade(f"replicas={size}")
    release.wait_until_settled(size)
    assert len(before & release.uids()) == min(len(before), size), "scaling has replaced a pod"


def _roll(release: Release) -> None:
    before = release.uids()
    release.upgrade("podAnnotations.rolled=once")
    assert not before & release.uids(), "Helm has returned before all pods were replaced"
    release.wait_until_settled(len(before))


def _evict(release: Release) -> None:
    def evict(pod: str) -> str:
        eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}})
        return attempt(
            f"kubectl create --raw /api/v1/{NAMESPACE}/pods/{pod}/eviction -f -", stdin=eviction
        ).stderr

    before = release.uids()
    wait_for("the disruption budget allows an eviction", lambda: not evict("rondel-0"))
    assert "disruption budget" in evict("rondel-1"), "two pods may be evicted at once"
    release.wait_until_settled(len(before))
    assert len(before - release.uids()) == 1


def _replace_volume(release: Release) -> None:
    size = len(release.pods())
    lost = release.volume("rondel-0")
    run("kubectl delete pvc data-rondel-0 --wait=false")
    run(f"kubectl delete pod rondel-0 {WAIT}")
    release.wait_until_settled(size)
    assert release.volume("rondel-0") != lost


def _lose_zone(release: Release, clients: Clients) -> list[str]:
    """Cuts the power of a zone and restores it. Returns the names of its pods."""
    zones = release.zones()
    lost = release.machines.pods_in(zones["rondel-1"])
    survivors = zones.keys() - {pod.name for pod in lost}

    def has_noticed(survivor: str) -> bool:
        members = release.members(pod=survivor)
        return {name for name, member in members.items() if member["state"] != "down"} == survivors

    with clients.during("losing a zone", may_fail=True):
        for pod in lost:
            pod.power_off()
        wait_for(
            "the lost pods are unready", lambda: sum(map(is_ready, release.pods().values())) == len(survivors)
        )
        wait_for("all survivors have detected the failure", lambda: all(map(has_noticed, survivors)))

    # The lost pods have closed no flow, so a connection that reused the port of one would lead to them.
    use_client_ports("12000 32767")
    clients.assert_available()
    clients.assert_nothing_lost()

    with clients.during("return of the zone"):
        for pod in lost:
            pod.power_on()
        release.wait_until_settled(len(zones))
    return [pod.name for pod in lost]


def _scale_too_far(release: Release, build: Build) -> None:
    before = release.uids()
    refused = attempt(f"helm upgrade --reuse-values --set=replicas=2 {WAIT} rondel", build.chart)
    assert refused.returncode != 0, "two pods can't hold three replicas"
    reason = run("kubectl logs job/rondel-scale-down")
    assert "replicas" in reason, reason

    assert release.uids() == before
    cluster = json.loads(run("pod-exec rondel-0 rondel cluster members --format=json"))
    assert [member["status"] for member in cluster["members"]] == ["valid"] * len(before), cluster
    assert not cluster["staged"], cluster


def _pause_and_resume(release: Release, build: Build) -> None:
    """A cold start of all pods. Helm refuses values that would leave a member behind, or fail halfway."""
    size = len(release.pods())
    release.upgrade("replicas=0")
    wait_for("all pods have stopped", lambda: not release.pods())

    for value, reason in ((f"replicas={size - 1}", "was paused"), ("storage.size=40Gi", "must stay")):
        refused = attempt(f"helm upgrade --reuse-values --set={value} rondel", build.chart)
        assert reason in refused.stderr, refused

    release.upgrade(f"replicas={size}")
    release.wait_until_settled(size)
    assert "paused-size" not in run("kubectl get statefulset rondel --output=yaml")


def _assert_restarts(release: Release, expected: list[str]) -> None:
    restarted = [pod.name for pod in list(release.machines.pods.values()) for _ in range(pod.restarts)]
    assert sorted(restarted) == sorted(expected), f"{restarted} have restarted, instead of {expected}"


def _kubectl_wait(resource: str, condition: str) -> None:
    run(f"kubectl wait {resource} --for={condition} --timeout={STEP_MAX_S}s")
