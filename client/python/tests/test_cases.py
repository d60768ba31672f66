"""Runs the table of client/cases with both clients."""

import asyncio
import inspect
import json
from typing import Any

import pytest
from dev_cluster import REPOSITORY, DevCluster
from fake_node import StartNode, found

import rondel

FILES = sorted((REPOSITORY / "client/cases").glob("*.json"))
CASES = [case for file in FILES for case in json.loads(file.read_bytes())]
assert CASES


async def settle(result: Any) -> Any:
    """Returns the result of either client, with an iteration as a list."""
    if inspect.isawaitable(result):
        return await result
    if hasattr(result, "__aiter__"):
        return [item async for item in result]
    return list(result) if inspect.isgenerator(result) or isinstance(result, rondel.Range) else result


async def perform(client: Any, bucket: Any, name: str, step: dict[str, Any]) -> Any:
    args = step.get("args", [])
    options = step.get("options", {})

    match step["call"]:
        case "get":
            entry = await settle(bucket.get(*args, **options))
            return entry and entry.value
        case "get_many":
            return [entry and entry.value for entry in await settle(bucket.get_many(*args, **options))]
        case "expiry":
            expiry = (await settle(bucket.get(*args))).expires_at
            return expiry and round(expiry.timestamp() * 1000)
        case "range":
            width = 3 if "index" in options else 2
            return [
                [each.key, each.value, each.term][:width] for each in await settle(bucket.range(**options))
            ]
        case "range_count":
            return await settle(bucket.range(**options).count())
        case "range_pages":
            pages = [await settle(bucket.range(**options).keys(*args))]
            while cursor := pages[-1].cursor:
                pages.append(await settle(bucket.range(**options).keys(*args, cursor=cursor)))
            return [page.items for page in pages if page.items or page.cursor]
        case "counter" | "crdt_set" | "gset" | "hll" | "map" as kind:
            return await settle(getattr(client, kind)(name, *args, **options).get())
        case method:
            return await settle(getattr(bucket, method)(*args, **options))


@pytest.mark.parametrize("connect", [rondel.connect, rondel.connect_async])
@pytest.mark.parametrize("case", CASES, ids=lambda case: case["name"])
def test_case(cluster: DevCluster, start_node: StartNode, name: str, case: Any, connect: Any) -> None:
    urls = cluster.urls
    if "siblings" in case:
        values = [dict(sibling) for sibling in case["siblings"]]
        times = [value.pop("modified_at_us") for value in values if "modified_at_us" in value]
        read = found(*values) | ({"modified_at_us": times} if times else {})
        urls = [start_node(lambda _: {"results": [read]}).url]

    client = connect(urls, discover=False)
    options = dict(case.get("bucket", {}))
    if "resolver" in options:
        options["resolver"] = getattr(rondel, options["resolver"])
    bucket = client.bucket(name, **options)

    async def main() -> None:
        for step in case["steps"]:
            if "raises" in step:
                with pytest.raises((rondel.RondelError, TypeError, ValueError)) as raised:
                    await perform(client, bucket, name, step)
                assert getattr(raised.value, "code", "argument") == step["raises"], step
                assert step.get("message", "") in str(raised.value)
            else:
                result = await perform(client, bucket, name, step)
                assert result == step.get("returns", result), step
        await settle(client.close())

    asyncio.run(main())
