"""Pools, merged batches, interruptions, probes, discovery and proxies."""

import asyncio
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest.mock import Mock

import pytest
from dev_cluster import DevCluster, eventually
from fake_node import Call, StartNode, echo

import rondel

KEYS = [f"k{number}" for number in range(20)]
SEEN = rondel.Context("AA==")


@pytest.fixture(autouse=True)
def prompt_background_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in (
        "_nodes.START_DELAY_S",
        "_nodes.DISCOVERY_INTERVAL_S",
        "_health.PROBE_INTERVAL_S",
        "_health.HOLD_S",
    ):
        monkeypatch.setattr(f"rondel.{name}", 0)


def gather(*calls: Any) -> list[Any]:
    async def main() -> list[Any]:
        return await asyncio.gather(*calls, return_exceptions=True)

    return asyncio.run(main())


def test_tasks_share_batches_of_like_calls(start_node: StartNode) -> None:
    node = start_node(echo)
    bucket = rondel.connect_async(node.url, discover=False).bucket("b")
    assert [entry.value for entry in gather(*map(bucket.get, KEYS))] == KEYS
    assert node.bodies("get") == [{"keys": KEYS}]

    gather(bucket.set("a", 1), bucket.set("b", 1, ttl=5), bucket.set("c", 1), bucket.set(b"a", 2))
    assert sorted(len(body["items"]) for body in node.bodies("put")) == [1, 1, 2]


def test_threads_share_batches_and_a_bounded_pool(start_node: StartNode) -> None:
    node = start_node(echo)
    with (
        rondel.connect(node.url, discover=False, max_connections=2) as client,
        ThreadPoolExecutor(20) as threads,
    ):

        def has_merged() -> bool:
            assert [
                entry and entry.value for entry in threads.map(client.bucket("b").get, KEYS * 5)
            ] == KEYS * 5
            return any(len(body["keys"]) > 1 for body in node.bodies("get"))

        eventually(has_merged)
    assert len({call.connection for call in node.calls}) <= 2


def test_an_invalid_call_does_not_fail_its_batch(cluster: DevCluster, name: str) -> None:
    bucket = rondel.connect_async(cluster.urls).bucket(name)
    gather(bucket.set("good", 1))
    entry, empty = gather(bucket.get("good"), bucket.get(""))
    good, bad = gather(
        bucket.set("good", 2, context=entry.context), bucket.set("bad", 2, context=rondel.Context("!"))
    )
    assert (good, bad.code, empty.code) == (None, "invalid_request", "invalid_request")


def test_a_burst_of_writes_to_one_key_succeeds(cluster: DevCluster, name: str) -> None:
    bucket = rondel.connect_async(cluster.urls, timeout=120).bucket(name)
    assert not any(gather(*(bucket.set("key", number) for number in range(3000))))


def test_each_put_of_a_lost_batch_is_repeated_alone_and_unchanged(start_node: StartNode) -> None:
    def answer(call: Call) -> Any:
        keys = "".join(item["key"] for item in call.body["items"])
        return {"ab": None, "a": echo(call), "b": (412, "conflict")}[keys]

    node = start_node(answer)
    bucket = rondel.connect_async(node.url, discover=False).bucket("b")
    written, refused = gather(*(bucket.set(key, 1, context=SEEN) for key in "ab"))
    assert (written, type(refused)) == (None, rondel.OutcomeUnknownError)

    merged, *repeated = node.bodies("put")
    assert all({"items": [item]} in repeated for item in merged["items"])


def test_cancelled_calls_leave_the_others_and_the_pool_intact(start_node: StartNode) -> None:
    gate = threading.Event()
    node = start_node(lambda call: gate.wait() and echo(call))
    client: Any = rondel.connect_async(node.url, discover=False, max_connections=1, timeout=600)

    async def main() -> None:
        ping = asyncio.create_task(client.ping())
        unsent, sent, kept = (asyncio.create_task(client.bucket("b").get(key)) for key in "abc")
        await asyncio.to_thread(eventually, lambda: node.calls)
        unsent.cancel()
        ping.cancel()

        await asyncio.to_thread(eventually, lambda: node.bodies("get"))
        sent.cancel()
        gate.set()
        assert (await kept).value == "c"

    asyncio.run(main())
    assert node.bodies("get") == [{"keys": ["b", "c"]}]


def test_waiting_for_a_connection_counts_towards_the_deadline(start_node: StartNode) -> None:
    node = start_node(lambda call: call.connection.recv(1) or None)
    counter = rondel.connect_async(node.url, discover=False, max_connections=1, timeout=0.3).counter("b", "k")
    errors = gather(*(counter.increment() for _ in range(50)))
    assert {error.code for error in errors} == {"timeout"}
    assert len(node.calls) <= sum(error.outcome_unknown for error in errors) < 50


def test_an_increment_gets_the_whole_deadline_and_a_live_connection(start_node: StartNode) -> None:
    node = start_node(lambda _: {"value": 1})
    with rondel.connect(node.url, discover=False, timeout=600) as client:
        client.ping()
        node.calls[0].connection.shutdown(socket.SHUT_RDWR)
        assert client.counter("b", "k").increment() == 1
    assert int(node.calls[1].query.rpartition("timeout=")[2]) > 300_000


