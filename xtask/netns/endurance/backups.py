"""Encrypted backups on the product's own schedule, as docs/operating/backup.md sets them up."""

import json
import os
import subprocess
import time
from itertools import islice
from pathlib import Path

from .cluster import LimitedCluster
from .ledger import version_of
from .objects import IMPORTED_BUCKET, Imported

DIRECTORY = "backups"
EVERY_S = 30
#: After an event, the schedule must have recovered. An attempt at the full size may take minutes.
AGE_MAX_S = 600
COMPARED_KEYS = 10


class Backups:
    def __init__(self, cluster: LimitedCluster) -> None:
        """Takes the full backup, and starts the schedule."""
        self._cluster = cluster
        os.environ.update(RONDEL_BACKUP_KEY_FILE="backup.keys", TMPDIR=str(Path.cwd()))
        self._run("key", "generate", "backup.keys")
        self._rows = json.loads(cluster.administer("backup", "create", DIRECTORY, "--format=json"))["rows"]

        flags = [f"--every={EVERY_S}s", "--thin=6h", "--keep=30d", f"--admin={cluster.admin_address(1)}"]
        with Path("backups.log").open("w") as log:
            command = [str(cluster.program), "backup", "create", DIRECTORY, *flags]
            self._schedule = subprocess.Popen(command, stdout=log, stderr=log)

    def check_age(self) -> None:
        assert (age_s := self._age_s()) <= AGE_MAX_S, f"the last backup began {age_s:.0f} s ago"

    def finish(self, objects: int, client: Imported) -> str:
        """Waits for a backup of the final state, and verifies it. The load must have stopped."""
        began_at = time.monotonic()
        while self._age_s() >= time.monotonic() - began_at:
            assert time.monotonic() - began_at < AGE_MAX_S, "the schedule takes no more backups"
            time.sleep(1)
        self._schedule.terminate()
        self._schedule.wait(AGE_MAX_S)

        assert self._rows >= objects, f"the full backup has only {self._rows} rows"
        verdict = self._run("verify", DIRECTORY).decode().strip()
        for key, version in islice(client.overwritten(), COMPARED_KEYS):
            value = self._run("get", DIRECTORY, f"--bucket={IMPORTED_BUCKET}", f"--key={key}")
            assert version_of(key, value) == version, f"the last backup lacks version {version} of {key}"
        return verdict

    def _age_s(self) -> float:
        assert self._schedule.poll() is None, "the schedule has ended: see backups.log"
        return self._cluster.metric(1, "rondel_backup_age_seconds")

    def _run(self, *words: str) -> bytes:
        command = [str(self._cluster.program), "backup", *words]
        done = subprocess.run(command, capture_output=True, timeout=self._cluster.COMMAND_TIMEOUT_S)
        assert done.returncode == 0, (
            f"rondel backup {' '.join(words)}: {(done.stdout + done.stderr).decode()}"
        )
        return done.stdout
