"""Runs each client in a process of its own, which makes the calls that it is told to.

A driver's last argument is a JSON object with the addresses of each route. It prints `ready`, and then runs
commands concurrently. Commands and answers are lines of JSON on its standard input and output:

    {"id": 1, "route": "direct", "store": "siblings", "key": "key0000001", "operation": "get", "argument": 0}
    {"id": 1, "result": {"value": 3, "expires_at": null}}
    {"id": 2, "error": "timed out"}

The argument is the value of a put, the TTL of a touch, or the addend. A get of an absent key returns null, a
touch whether it has found a value, and an add the sum if it is known.
"""

import asyncio
import itertools
import json
import os
import sys
from pathlib import Path
from typing import Any, Self

from ..polling import WAIT_MAX_S
from ..sandbox import REPOSITORY
from .cluster import LISTENERS, FullCluster
from .proxy import Address, Proxy, ProxyFaults

ROUTES = ("direct", "proxy", "lingering proxy")
#: Only a fence stops a request that this route holds back.
HOLDING_ROUTE = "holding proxy"


class Driver:
    def __init__(self, name: str, process: asyncio.subprocess.Process) -> None:
        self._name = name
        self._process = process
        self._ids = itertools.count()
        self._waiting: dict[int, asyncio.Future[dict[str, Any]]] = {}
        self._reader = asyncio.create_task(self._read_answers())

    @classmethod
    async def start(cls, name: str, command: list[str], variables: dict[str, str]) -> Self:
        pipe = asyncio.subprocess.PIPE
        with _log(name).open("w") as log:
            process = await asyncio.create_subprocess_exec(
                *command, stdin=pipe, stdout=pipe, stderr=log, env=os.environ | variables
            )

        assert process.stdout
        assert await process.stdout.readline() == b"ready\n", _log(name).read_text()
        return cls(name, process)

    async def call(self, **command: Any) -> dict[str, Any]:
        """Returns the answer. Fails if the driver has exited, or the call hangs."""
        command_id = next(self._ids)
        answer: asyncio.Future[dict[str, Any]] = asyncio.get_running_loop().create_future()
        self._waiting[command_id] = answer

        assert self._process.stdin
        self._process.stdin.write(json.dumps(command | {"id": command_id}).encode() + b"\n")

        awaited: list[asyncio.Future[Any]] = [answer, self._reader]
        await asyncio.wait(awaited, timeout=2 * WAIT_MAX_S, return_when=asyncio.FIRST_COMPLETED)
        assert answer.done(), f"{self._name} has not answered {command}: {_log(self._name).read_text()}"
        return answer.result()

    async def stop(self) -> None:
        self._process.kill()
        await self._process.wait()

    async def _read_answers(self) -> None:
        assert self._process.stdout
        async for line in self._process.stdout:
            answer = json.loads(line)
            self._waiting.pop(answer["id"]).set_result(answer)


async def start_all(
    cluster: FullCluster, helper: Path, access_key: dict[str, str], faults: ProxyFaults
) -> dict[str, Driver]:
    """Starts the proxies, and a driver for each client."""
    routes = {name: await _start_routes(cluster.addresses(name), faults) for name in LISTENERS}
    http = json.dumps(routes["http"])
    aws = json.dumps({api: routes[api] for api in ("s3", "dynamodb")})

    python = [sys.executable, "-Bm", f"{__package__}.python_driver"]
    commands = {
        "python": [*python, "python", http],
        "asyncio": [*python, "asyncio", http],
        "boto3": [*python, "boto3", aws],
        "typescript": ["node", str(REPOSITORY / "client/typescript/build/test/history-driver.js"), http],
        "rust": [str(helper), "drive", json.dumps(routes["pb"])],
    }
    variables = access_key | {"AWS_DEFAULT_REGION": "us-east-1", "AWS_EC2_METADATA_DISABLED": "true"}

    drivers = await asyncio.gather(*(Driver.start(*entry, variables) for entry in commands.items()))
    return dict(zip(commands, drivers, strict=True))


async def _start_routes(nodes: list[Address], faults: ProxyFaults) -> dict[str, list[str]]:
    proxies = [[await Proxy(nodes, faults, lingers=lingers).start()] for lingers in (False, True)]
    holding = [await Proxy(nodes, faults, lingers=True, holds=True).start()]
    routes = zip([*ROUTES, HOLDING_ROUTE], [nodes, *proxies, holding], strict=True)
    return {route: [f"{ip}:{port}" for ip, port in addresses] for route, addresses in routes}


def _log(name: str) -> Path:
    return Path(f"{name}.log")
