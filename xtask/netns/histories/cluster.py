"""Nodes with all client listeners. A key has three replicas, so a fourth node forwards its puts."""

from collections.abc import Sequence
from pathlib import Path

from ..cluster import PORTS, Cluster
from ..network import Network
from ..polling import wait_until
from .stores import BUCKET_TYPES

LISTENERS = {"http": PORTS["http"], "pb": 8087, "s3": 8080, "dynamodb": 8000}
USER = "histories"


class FullCluster(Cluster):
    def __init__(self, program: Path, hosts: Sequence[int] = (1, 2, 3, 4)) -> None:
        super().__init__(Network(hosts), program)
        for settings in self.settings.values():
            settings |= {f"listen.{name}": f"0.0.0.0:{port}" for name, port in LISTENERS.items()}
            settings |= {"node.workers": "1", "node.lanes": "1"}

    def prepare(self) -> dict[str, str]:
        """Creates the bucket types, enables the AWS APIs, and returns the variables of an access key."""
        for name, properties in BUCKET_TYPES.items():
            # `form` has created the consistent type.
            if name != "consistent":
                self.administer("bucket-type", "create", name, *properties, "--activate")

        self.administer("security", "add-user", USER)
        for api in ("s3", "dynamodb"):
            self.administer(api, "enable")
            self.administer("security", "grant", "riak_core.set_bucket", "on", api, "to", USER)

        lines = self.administer("security", "add-key", USER).splitlines()
        return dict(line.split("=", 1) for line in lines if line.startswith("AWS_"))

    def addresses(self, listener: str) -> list[tuple[str, int]]:
        return [(self.network.addresses[host], LISTENERS[listener]) for host in self.hosts]

    def wait_until_converged(self) -> None:
        """Waits until the fallbacks have handed every write to its owners."""
        self.wait_until_connected()
        wait_until(
            "all hints are delivered",
            lambda: not any(self.metric(host, "rondel_core_hints_kept") for host in self.hosts),
        )
