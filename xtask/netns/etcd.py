"""A cluster of etcd, for comparison. Clients use its JSON gateway, whose reads are linearizable."""

import json
from base64 import b64decode, b64encode

from .network import HOSTS, Network
from .polling import Request, send, wait_until


class Etcd:
    """A member on each host, and their keyspace."""

    name = "etcd"
    port = 2379

    def __init__(self, network: Network) -> None:
        self._addresses = network.addresses

        peers = {host: f"http://{ip}:2380" for host, ip in network.addresses.items()}
        members = ",".join(f"etcd{host}={url}" for host, url in peers.items())
        for host, ip in network.addresses.items():
            flags = {
                "name": f"etcd{host}",
                "initial-cluster": members,
                "listen-peer-urls": peers[host],
                "initial-advertise-peer-urls": peers[host],
                "listen-client-urls": f"http://{ip}:{self.port}",
                "advertise-client-urls": f"http://{ip}:{self.port}",
                # The default since etcd 3.5. Without it, a cut link causes endless elections.
                "pre-vote": "true",
            }
            network.spawn(host, ["etcd", *(f"--{flag}={value}" for flag, value in flags.items())])

        wait_until(
            "all members of etcd serve",
            lambda: all(send(ip, self.port, self.get("k")).status == 200 for ip in self._addresses.values()),
        )

    def leader(self) -> int:
        for host in HOSTS:
            response = send(self._addresses[host], self.port, _call("maintenance/status"))
            status = json.loads(response.body)
            if status["leader"] == status["header"]["member_id"]:
                return host
        raise AssertionError("etcd has no leader")

    def put(self, key: str, value: bytes) -> Request:
        return _call("kv/put", key=key.encode(), value=value)

    def get(self, key: str) -> Request:
        return _call("kv/range", key=key.encode())

    def value_of(self, body: bytes) -> bytes:
        return b"".join(b64decode(pair["value"]) for pair in json.loads(body).get("kvs", []))


def _call(method: str, **fields: bytes) -> Request:
    body = json.dumps({name: b64encode(value).decode() for name, value in fields.items()})
    return Request("POST", f"/v3/{method}", body.encode())
