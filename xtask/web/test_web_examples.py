"""The web examples answer every request correctly behind nginx, also while a node is killed.

Requests take this path: test -> nginx -> example -> nginx -> node. Each key has one writer, so the ledger
knows the one right answer to every read.
"""

import contextlib
import http.client
import json
import os
import random
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urlencode

import pytest
from dev_cluster import PACKAGE, REPOSITORY, DevCluster, dev_cluster, eventually

import rondel

#: Each key gets its own thread. The examples take it from the query string, so any text reaches the client.
KEYS = ["ann", "bo", "cy", "di", "ed+shop@example.com", "+4930123456", "guest-17", "guest_18"]

#: Each example's directory and command.
EXAMPLES = {
    "fastapi": (
        PACKAGE / "examples/fastapi_app",
        "{python} -m uvicorn fastapi_app:app --loop uvloop --port {port} --no-access-log",
    ),
    "flask": (
        PACKAGE / "examples/flask_app",
        "{python} -m gunicorn flask_app:app --workers 3 --preload --bind 127.0.0.1:{port}",
    ),
    "express": (REPOSITORY / "client/typescript/build/examples/express", "node app.js"),
}

#: Rounds on each key before the kill, and again after it.
ROUNDS = 5
#: Above the clusters' ports, and below those that the kernel gives to outgoing connections.
PORTS = range(23000, 32000)
#: Only ends a test that hangs.
HANG_SECONDS = 120

Cart = dict[str, list[str]]


@pytest.mark.parametrize("example", EXAMPLES)
def test_an_example_matches_the_ledger_while_a_node_is_killed(example: str, tmp_path: Path) -> None:
    with dev_cluster(tmp_path, nodes=3) as cluster:
        # A sloppy quorum may miss an acknowledged write, which the ledger would blame on the client.
        cluster.run("bucket", "set", "carts", "pr=quorum", "pw=quorum")

        with deployment(example, cluster) as port:
            ledger = shop_during_a_kill(port, cluster)

        # A proxy that alters a name does so for reads too, so only a direct connection reveals it.
        with rondel.connect(cluster.urls[:2]) as client:
            carts = client.bucket("carts", resolver=rondel.newest_wins)
            stored = {key: entry.value for key in {*KEYS, *carts.keys()} if (entry := carts.get(key))}
        assert stored == ledger

    statuses = [set((tmp_path / f"node{number}.log").read_text().split()) for number in (1, 2, 3)]
    assert all("200" in seen for seen in statuses), "the example did not reach every node through nginx"
    assert "502" in statuses[2], "the example never met the killed node"


def shop_during_a_kill(port: int, cluster: DevCluster) -> dict[str, Cart]:
    """Works on all keys before, during and after the kill of node3. Returns the carts that must remain."""
    ledger: dict[str, Cart] = {}
    warmed_up = {key: threading.Event() for key in KEYS}
    killed = threading.Event()

    def shop(key: str) -> None:
        def write_and_read(cart: Cart | None) -> None:
            status, body = call(port, "PUT" if cart else "DELETE", key, cart)
            assert status == 204, (key, body)
            if cart:
                ledger[key] = cart
            else:
                del ledger[key]

            status, body = call(port, "GET", key)
            assert status == (200 if cart else 404), (key, body)
            assert not cart or json.loads(body) == cart

        def run_rounds(count: int) -> None:
            for _ in range(count):
                write_and_read(new_cart())
                write_and_read(None)
                write_and_read(new_cart())

        try:
            run_rounds(ROUNDS)
        finally:
            warmed_up[key].set()
        while not killed.is_set():
            run_rounds(1)
        run_rounds(ROUNDS)

        if KEYS.index(key) % 2:
            write_and_read(None)

    with ThreadPoolExecutor(len(KEYS)) as threads:
        shoppers = [threads.submit(shop, key) for key in KEYS]
        try:
            assert all(event.wait(HANG_SECONDS) for event in warmed_up.values())
            cluster.run("dev", "kill", "node3")
        finally:
            killed.set()

    for shopper in shoppers:
        shopper.result()
    return ledger


def new_cart() -> Cart:
    """Returns a cart that differs from all others, so that a stale read can't pass."""
    return {"items": [random.randbytes(8).hex()]}


def call(port: int, method: str, key: str, cart: Cart | None = None) -> tuple[int, bytes]:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, HANG_SECONDS)) as connection:
        body = json.dumps(cart) if cart else None
        headers = {"Content-Type": "application/json"} if cart else {}
        connection.request(method, "/cart?" + urlencode({"customer": key}), body, headers)

        response = connection.getresponse()
        return response.status, response.read()


@contextlib.contextmanager
def deployment(example: str, cluster: DevCluster) -> Iterator[int]:
    """Runs nginx and the example, and yields the port at which nginx serves the example."""
    front_port, app_port, *node_ports = free_ports(2 + len(cluster.urls))
    config = cluster.home / "nginx.conf"
    config.write_text(nginx_config(front_port, app_port, dict(zip(node_ports, cluster.urls, strict=True))))
    nginx = ["nginx", "-p", str(cluster.home), "-c", str(config), "-e", "stderr"]

    directory, template = EXAMPLES[example]
    app = [word.format(python=sys.executable, port=app_port) for word in template.split()]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("RONDEL_")} | {
        "RONDEL_URL": ",".join(f"http://127.0.0.1:{port}/rondel/" for port in node_ports),
        "PORT": str(app_port),
        # Keeps the developer's profiles out, and gunicorn's control socket in.
        "HOME": str(cluster.home),
        "XDG_CONFIG_HOME": str(cluster.home),
    }

    with (
        serving(nginx, front_port, cluster.home, environment),
        serving(app, app_port, directory, environment),
    ):
        yield front_port


def nginx_config(front_port: int, app_port: int, nodes: dict[int, str]) -> str:
    """The slash that ends a node's `proxy_pass` makes nginx decode and normalize each path."""
    node_servers = "".join(
        f"""
        server {{
            listen 127.0.0.1:{port};
            access_log node{number}.log status;
            location /rondel/ {{ proxy_pass {url}/; }}
        }}"""
        for number, (port, url) in enumerate(nodes.items(), 1)
    )
    temp_paths = (
        f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    )
    # As root, nginx looks up its default group, which Debian lacks.
    user = "user root;" if os.geteuid() == 0 else ""

    return f"""
    {user}
    daemon off;
    master_process off;
    pid nginx.pid;
    error_log stderr;
    events {{}}
    http {{
        {" ".join(temp_paths)}
        log_format status $status;
        access_log off;
        server {{
            listen 127.0.0.1:{front_port};
            location / {{ proxy_pass http://127.0.0.1:{app_port}; }}
        }}
        {node_servers}
    }}"""


@contextlib.contextmanager
def serving(command: list[str], port: int, directory: Path, environment: dict[str, str]) -> Iterator[None]:
    with subprocess.Popen(command, cwd=directory, env=environment) as process:
        try:
            eventually(lambda: process.poll() is not None or is_listening(port))
            assert process.poll() is None, f"{command} ended"
            yield
        finally:
            process.terminate()


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def free_ports(count: int) -> list[int]:
    ports = []
    for port in random.sample(PORTS, len(PORTS)):
        with contextlib.suppress(OSError):
            socket.create_server(("127.0.0.1", port)).close()
            ports.append(port)
        if len(ports) == count:
            return ports
    raise OSError("no free ports")
