"""Starts a node with sample data, and runs schemathesis against it. xtask/openapi-check calls this."""

import contextlib
import os
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import requests

HERE = Path(__file__).resolve().parent
DESCRIPTION = HERE.parents[1] / "server/src/http/openapi.json"
RONDEL = str(Path(os.environ["RONDEL"]).resolve())
START_TIMEOUT_S = 60
LISTENERS = ["pb", "http", "admin", "cluster", "bulk"]
TYPES = {
    "counters": "datatype=counter",
    "sets": "datatype=set",
    "maps": "datatype=map",
    "strong": "consistent=true",
}
CHECKS = [
    "no_internal_error",
    "status_code_conformance",
    "content_type_conformance",
    "response_headers_conformance",
    "body_conformance",
]
# The caller's RONDEL_ variables could name another cluster.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("RONDEL_")}


def main() -> int:
    with tempfile.TemporaryDirectory() as folder, node(Path(folder)) as addresses:
        url = f"http://{addresses['http']}"
        create_types(addresses["admin"])
        store_samples(url)

        command = [str(Path(sys.executable).with_name("schemathesis")), "run", str(DESCRIPTION), "--url", url]
        command += ["--checks", ",".join(CHECKS), "--phases", "fuzzing", "--max-examples", "6", "--seed", "1"]
        command += ["--max-redirects", "0", "--generation-database", "none", "--suppress-health-check", "all"]
        environment = ENVIRONMENT | {
            "SCHEMATHESIS_HOOKS": str(HERE / "hooks.py"),
            "PYTHONDONTWRITEBYTECODE": "1",
        }
        return subprocess.run(command + sys.argv[1:], cwd=folder, env=environment, check=False).returncode


@contextlib.contextmanager
def node(folder: Path) -> Iterator[dict[str, str]]:
    """Runs a one-node cluster, and yields the addresses of its listeners once it is ready."""
    addresses = free_addresses()
    command = [RONDEL, "start", "--dir", str(folder / "node"), "--log-level", "error", "--until-stdin-closes"]
    command += [f"--{name}={address}" for name, address in addresses.items()]

    with subprocess.Popen(command, stdin=subprocess.PIPE, env=ENVIRONMENT) as process:
        try:
            deadline = time.monotonic() + START_TIMEOUT_S
            while not is_ready(addresses["http"]):
                if process.poll() is not None or time.monotonic() > deadline:
                    sys.exit("the node did not become ready")
                time.sleep(0.1)
            yield addresses
        finally:
            process.kill()


def free_addresses() -> dict[str, str]:
    with contextlib.ExitStack() as stack:
        sockets = {name: stack.enter_context(socket.create_server(("127.0.0.1", 0))) for name in LISTENERS}
        return {name: f"127.0.0.1:{bound.getsockname()[1]}" for name, bound in sockets.items()}


def is_ready(address: str) -> bool:
    try:
        return bool(requests.get(f"http://{address}/ping", timeout=5).ok)
    except (requests.ConnectionError, requests.Timeout):
        return False


def create_types(admin: str) -> None:
    for name, setting in TYPES.items():
        command = [RONDEL, "bucket-type", "create", name, setting, "--activate"]
        subprocess.run(command, env=ENVIRONMENT | {"RONDEL_ADMIN": admin}, check=True)


def store_samples(url: str) -> None:
    """Stores values under the names to which hooks.py steers requests."""
    book = {"title_s": "Emma", "year_i": 1815}
    headers = {"X-Riak-Index-year_int": "1815", "Link": '</buckets/books/keys/twins>; riaktag="next"'}

    for method, path, body in [
        ("PUT", "/search/index/books", {}),
        ("PUT", "/feeds/books", {"bucket": "books", "expiries": True, "dead_letters": "letters"}),
        ("PUT", "/buckets/books/props", {"props": {"search_index": "books"}}),
        ("PUT", "/buckets/books/keys/emma", book),
        ("PUT", "/buckets/books/keys/twins", book),
        ("PUT", "/buckets/books/keys/twins", {"title_s": "Persuasion"}),
        ("PUT", "/types/strong/buckets/books/keys/emma", book),
        ("POST", "/buckets/books/counters/twins", 1),
        ("POST", "/types/counters/buckets/books/datatypes/emma", 1),
        ("POST", "/types/sets/buckets/books/datatypes/emma", {"add": "novel"}),
        (
            "POST",
            "/types/maps/buckets/books/datatypes/emma",
            {"update": {"title_register": "Emma", "read_flag": "enable"}},
        ),
    ]:
        requests.request(method, url + path, json=body, headers=headers, timeout=30).raise_for_status()


if __name__ == "__main__":
    os.environ["no_proxy"] = ENVIRONMENT["no_proxy"] = "127.0.0.1"
    sys.exit(main())
