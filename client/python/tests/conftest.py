"""Fixtures. Most tests share one cluster, and each has its own bucket."""

import contextlib
import os
import uuid
from collections.abc import Iterator

import pytest
from dev_cluster import DevCluster, dev_cluster
from fake_node import FakeNode, StartNode

import rondel

BUCKET_TYPES = {
    "locks": "consistent=true",
    "strong": "consistent=true",
    "timelines": "placement=prefix",
    "plain": "allow_mult=true",
    "counters": "datatype=counter",
    "sets": "datatype=set",
    "gsets": "datatype=gset",
    "hlls": "datatype=hll",
    "maps": "datatype=map",
}


@pytest.fixture(scope="session", autouse=True)
def clean_environment(tmp_path_factory: pytest.TempPathFactory) -> None:
    """Keeps the tests away from a cluster that the developer's environment names."""
    os.environ["XDG_CONFIG_HOME"] = str(tmp_path_factory.mktemp("config"))
    for name in list(os.environ):
        if name.startswith("RONDEL_") and not name.startswith("RONDEL_TEST_"):
            del os.environ[name]


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    with dev_cluster(tmp_path_factory.mktemp("cluster"), nodes=3) as running:
        for name, setting in BUCKET_TYPES.items():
            running.run("bucket-type", "create", name, setting, "--activate")
        yield running


@pytest.fixture
def client(cluster: DevCluster) -> Iterator[rondel.Client]:
    with rondel.connect(cluster.urls) as connected:
        yield connected


@pytest.fixture
def name() -> str:
    return uuid.uuid4().hex


@pytest.fixture
def bucket(client: rondel.Client, name: str) -> rondel.Bucket:
    return client.bucket(name)


@pytest.fixture
def start_node() -> Iterator[StartNode]:
    with contextlib.ExitStack() as nodes:
        yield lambda answer: nodes.enter_context(FakeNode(answer))
