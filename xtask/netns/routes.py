"""The ways in which the availability benchmark reaches a store. Each lives within one event loop."""

import json
from collections.abc import Sequence
from typing import Protocol

import rondel

from . import balancer
from .cluster import BUCKET, COUNTERS, PORTS
from .load import Keyspace, error_of
from .polling import Request, Response
from .pool import ConnectionPool


class RequestError(Exception):
    """A request has failed. A write may still have taken effect."""


class Route(Protocol):
    async def put(self, keyspace: Keyspace, key: str, value: bytes) -> None: ...
    async def get(self, keyspace: Keyspace, key: str) -> bytes | None: ...
    async def increment(self, key: str) -> None: ...
    async def count(self, key: str) -> int: ...
    async def close(self) -> None: ...


class BalancedRoute:
    """Plain HTTP through HAProxy, without retries."""

    def __init__(self, port: int, timeout_s: float) -> None:
        self._pool = ConnectionPool(balancer.ADDRESS, port)
        self._timeout_s = timeout_s

    async def put(self, keyspace: Keyspace, key: str, value: bytes) -> None:
        await self._send(keyspace.put(key, value))

    async def get(self, keyspace: Keyspace, key: str) -> bytes | None:
        response = await self._send(keyspace.get(key))
        return None if response.status == 404 else keyspace.value_of(response.body)

    async def increment(self, key: str) -> None:
        await self._send(Request("POST", _counter_path(key), b"1", "application/json"))

    async def count(self, key: str) -> int:
        response = await self._send(Request("GET", _counter_path(key)))
        return 0 if response.status == 404 else int(json.loads(response.body)["value"])

    async def close(self) -> None:
        self._pool.close()

    async def _send(self, request: Request) -> Response:
        response = await self._pool.send(request, self._timeout_s)
        is_absent = request.method == "GET" and response.status == 404
        if not is_absent and (error := error_of(response)):
            raise RequestError(error)
        return response


class ClientRoute:
    """Rondel's Python client with its defaults, which include retries."""

    def __init__(self, addresses: Sequence[str]) -> None:
        self._client = rondel.connect_async([f"http://{ip}:{PORTS['http']}" for ip in addresses])

    async def put(self, keyspace: Keyspace, key: str, value: bytes) -> None:
        await self._client.bucket(BUCKET, type=keyspace.name).set(key, value)

    async def get(self, keyspace: Keyspace, key: str) -> bytes | None:
        entry = await self._client.bucket(BUCKET, type=keyspace.name).get(key)
        return entry.raw if entry else None

    async def increment(self, key: str) -> None:
        await self._client.counter(BUCKET, key, type=COUNTERS).increment()

    async def count(self, key: str) -> int:
        return await self._client.counter(BUCKET, key, type=COUNTERS).get()

    async def close(self) -> None:
        await self._client.close()


def _counter_path(key: str) -> str:
    return f"/types/{COUNTERS}/buckets/{BUCKET}/datatypes/{key}"