INTERRUPTED = """
import random, signal
def expire(*_): raise KeyboardInterrupt
signal.signal(signal.SIGALRM, expire)
for _ in range(300):
    try:
        signal.setitimer(signal.ITIMER_REAL, random.uniform(1e-6, 1e-3))
        bucket.get("interrupted")
        signal.setitimer(signal.ITIMER_REAL, 0)
    except KeyboardInterrupt:
        pass
    assert bucket.get("next").value == "next"
"""
FORKED = """
import os
child = os.fork()
assert all(bucket.get(str(child)).value == str(child) for _ in range(100))
assert not child or os.wait()[1] == 0
"""


@pytest.mark.parametrize("program", [INTERRUPTED, FORKED], ids=["interrupts", "fork"])
def test_a_client_survives(start_node: StartNode, program: str) -> None:
    start = f"import rondel; bucket = rondel.connect('{start_node(echo).url}', max_connections=1).bucket('b')"
    subprocess.run([sys.executable, "-c", f"{start}; bucket.get('first'){program}"], check=True, timeout=120)


def test_a_failed_node_gets_only_probes_until_it_answers(start_node: StartNode) -> None:
    broken = start_node(lambda _: None)
    with rondel.connect([start_node(echo).url, broken.url], discover=False) as client:
        eventually(lambda: client.bucket("b").get("k") and len(broken.bodies("ping")) > 1)
        assert len(broken.bodies("get")) == 1

        broken.answer = echo
        eventually(lambda: client.bucket("b").get("k") and len(broken.bodies("get")) > 1)


def test_only_members_of_the_same_cluster_are_discovered(start_node: StartNode) -> None:
    listing: dict[str, Any] = {"cluster": "ours"}
    seed = start_node(lambda call: echo(call) | listing)
    member = start_node(seed.answer)
    stranger = start_node(lambda call: echo(call) | {"cluster": "theirs"})
    listing["members"] = [{"address": node.address, "available": True} for node in (member, stranger)]

    with rondel.connect(seed.url) as client:
        nodes = client._operations.cluster.nodes
        nodes.settings.headers["Authorization"] = "secret"
        eventually(lambda: client.bucket("b").get("k") and member.bodies("get") and stranger.calls)
        assert all(call.path == "/members" and "Authorization" not in call.headers for call in stranger.calls)

        listing["members"] = []
        eventually(lambda: client.bucket("b").get("k") and [node.url for node in nodes.all] == [seed.url])


def test_one_seed_leads_to_the_whole_cluster(cluster: DevCluster) -> None:
    with rondel.connect(cluster.urls[0]) as client:
        nodes = client._operations.cluster.nodes
        eventually(lambda: not client.bucket("b").get("absent") and len(nodes.all) == len(cluster.urls))


def test_a_proxy_is_used_only_on_request(start_node: StartNode, monkeypatch: pytest.MonkeyPatch) -> None:
    proxy = start_node(echo)
    url = start_node(echo).url.replace("127.0.0.1", "127.1")
    monkeypatch.setenv("http_proxy", proxy.url)
    monkeypatch.setenv("no_proxy", "fd00::/8")

    for option in (None, f"http://a:b@{proxy.address}"):
        with rondel.connect(url, proxy=option) as client:
            client.ping()
    [call] = proxy.calls
    assert (call.path, call.headers["Proxy-Authorization"]) == (f"{url}/ping", "Basic YTpi")


def test_a_hosts_addresses_share_the_time(start_node: StartNode, monkeypatch: pytest.MonkeyPatch) -> None:
    node = start_node(echo)
    addresses = socket.getaddrinfo("127.0.0.1", node.server_port, type=socket.SOCK_STREAM)
    connect = Mock(side_effect=[TimeoutError, socket.create_connection(("127.0.0.1", node.server_port))])
    monkeypatch.setattr(socket, "getaddrinfo", Mock(return_value=addresses * 2))
    monkeypatch.setattr(socket, "create_connection", connect)

    with rondel.connect(node.url, discover=False, timeout=1200) as client:
        client.ping()
    assert connect.call_args_list[0].args[1] <= 50


def test_a_range_follows_short_and_empty_pages(start_node: StartNode) -> None:
    def answer(call: Call) -> Any:
        keys, cursor = {"": ("a", "1"), "1": ("", "2"), "2": ("b", "3"), "3": ("c", None)}[
            call.body.get("cursor", "")
        ]
        return {"results": [{"key": key} for key in keys], "count": len(keys), "cursor": cursor}

    node = start_node(answer)
    with rondel.connect(node.url, discover=False) as client:
        assert client.bucket("b").range().keys(2) == rondel.RangePage(["a", "b"], "3")
        assert [body["limit"] for body in node.bodies("range")] == [2, 1, 1]
        assert client.bucket("b").range().count() == 3


def test_an_older_node_is_skipped_or_worked_around_or_named(start_node: StartNode) -> None:
    old = start_node(lambda call: echo(call) if call.path.endswith(("get", "keys/k")) else (404, "not_found"))
    with rondel.connect([old.url, start_node(echo).url], discover=False) as client:
        assert all(client.bucket("b").touch("k", 1) for _ in range(3))

    with rondel.connect(old.url, discover=False) as client:
        client.bucket("b").delete_many(["k"])
        assert old.calls[-1].headers["X-Riak-Vclock"] == SEEN.vclock
        with pytest.raises(rondel.RondelError, match="upgrade"):
            client.bucket("b").range().count()
