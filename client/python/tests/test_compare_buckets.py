"""The comparison of deploy/migration finds each kind of difference, and repairs tags and locks."""

import json
import os
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from dev_cluster import REPOSITORY, dev_cluster

pytestmark = pytest.mark.slow

#: What each original has, and its copy lacks.
ORIGINALS: dict[str, dict[str, Any]] = {
    "equal \u00fc": {},
    "content": {"Body": b"other"},
    "encrypted": {"ServerSideEncryption": "AES256"},
    "held": {"ObjectLockLegalHoldStatus": "ON"},
    "metadata": {"Metadata": {"author": "ann"}},
    "retained": {
        "ObjectLockMode": "COMPLIANCE",
        "ObjectLockRetainUntilDate": datetime.now(UTC) + timedelta(1),
    },
    "tagged": {"Tagging": "state=final"},
}


def test_each_difference_is_found_and_locks_are_repaired(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Only the environment of the slow tests has it.
    import boto3

    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")

    def differing_keys(*flags: str) -> list[str]:
        script = REPOSITORY / "deploy/migration/compare_buckets.py"
        command = [sys.executable, str(script), "dev/old", "dev/new", *flags]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120)
        assert (done.returncode, done.stderr) == (1, "")
        return [line.split("'")[1] for line in done.stdout.splitlines()[:-1]]

    with dev_cluster(tmp_path, 1, "--s3"):
        cluster = json.loads((tmp_path / "rondel-dev/cluster.json").read_text())
        (tmp_path / "config").write_text(
            f"[profile dev]\nendpoint_url = http://{cluster['nodes'][0]['s3']}\n"
            f"aws_access_key_id = {cluster['s3_access_key']}\n"
            f"aws_secret_access_key = {cluster['s3_secret_key']}\n"
        )

        s3 = boto3.Session(profile_name="dev").client("s3")
        for bucket in ["old", "new"]:
            s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
            s3.put_object(Bucket=bucket, Key=f"only {bucket}", Body=b"")
        for key, fields in ORIGINALS.items():
            s3.put_object(Bucket="old", Key=key, **({"Body": b"equal"} | fields))
            s3.put_object(Bucket="new", Key=key, Body=b"equal")

        unrepairable = ["content", "encrypted", "metadata", "only new", "only old"]
        assert differing_keys() == sorted([*unrepairable, "held", "retained", "tagged"])
        assert differing_keys("--repair") == unrepairable
        assert differing_keys() == unrepairable
