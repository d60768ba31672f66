"""One run, inside its sandbox: the import, the events under load, and the last checks."""

import random
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import rondel

from . import aws, crdts, levels, objects, registers
from .alerts import Alerts
from .backups import Backups
from .cgroups import Cgroup
from .cluster import MEMBERS, LimitedCluster
from .events import EVENTS, Scene
from .load import Load
from .report import Report

FULL_MINUTES = 120
FULL_OBJECTS = 10_000_000

#: Shares of the run. In two hours, they are ten minutes, five minutes and one.
WARM_UP_SHARE = 1 / 12
QUIET_SHARE = 1 / 24
PAUSE_SHARE = 1 / 120
#: A guess of the time in which the cluster notices an event, and recovers from it.
EVENT_OVERHEAD_S = 45


class Plan(NamedTuple):
    program: Path
    rules: Path
    minutes: int
    objects: int
    requests_per_s: int
    #: Without any, the run plays all in a random order, for as long as one fits.
    events: list[str]
    seed: int


def run(plan: Plan, cgroups: dict[int, Cgroup]) -> None:
    report = Report()
    report.say(f"seed {plan.seed}: {plan.program} with {plan.rules}, for {plan.minutes} minutes")
    with report.checking("run"):
        Run(plan, LimitedCluster(plan.program, cgroups), report).play()

    # This also explains a run that has broken off.
    for host, cgroup in cgroups.items():
        if kills := cgroup.oom_kills():
            report.fail("memory", f"the OOM killer has ended {kills} processes of node{host}")

    report.say(f"FAILED: {dict(report.failures)}" if report.failures else "passed")
    sys.exit(1 if report.failures else 0)


class Run:
    def __init__(self, plan: Plan, cluster: LimitedCluster, report: Report) -> None:
        self._plan = plan
        self._cluster = cluster
        self._report = report
        self._random = random.Random(plan.seed)
        self._in_event = threading.Event()
        self._played: Counter[str] = Counter()

        cluster.form()
        access_key = cluster.prepare()
        objects.import_objects(cluster, plan.objects)
        cluster.wait_until_converged()
        report.say(f"imported {plan.objects} objects")
        levels.check_data_size(cluster, plan.objects >= FULL_OBJECTS, report)

        self._connection = rondel.connect([f"http://{ip}:{port}" for ip, port in cluster.addresses("http")])
        self._imported = [
            objects.Imported(self._connection, plan.seed, plan.objects, shard)
            for shard in range(min(objects.IMPORTED_CLIENTS, plan.objects))
        ]
        self._load = self._create_load(access_key)
        self._backups = Backups(cluster)
        report.say("took the full backup")
        self._alerts = Alerts(cluster, plan.rules, report)

    def play(self) -> None:
        seconds = 60 * self._plan.minutes
        events_end = time.monotonic() + seconds * (1 - QUIET_SHARE)
        self._load.start()
        time.sleep(seconds * WARM_UP_SHARE)
        self._report.say(f"warm-up: {self._load.take_period()}")
        early = levels.measure(self._cluster, self._load, seconds * QUIET_SHARE)
        self._report.say(f"early quiet period: {early.requests}")

        between = []
        for name in self._plan.events or self._events_until(events_end - seconds * PAUSE_SHARE):
            self._play_event(name)
            with self._report.checking("level"):
                between.append(levels.measure(self._cluster, self._load, seconds * PAUSE_SHARE))
                if between[-1].requests.failed:
                    self._report.say(f"after {name}: {between[-1].requests}")

        time.sleep(max(0, events_end - time.monotonic()))
        self._report.say(f"after the events: {self._load.take_period()}")
        with self._report.checking("level"):
            late = levels.measure(self._cluster, self._load, seconds * QUIET_SHARE)
            self._report.say(f"late quiet period: {late.requests}")
            levels.compare(early, between, late, self._report)
        self._finish()

    def _create_load(self, access_key: dict[str, str]) -> Load:
        connection = self._connection
        seed = self._plan.seed
        clients = [
            *self._imported,
            objects.Indexed(connection, seed),
            registers.LastWriteWins(connection, seed),
            registers.Search(connection, seed),
            registers.Feed(connection, seed, self._report),
            registers.Consistent(connection, seed),
            registers.Transactions(connection, seed),
            crdts.Counters(connection, seed),
            crdts.Maps(connection, seed),
            crdts.Sets(connection, seed, self._in_event),
            *aws.clients(self._cluster, access_key, seed),
        ]
        return Load(clients, self._plan.requests_per_s, self._report)

    def _events_until(self, end: float) -> Iterator[str]:
        """Yields rounds of all events, without those that would not end in time."""

        def fits(name: str) -> bool:
            event = EVENTS[name]
            work_s = event.work_s * self._plan.objects / FULL_OBJECTS
            alert_s = self._alerts.delays_s.get(event.must or "", 0)
            return time.monotonic() + alert_s + work_s + EVENT_OVERHEAD_S < end

        while any(map(fits, EVENTS)):
            yield from filter(fits, self._random.sample(list(EVENTS), len(EVENTS)))

    def _play_event(self, name: str) -> None:
        event = EVENTS[name]
        victim = self._random.choice(event.victims or MEMBERS)
        expected = [event.expected(alert, victim) for alert in (event.must, *event.may) if alert]

        def hold() -> None:
            with self._report.checking("alerts"):
                self._alerts.wait_for(expected[0])

        began_at = time.monotonic()
        self._in_event.set()
        with self._alerts.expecting(*expected) as fired:
            with self._report.checking(name):
                event.play(Scene(self._cluster, self._alerts, victim, hold))
            self._recover()
        self._in_event.clear()

        self._played[name] += 1
        title = f"{name} of node{victim}" if event.victims else name
        self._report.say(
            f"{title}: {time.monotonic() - began_at:.0f} s; "
            f"alerts: {', '.join(map(str, fired)) or 'none'}; {self._load.take_period()}"
        )

    def _recover(self) -> None:
        """Waits until the cluster can bear the next fault."""
        for host in self._cluster.start_missing():
            self._report.fail("nodes", f"node{host} was not running: see host{host}.log")

        with self._report.checking("recovery"):
            self._cluster.wait_until_converged()
            for host in self._cluster.hosts:
                self._cluster.wait_until_dispensable(host)
        with self._report.checking("backups"):
            self._backups.check_age()
        with self._report.checking("Prometheus"):
            self._alerts.check_rules()

    def _finish(self) -> None:
        plan = self._plan
        report = self._report
        self._load.stop()
        self._recover()

        report.say(f"read the ledger's {self._load.read_all()} keys")
        with report.checking("imported keys"):
            objects.check_imported_keys(self._connection, plan.objects)
            report.say(f"listed all {plan.objects} imported keys")
        with report.checking("backups"):
            report.say(self._backups.finish(plan.objects, self._imported[0]))

        unplayed = [name for name in EVENTS if not self._played[name]]
        report.say(f"played {self._played.total()} events; never played: {', '.join(unplayed) or 'none'}")
        if unplayed and not plan.events and plan.minutes >= FULL_MINUTES:
            report.fail("events", "a full run must play every event")
        if idle := self._load.never_succeeded():
            report.fail("load", f"these requests never succeeded: {', '.join(idle)}")
