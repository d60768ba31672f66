"""Locks against a cluster, and beside `rondel lock`."""

import os
import queue
import subprocess

import pytest
from dev_cluster import RONDEL, DevCluster, eventually

import rondel


def test_a_lock_excludes_others_and_tokens_grow(client: rondel.Client, name: str) -> None:
    with client.lock(name) as first:
        first_token = first.token
        assert first.held
        with pytest.raises(rondel.LockHeldError, match=str(os.getpid())):
            client.lock(name, timeout=0).acquire()
    assert not first.held

    with client.lock(name, timeout=0) as second:
        assert second.token > first_token


def test_the_command_and_the_client_exclude_each_other(
    cluster: DevCluster, client: rondel.Client, name: str
) -> None:
    with client.lock(name):
        refused = cluster.run("lock", name, "--no-wait", "--", "true", check=False)
    assert refused.returncode == 6
    assert f"process {os.getpid()}" in refused.stderr

    command = [str(RONDEL), "lock", name, "--", "sh", "-c", "echo $RONDEL_LOCK_TOKEN; cat"]
    with subprocess.Popen(
        command, env=cluster.environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as holder:
        assert holder.stdout
        token = int(holder.stdout.readline())
        with pytest.raises(rondel.LockHeldError, match=f"process {holder.pid}"):
            client.lock(name, timeout=0).acquire()

    with client.lock(name, timeout=30) as lock:
        assert lock.token > token


@pytest.mark.slow
def test_a_lock_is_renewed_and_its_loss_is_reported(client: rondel.Client, name: str) -> None:
    records = client.bucket("locks", type="locks")
    losses: queue.Queue[rondel.LockLostError] = queue.Queue()
    lock = client.lock(name, ttl=4, on_lost=losses.put)
    lock.acquire()
    eventually(lambda: (record := records.get(name)) and record.value.get("token") == lock.token)
    lock.check()

    records.set(name, "taken")
    assert "replaced" in str(losses.get(timeout=60))
    assert lock.lost.is_set()
    with pytest.raises(rondel.LockLostError):
        lock.release()
    assert records.get(name) is not None


def test_an_unusable_bucket_type_is_explained(client: rondel.Client, name: str) -> None:
    with pytest.raises(rondel.RondelError, match="rondel bucket-type create nope consistent=true --activate"):
        client.lock(name, type="nope").acquire()
    with pytest.raises(rondel.NotConsistentError):
        client.lock(name, type="plain").acquire()
