"""Prometheus with the shipped rules, and a watch on what it fires.

An alert may fire only while an event expects it. The exception is RondelNodeRestarts, which remembers an hour
of events, and so is judged by the restarts themselves.
"""

import json
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from ..polling import Request, send, wait_until
from .cluster import LimitedCluster
from .report import Report

PORT = 9090
#: Of scrapes and evaluations. The watch polls faster, so that it sees every evaluation.
INTERVAL_S = 5
POLL_S = 1
#: How long after its `for` an alert may fire. Nodes take up to 12 s to notice a fault.
LATE_MAX_S = 60
#: The rules that an event can fire look back up to three minutes.
RESOLUTION_MAX_S = 240
RESTARTS_WINDOW_S = 3600 + LATE_MAX_S


class Expected(NamedTuple):
    """An alert about one of these hosts, or without hosts about the whole cluster."""

    name: str
    hosts: Sequence[int] = ()


class Alert(NamedTuple):
    name: str
    host: int | None
    since: str
    is_firing: bool

    def matches(self, *expectations: Expected) -> bool:
        return any(
            self.name == name and (self.host in hosts if self.host else not hosts)
            for name, hosts in expectations
        )

    def __str__(self) -> str:
        return f"{self.name} on node{self.host}" if self.host else self.name


class Alerts:
    def __init__(self, cluster: LimitedCluster, rules: Path, report: Report) -> None:
        self._cluster = cluster
        self._report = report
        self._expected: Sequence[Expected] = ()
        self._active: set[Alert] = set()
        self._fired: list[Alert] = []

        self.update_targets()
        config = {
            "global": {"scrape_interval": f"{INTERVAL_S}s", "evaluation_interval": f"{INTERVAL_S}s"},
            "rule_files": [str(rules)],
            "scrape_configs": [{"job_name": "rondel", "file_sd_configs": [{"files": ["targets.json"]}]}],
        }
        Path("prometheus.yml").write_text(json.dumps(config))
        flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=prometheus"]
        with Path("prometheus.log").open("w") as log:
            subprocess.Popen(["prometheus", *flags, f"--web.listen-address=127.0.0.1:{PORT}"], stderr=log)
        wait_until(
            "Prometheus is ready", lambda: send("127.0.0.1", PORT, Request("GET", "/-/ready")).status == 200
        )

        #: The `for` of each alert.
        self.delays_s: dict[str, float] = {rule["name"]: rule.get("duration", 0) for rule in _rules()}
        threading.Thread(target=self._watch, daemon=True).start()

    def update_targets(self) -> None:
        """Lets Prometheus scrape the current members."""
        targets = [
            {"targets": [self._cluster.admin_address(host)], "labels": {"instance": f"node{host}"}}
            for host in self._cluster.hosts
        ]
        staged = Path("targets.new")
        staged.write_text(json.dumps(targets))
        staged.replace("targets.json")

    @contextmanager
    def expecting(self, *expected: Expected) -> Iterator[list[Alert]]:
        """Permits alerts, and afterwards waits until they resolve. Yields a list of all that fire."""
        self._expected = expected
        self._fired = []
        try:
            yield self._fired
        finally:
            deadline = time.monotonic() + RESOLUTION_MAX_S
            while (active := self._matching(*expected)) and time.monotonic() < deadline:
                time.sleep(POLL_S)
            for alert in active:
                self._report.fail("alerts", f"{alert} has not resolved {RESOLUTION_MAX_S} s after its event")
            self._expected = ()

    def wait_for(self, expected: Expected) -> None:
        """Waits until an alert fires, or is overdue."""
        limit_s = self.delays_s[expected.name] + LATE_MAX_S
        deadline = time.monotonic() + limit_s
        while not any(alert.is_firing for alert in self._matching(expected)):
            if time.monotonic() > deadline:
                self._report.fail("alerts", f"{expected} has not fired within {limit_s:.0f} s")
                return
            time.sleep(POLL_S)

    def _matching(self, *expected: Expected) -> list[Alert]:
        return [alert for alert in self._active if alert.matches(*expected)]

    def _watch(self) -> None:
        while True:
            with self._report.checking("Prometheus"):
                self._poll()
            time.sleep(POLL_S)

    def _poll(self) -> None:
        active = set()
        for fields in _query("alerts")["alerts"]:
            labels = fields["labels"]
            host = int(labels["instance"].removeprefix("node")) if "instance" in labels else None
            alert = Alert(labels["alertname"], host, fields["activeAt"], fields["state"] == "firing")
            active.add(alert)

            if alert.is_firing and alert not in self._active:
                self._fired.append(alert)
                if not alert.matches(*self._expected, self._restarts()):
                    self._report.fail(
                        "alerts", f"{alert} has fired: {fields['annotations'].get('description')}"
                    )
        self._active = active

    def check_rules(self) -> None:
        """A rule that Prometheus can't evaluate would be silent."""
        for rule in _rules():
            if rule["health"] == "err":
                self._report.fail("alerts", f"{rule['name']} can't be evaluated: {rule['lastError']}")

    def _restarts(self) -> Expected:
        since = time.monotonic() - RESTARTS_WINDOW_S
        starts = self._cluster.starts
        hosts = [host for host in starts if sum(at > since for at in starts[host][1:]) >= 3]
        return Expected("RondelNodeRestarts", hosts)


def _rules() -> list[dict[str, Any]]:
    return [rule for group in _query("rules")["groups"] for rule in group["rules"]]


def _query(path: str) -> Any:
    response = send("127.0.0.1", PORT, Request("GET", f"/api/v1/{path}"))
    assert response.status == 200, f"Prometheus has answered {response}"
    return json.loads(response.body)["data"]
