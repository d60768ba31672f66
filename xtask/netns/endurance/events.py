"""The faults and operations, with the alerts that each must and may fire.

A fault lasts until its alert fires. The expectations follow from the rules, which promise one alert for each
cause, and from docs/operating. An operation that follows the manual must fire none.
"""

import signal
from collections.abc import Callable, Sequence
from typing import NamedTuple

from .. import events
from .alerts import Alerts, Expected
from .cluster import MEMBERS, SPARE, WRONG_CLOCK_HOST, LimitedCluster

#: Within the 15 minutes that an S3 signature allows.
CLOCK_OFFSET_S = 600
#: The alerts that have no `instance`.
OF_THE_CLUSTER = ("RondelNoNodeServes", "RondelRequestsFail", "RondelDataMissing")


class Scene(NamedTuple):
    cluster: LimitedCluster
    alerts: Alerts
    victim: int
    #: Returns once the event's required alert has fired, or is overdue.
    hold: Callable[[], None]


class Event(NamedTuple):
    play: Callable[[Scene], None]
    must: str | None = None
    may: Sequence[str] = ()
    #: Empty if it concerns all nodes. Node 1 takes the operator's commands.
    victims: Sequence[int] = MEMBERS[1:]
    #: The other nodes that its alerts may name.
    witnesses: Sequence[int] = ()
    #: A guess of the time that it takes with ten million objects, besides the wait for its alert.
    work_s: int = 0

    def expected(self, alert: str, victim: int) -> Expected:
        return Expected(alert, () if alert in OF_THE_CLUSTER else (victim, *self.witnesses))


def kill(scene: Scene) -> None:
    scene.cluster.kill(scene.victim)
    scene.hold()
    scene.cluster.start(scene.victim)


def pause(scene: Scene) -> None:
    scene.cluster.signal(scene.victim, signal.SIGSTOP)
    scene.hold()
    scene.cluster.signal(scene.victim, signal.SIGCONT)


def cut_link(scene: Scene) -> None:
    scene.cluster.network.cut(scene.victim, 1)
    scene.hold()
    scene.cluster.network.heal()


def isolate(scene: Scene) -> None:
    scene.cluster.network.drop(source=scene.victim)
    scene.cluster.network.drop(target=scene.victim)
    scene.hold()
    scene.cluster.network.heal()


def hang_disk(scene: Scene) -> None:
    scene.cluster.hang_disk(scene.victim, True)
    scene.hold()
    scene.cluster.hang_disk(scene.victim, False)


def shift_clock(scene: Scene) -> None:
    scene.cluster.shift_clock(scene.victim, CLOCK_OFFSET_S)
    scene.hold()
    scene.cluster.shift_clock(scene.victim, 0)


def lose_disk(scene: Scene) -> None:
    """members.md, "Rejoining after losing a disk"."""
    cluster, _, victim, hold = scene
    cluster.kill(victim)
    cluster.wipe(victim)
    hold()

    cluster.start(victim, f"--join={cluster.administer('cluster', 'token').strip()}")
    cluster.wait_until_ready(victim)
    cluster.administer("transfers", "--wait")
    cluster.administer("cluster", "forget", f"node{victim}", "--yes")


def lose_power(scene: Scene) -> None:
    """operations.md, "All nodes lose power". The page cache survives, unlike in a real outage."""
    cluster = scene.cluster
    for host in cluster.hosts:
        cluster.kill(host)
    scene.hold()

    cluster.start_missing()
    cluster.wait_until_connected()
    cluster.administer("cluster", "confirm-time", "--yes")


def restart_in_turn(scene: Scene) -> None:
    events.rolling(scene.cluster, scene.victim)


def join_and_leave(scene: Scene) -> None:
    scene.cluster.add(SPARE)
    scene.alerts.update_targets()

    scene.cluster.decommission(SPARE)
    scene.alerts.update_targets()
    scene.cluster.wipe(SPARE)


def merge(scene: Scene) -> None:
    scene.cluster.administer("store", "merge", host=scene.victim)


def repair(scene: Scene) -> None:
    scene.cluster.administer("repair", "now")


EVENTS = {
    "kill": Event(kill, must="RondelNodeDoesNotServe"),
    "pause": Event(pause, must="RondelNodeDoesNotServe"),
    "cut-link": Event(cut_link, must="RondelLinkRelayed", witnesses=[1]),
    # The node stays ready, and fails the requests that need a majority.
    "isolation": Event(isolate, must="RondelNodeCutOff", may=["RondelRequestsFail"]),
    "hung-disk": Event(hang_disk, must="RondelDiskHung"),
    "wrong-clock": Event(shift_clock, must="RondelClocksApart", victims=[WRONG_CLOCK_HOST]),
    # The refill may take over five minutes, and the cluster waits for the old disk until it is forgotten.
    "lost-disk": Event(
        lose_disk, must="RondelNodeDoesNotServe", may=["RondelSlotsUnfilled", "RondelDataMissing"], work_s=360
    ),
    "power-loss": Event(lose_power, must="RondelNoNodeServes", victims=()),
    "rolling-restart": Event(restart_in_turn, victims=(), work_s=60),
    "join-and-leave": Event(join_and_leave, victims=[SPARE], work_s=600),
    "full-merge": Event(merge, work_s=120),
    "repair": Event(repair, victims=(), work_s=60),
}
