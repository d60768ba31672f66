"""The choice of nodes: the shared table of cases, and what feeds it."""

import asyncio
import json
import socket
import threading
import time
from typing import Any

import pytest
from dev_cluster import PACKAGE, eventually
from fake_node import Call, StartNode, echo

import rondel
from rondel._health import Health, preferred

CASES = json.loads((PACKAGE.parent / "cases/nodes/choice.json").read_text())


def freeze(call: Call) -> None:
    call.connection.recv(1)


def record(node: Health, step: dict[str, Any], now: float) -> None:
    match step["event"]:
        case "answered":
            node.record_answer(now, None)
        case "impaired":
            node.record_answer(now, "minority")
        case "refused":
            node.record_refusal(now, step["code"])
        case "failed":
            node.record_failure(now, "")
        case "cancelled":
            node.record_cancellation(now, step["sent_ms"] / 1000)
        case "listed":
            node.record_listing(now, is_available=step["available"])
        case "probe_passed" | "probe_impaired" | "probe_failed" as event:
            node.record_probe(now, event.removeprefix("probe_"))
        case event:
            pytest.fail(f"unknown event {event}")


@pytest.mark.parametrize("case", CASES, ids=[case["name"] for case in CASES])
def test_shared_case(case: dict[str, Any]) -> None:
    nodes = [Health(name) for name in "012"]
    for step in case["steps"]:
        now = step["at_ms"] / 1000
        if "event" in step:
            record(nodes[step["node"]], step, now)
        if "chosen" in step:
            assert preferred(nodes) == step["chosen"]
        if "probed" in step:
            assert [index for index, node in enumerate(nodes) if node.take_probe(now)] == step["probed"]


def test_an_impaired_node_is_avoided_and_logged(
    start_node: StartNode, caplog: pytest.LogCaptureFixture
) -> None:
    impaired = start_node(echo)
    impaired.headers["X-Rondel-Impaired"] = "minority"
    with rondel.connect([impaired.url, start_node(echo).url], discover=False) as client:
        for _ in range(10):
            client.bucket("b").get("k")

    assert len(impaired.bodies("get")) == 1
    assert f"avoiding {impaired.url}: it reports `minority`" in caplog.messages


def test_a_read_leaves_a_node_that_answers_only_probes(start_node: StartNode) -> None:
    cut_off = start_node(lambda call: {} if call.path == "/ping" else freeze(call))
    # Without the check, the first attempt would take ten minutes.
    with rondel.connect([cut_off.url, start_node(echo).url], discover=False, timeout=3600) as client:
        assert all(client.bucket("b").get("k") for _ in range(4))
    assert cut_off.bodies("get")


def test_a_write_leaves_a_frozen_node(start_node: StartNode) -> None:
    frozen = start_node(freeze)

    async def main() -> None:
        async with rondel.connect_async(
            [frozen.url, start_node(echo).url], discover=False, timeout=3600
        ) as client:
            for _ in range(4):
                await client.bucket("b").set("k", 1, context=rondel.Context("AA=="))

    asyncio.run(main())
    assert len(frozen.bodies("put")) == 1


def test_a_frozen_node_is_avoided_before_its_probe_times_out(
    start_node: StartNode, caplog: pytest.LogCaptureFixture
) -> None:
    frozen = start_node(freeze)
    with rondel.connect([frozen.url, start_node(echo).url], discover=False, timeout=3600) as client:
        for _ in range(2):
            client.bucket("b").set("k", 1, context=rondel.Context("AA=="))

    assert f"avoiding {frozen.url}: it leaves a call and a probe unanswered" in caplog.messages


def test_a_cancelled_call_counts_against_a_silent_node(start_node: StartNode) -> None:
    frozen = start_node(freeze)

    async def main() -> None:
        async with rondel.connect_async([frozen.url, start_node(echo).url], discover=False) as client:
            client._operations.cluster.nodes.turn = 0
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(client.counter("b", "k").delete(), 0.1)
            for _ in range(4):
                await client.counter("b", "k").delete()

    asyncio.run(main())
    assert len(frozen.bodies("keys/k")) <= 1


def test_a_slow_write_to_a_healthy_node_is_not_cut_short(start_node: StartNode) -> None:
    def answer(call: Call) -> Any:
        time.sleep(1)
        return echo(call)

    node = start_node(answer)
    with rondel.connect(node.url, discover=False, timeout=4.5) as client:
        client.bucket("b").set("k", 1, context=rondel.Context("AA=="))
    assert len(node.calls) == 1


def test_the_timeout_of_one_call_covers_dns(monkeypatch: pytest.MonkeyPatch) -> None:
    has_ended = threading.Event()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: has_ended.wait())
    with rondel.connect("http://node.invalid", discover=False, timeout=3600) as client:
        with pytest.raises(rondel.UnavailableError, match="timed out"), rondel.timeout(0.1):
            client.ping()
        has_ended.set()


def test_a_member_that_the_cluster_calls_unavailable_is_avoided(start_node: StartNode) -> None:
    listing: dict[str, Any] = {"cluster": "ours"}
    nodes = [start_node(lambda call: echo(call) | listing) for _ in range(3)]
    listing["members"] = [{"address": node.address, "available": node is not nodes[2]} for node in nodes]

    with rondel.connect([node.url for node in nodes]) as client:

        def is_passed_over() -> bool:
            before = len(nodes[2].bodies("get"))
            return (
                all(client.bucket("b").get("k") for _ in range(9)) and len(nodes[2].bodies("get")) == before
            )

        eventually(is_passed_over)


def test_a_name_that_proxies_alter_is_escaped_unless_the_node_is_too_old(start_node: StartNode) -> None:
    node = start_node(
        lambda call: (404, "not_found") if call.path.startswith("/escaped/") else {"keys": ["k"]}
    )
    with rondel.connect(node.url, discover=False) as client:
        assert list(client.bucket("..").query("a_bin", "x+y/z")) == ["k"]

    assert [call.path for call in node.calls] == [
        "/escaped/types/default/buckets/~2E~2E/index/a_bin/x~2By~2Fz",
        "/types/default/buckets/~../index/a_bin/x%2By%2Fz",
    ]
