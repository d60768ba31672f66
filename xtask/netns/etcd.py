"""A cluster of etcd, for comparison. Clients use its JSON gateway, whose reads are linearizable."""

import json
import signal
from base64 import b64decode, b64encode

from .members import Members
from .network import Network
from .polling import Request, send, wait_until


class Etcd(Members):
    """A member on each host, and their keyspace."""

    EXIT_CODE_AFTER_SIGTERM = -signal.SIGTERM

    name = "etcd"
    port = 2379

    def __init__(self, network: Network) -> None:
        super().__init__(network)
        for host in self.hosts:
            self.start(host)
        self.wait_until_connected()

    def start(self, host: int) -> None:
        peers = {peer: f"http://{ip}:2380" for peer, ip in self.network.addresses.items()}
        clients = f"http://{self.network.addresses[host]}:{self.port}"
        flags = {
            "name": f"etcd{host}",
            "initial-cluster": ",".join(f"etcd{peer}={url}" for peer, url in peers.items()),
            "listen-peer-urls": peers[host],
            "initial-advertise-peer-urls": peers[host],
            "listen-client-urls": clients,
            "advertise-client-urls": clients,
            # The default since etcd 3.5. Without it, a cut link causes endless elections.
            "pre-vote": "true",
        }
        command = ["etcd", *(f"--{flag}={value}" for flag, value in flags.items())]
        self._processes[host] = self.network.spawn(host, command)

    def wait_until_dispensable(self, host: int) -> None:
        self.wait_until_connected()

    def wait_until_connected(self) -> None:
        wait_until("all members of etcd serve", lambda: all(map(self._is_ready, self.hosts)))

    def leader(self) -> int:
        for host, ip in self.network.addresses.items():
            response = send(ip, self.port, _call("maintenance/status"))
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

    def _is_ready(self, host: int) -> bool:
        return (
            self._is_running(host)
            and send(self.network.addresses[host], self.port, self.get("k")).status == 200
        )


def _call(method: str, **fields: bytes) -> Request:
    body = json.dumps({name: b64encode(value).decode() for name, value in fields.items()})
    return Request("POST", f"/v3/{method}", body.encode())
