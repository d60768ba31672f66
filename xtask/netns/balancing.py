"""The test of the manual's HAProxy configuration."""

import socket
import struct
from contextlib import suppress
from http.client import HTTPConnection

from .balancer import ADDRESS, Balancer, rondel_configuration
from .cluster import ORDINARY, PORTS, Cluster
from .network import HOSTS
from .polling import REQUEST_TIMEOUT_S, Request, send, wait_until

PB_PORT = 8087
S3_PORT = 8080
SECTIONS = ("http", "protocol-buffers", "s3")
SERVER_INFO_REQUEST = b"\0\0\0\1\7"
# HAProxy gives each node two of these.
CONNECTIONS = 2 * len(HOSTS)


def balancer(cluster: Cluster) -> None:
    """Clients leave a node that is cut off, and return to it when the others die."""
    for settings in cluster.settings.values():
        settings |= {"listen.pb": f"0.0.0.0:{PB_PORT}", "listen.s3": f"0.0.0.0:{S3_PORT}"}
    cluster.form()
    cluster.administer("s3", "enable")
    haproxy = Balancer(rondel_configuration(cluster.network))
    for section in SECTIONS:
        haproxy.wait_until_it_prefers(HOSTS, section)

    http = [HTTPConnection(ADDRESS, PORTS["http"], timeout=REQUEST_TIMEOUT_S) for _ in range(CONNECTIONS)]
    pb = [_connect_pb() for _ in range(CONNECTIONS)]
    assert not any(map(_is_impaired, http))
    assert set(map(_node_of, pb)) == {"node1", "node2", "node3"}

    cluster.network.cut(1, 2)
    cluster.network.cut(1, 3)
    for section in SECTIONS:
        haproxy.wait_until_it_prefers((2, 3), section)
    assert any(map(_is_impaired, http)), "no connection has led to node1"
    wait_until("all HTTP connections have left node1", lambda: not any(map(_is_impaired, http)))
    wait_until("HAProxy has closed the connections to node1", lambda: "node1" not in map(_node_of, pb))

    cluster.kill(2)
    cluster.kill(3)
    for section in SECTIONS:
        haproxy.wait_until_it_prefers((), section)
    put = ORDINARY.put("key", b"1")
    wait_until("node1 accepts writes", lambda: send(ADDRESS, PORTS["http"], put).status == 204)
    wait_until("node1 serves Protocol Buffers", lambda: _node_of(_connect_pb()) == "node1")
    wait_until(
        "node1 serves S3", lambda: send(ADDRESS, S3_PORT, Request("GET", "/minio/health/live")).status == 200
    )


def _is_impaired(connection: HTTPConnection) -> bool:
    """Reconnects if the last response has asked for that, and fails if the connection was just closed."""
    connection.request("GET", "/ping")
    response = connection.getresponse()
    response.read()
    return "X-Rondel-Impaired" in response.headers


def _connect_pb() -> socket.socket:
    return socket.create_connection((ADDRESS, PB_PORT), REQUEST_TIMEOUT_S)


def _node_of(connection: socket.socket) -> str | None:
    """Returns the name of the node behind a Protocol Buffers connection, unless that is closed."""
    with suppress(ConnectionError, struct.error):
        connection.sendall(SERVER_INFO_REQUEST)
        [length] = struct.unpack(">I", connection.recv(4, socket.MSG_WAITALL))
        message = connection.makefile("rb").read(length)
        # The code is followed by the first field's tag, length and text.
        return message[3 : 3 + message[2]].decode()
    return None
