"""The asyncio client against a cluster. It shares its logic with the blocking one."""

import asyncio
import subprocess
import sys
from collections.abc import Callable

import pytest
import uvloop
from dev_cluster import DevCluster

import rondel


@pytest.mark.parametrize("name", [name for name in rondel.__all__ if name.startswith("Async")])
def test_both_clients_have_the_same_methods(name: str) -> None:
    def public(class_name: str) -> set[str]:
        return {member for member in dir(getattr(rondel, class_name)) if not member.startswith("_")}

    assert public(name) == public(name.removeprefix("Async"))


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_many_tasks_share_a_client(cluster: DevCluster, name: str, run: Callable[..., object]) -> None:
    async def main() -> None:
        async with rondel.connect_async(cluster.urls) as client:
            bucket = client.bucket(name)
            await asyncio.gather(*(bucket.set(f"{number:03}", number) for number in range(100)))
            keys = [key async for key in bucket.keys(page_size=40)]
            assert [entry and entry.value for entry in await bucket.get_many(keys)] == list(range(100))

    run(main())


def test_a_client_serves_one_event_loop_after_another(cluster: DevCluster, name: str) -> None:
    client = rondel.connect_async(cluster.urls[0], max_connections=1)
    counter = client.counter(name, "count")
    # Waiting for a slot binds the semaphore to the loop.
    calls = 3

    async def increment() -> int:
        await asyncio.gather(*(client.ping() for _ in range(calls)))
        await counter.increment()
        return await counter.get()

    assert [asyncio.run(increment()) for _ in range(3)] == [1, 2, 3]

    asyncio.run(client.close())
    with pytest.raises(RuntimeError, match="the client is closed"):
        asyncio.run(client.ping())


def test_the_end_of_an_event_loop_closes_its_connections(cluster: DevCluster) -> None:
    program = "import asyncio, gc, rondel; client = rondel.connect_async()\n"
    program += "for _ in range(3): asyncio.run(client.ping()); gc.collect()"
    command = [sys.executable, "-W", "always::ResourceWarning", "-c", program]

    done = subprocess.run(command, env=cluster.environment, capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")


def test_tasks_take_turns_under_a_lock(cluster: DevCluster, name: str) -> None:
    async def increment(client: rondel.AsyncClient) -> None:
        async with client.lock(name):
            await client.bucket(name).update("count", lambda count: count + 1, default=0)

    async def main() -> rondel.Entry | None:
        async with rondel.connect_async(cluster.urls) as client:
            await asyncio.gather(*(increment(client) for _ in range(4)))
            return await client.bucket(name).get("count")

    entry = asyncio.run(main())
    assert entry
    assert entry.value == 4


@pytest.mark.slow
def test_a_task_learns_of_a_lost_lock(cluster: DevCluster, name: str) -> None:
    async def main() -> None:
        async with rondel.connect_async(cluster.urls) as client, client.lock(name, ttl=3) as lock:
            await client.bucket("locks", type="locks").delete(name)
            await asyncio.wait_for(lock.lost.wait(), 60)

    with pytest.raises(rondel.LockLostError):
        asyncio.run(main())
