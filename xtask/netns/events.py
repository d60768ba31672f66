"""The operations and faults of the availability benchmark. Each leaves all members running."""

import signal
import time
from collections.abc import Callable

from .cluster import Cluster
from .members import Members

# Long enough for the members and the balancer to notice a fault, and to serve without the victim.
FAULT_S = 8
# A node steps aside after ten seconds.
HUNG_DISK_S = 15
BETWEEN_FAULTS_S = 3


def none(members: Members, victim: int) -> None:
    time.sleep(FAULT_S)


def rolling(members: Members, victim: int) -> None:
    """The manual's rolling restart."""
    for host in members.hosts:
        members.wait_until_dispensable(host)
        members.restart(host)


def rolling_ready(members: Members, victim: int) -> None:
    """Each member stops as soon as the previous one is ready again."""
    for host in members.hosts:
        members.restart(host)


def kill(members: Members, victim: int) -> None:
    members.kill(victim)
    time.sleep(FAULT_S)
    members.start(victim)
    members.wait_until_ready(victim)


def pause(members: Members, victim: int) -> None:
    members.signal(victim, signal.SIGSTOP)
    time.sleep(FAULT_S)
    members.signal(victim, signal.SIGCONT)


def disk(cluster: Cluster, victim: int) -> None:
    cluster.hang_disk(victim, True)
    time.sleep(HUNG_DISK_S)
    cluster.hang_disk(victim, False)


def link(members: Members, victim: int) -> None:
    members.network.cut(victim, _other_than(victim))
    time.sleep(FAULT_S)
    members.network.heal()


def start_kill(members: Members, victim: int) -> None:
    """The victim is killed shortly after another member has returned."""
    other = _other_than(victim)
    members.stop(other)
    time.sleep(BETWEEN_FAULTS_S)
    members.start(other)
    members.wait_until_ready(other)

    time.sleep(BETWEEN_FAULTS_S)
    kill(members, victim)


def join(cluster: Cluster, victim: int) -> None:
    cluster.add(cluster.network.hosts[-1])


def leave(cluster: Cluster, victim: int) -> None:
    cluster.decommission(cluster.network.hosts[-1])


def backup(cluster: Cluster, victim: int) -> None:
    """A full and an incremental backup."""
    for _ in range(2):
        time.sleep(BETWEEN_FAULTS_S)
        cluster.administer("backup", "create", "backups")


def restart_all(members: Members, victim: int) -> None:
    """All members are killed, and start together."""
    for host in members.hosts:
        members.kill(host)
    for host in members.hosts:
        members.start(host)
    for host in members.hosts:
        members.wait_until_ready(host)


def _other_than(host: int) -> int:
    return 2 if host == 1 else 1


OF_ANY_STORE: dict[str, Callable[[Members, int], None]] = {
    "none": none,
    "rolling": rolling,
    "rolling-ready": rolling_ready,
    "kill": kill,
    "pause": pause,
    "link": link,
    "start-kill": start_kill,
    "restart-all": restart_all,
}
# These come last, because the node that joins is the one that leaves.
OF_RONDEL: dict[str, Callable[[Cluster, int], None]] = {
    **OF_ANY_STORE,
    "disk": disk,
    "backup": backup,
    "join": join,
    "leave": leave,
}
