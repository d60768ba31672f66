"""The retry rules, against a local server that answers from a script. Each runs with both clients."""

import asyncio
import contextlib
import json
import queue
import socket
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, TypeAlias

import pytest
import uvloop
from dev_cluster import eventually

import rondel

#: Runs a function on a new client of these URLs, and returns its result.
Run: TypeAlias = Callable[[list[str], Callable[[Any], Any]], Any]

HANG_UP = "close the connection without a response"
TRUNCATE = "send only a part of the body"
FREEZE = "never respond"

FOUND = {
    "results": [
        {
            "status": 200,
            "vclock": "AA==",
            "token": 1,
            "values": [{"value": "1", "content_type": "application/json"}],
        }
    ]
}
WRITTEN = {"results": [{"status": 204, "token": 2}]}


def failed(code: str, *, unknown: bool = False, retryable: bool = False) -> dict[str, Any]:
    return {
        "results": [
            {"status": 503, "error": code, "code": code, "outcome_unknown": unknown, "retryable": retryable}
        ]
    }


class MockNode(ThreadingHTTPServer):
    """Gives the responses of `script` in order, and repeats the last. A tuple is a status and headers."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), MockHandler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.script: list[Any] = []
        self.bodies: list[bytes] = []
        self.contexts: list[str | None] = []
        self.idempotency_keys: list[str | None] = []
        self.attempts: list[str | None] = []
        self.request_ids: list[str | None] = []
        #: For each frozen request, whether the client has reset its connection.
        self.resets: queue.SimpleQueue[bool] = queue.SimpleQueue()


class MockHandler(BaseHTTPRequestHandler):
    server: MockNode

    def respond(self) -> None:
        node = self.server
        node.bodies.append(self.rfile.read(int(self.headers.get("Content-Length", 0))))
        node.contexts.append(self.headers.get("X-Riak-Vclock"))
        node.idempotency_keys.append(self.headers.get("Idempotency-Key"))
        node.attempts.append(self.headers.get("X-Rondel-Attempt"))
        id_header = "X-Rondel-Batch-Id" if "/batch/" in self.path else "X-Rondel-Request-Id"
        node.request_ids.append(self.headers.get(id_header))
        response = node.script[min(len(node.bodies), len(node.script)) - 1]
        if response == FREEZE:
            try:
                self.rfile.read()
            except ConnectionResetError:
                node.resets.put(True)
            else:
                node.resets.put(False)
        if response in (HANG_UP, FREEZE):
            return

        status, headers = (
            response if isinstance(response, tuple) else (412 if "failed" in response else 200, {})
        )
        body = b"" if isinstance(response, tuple) else json.dumps(response).encode()
        self.send_response_only(status)
        for name, value in {**headers, "Content-Length": len(body) + (response == TRUNCATE)}.items():
            self.send_header(name, str(value))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = do_DELETE = respond  # noqa: N815


@pytest.fixture
def node() -> Iterator[MockNode]:
    with MockNode() as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        yield server
        server.shutdown()


@pytest.fixture
def refusing_url() -> Iterator[str]:
    with socket.socket() as unlistening:
        unlistening.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{unlistening.getsockname()[1]}"


@pytest.fixture(params=["blocking", "asyncio", "uvloop"])
def run(request: pytest.FixtureRequest) -> Run:
    def run_blocking(urls: list[str], call: Callable[[Any], Any]) -> Any:
        with rondel.connect(urls, timeout=60, discover=False) as client:
            return call(client)

    async def run_async(urls: list[str], call: Callable[[Any], Any]) -> Any:
        async with rondel.connect_async(urls, timeout=60, discover=False) as client:
            return await call(client)

    run_loop = uvloop.run if request.param == "uvloop" else asyncio.run
    return run_blocking if request.param == "blocking" else lambda urls, call: run_loop(run_async(urls, call))


def add_one(client: Any) -> Any:
    return client.bucket("b").update("k", lambda count: count + 1)


def test_a_put_is_repeated_with_the_same_id_and_context(node: MockNode, run: Run) -> None:
    node.script = [FOUND, HANG_UP, failed("timeout", unknown=True, retryable=True), WRITTEN]
    assert run([node.url], add_one) == 2
    assert node.bodies[1] == node.bodies[2] == node.bodies[3]
    assert json.loads(node.bodies[1])["items"][0].keys() >= {"request_id", "vclock"}
    assert node.attempts == [None, "1", "2", "3"]


@pytest.mark.parametrize(
    "call",
    [
        lambda bucket: bucket.delete("k"),
        lambda bucket: bucket.delete_many(["k"]),
        lambda bucket: bucket.touch("k", 60),
    ],
    ids=["delete", "delete_many", "touch"],
)
def test_deletes_and_touches_number_the_attempts_of_one_id(node: MockNode, run: Run, call: Any) -> None:
    node.script = [FOUND]
    run([node.url], lambda client: call(client.bucket("b")))
    requests = len(node.bodies)

    node.script = [*[FOUND] * (2 * requests - 1), HANG_UP, HANG_UP, WRITTEN]
    run([node.url], lambda client: call(client.bucket("b")))

    assert node.attempts[-3:] == ["1", "2", "3"]
    [request_id] = set(node.request_ids[-3:])
    assert request_id not in (None, node.request_ids[requests - 1])


def test_a_retried_delete_that_finds_no_value_succeeds(node: MockNode, run: Run) -> None:
    node.script = [FOUND, HANG_UP, (404, {"X-Rondel-Error": "not_found"})]
    run([node.url], lambda client: client.bucket("b").delete("k"))
    assert node.attempts == [None, "1", "2"]


def test_an_unsent_attempt_takes_no_number(node: MockNode, refusing_url: str, run: Run) -> None:
    node.script = [WRITTEN]
    for urls in ([refusing_url, node.url], [node.url, refusing_url]):
        run(urls, lambda client: client.bucket("b").touch("k", 60))
    assert node.attempts == ["1", "1"]


def test_merged_puts_continue_their_numbers_alone(node: MockNode) -> None:
    async def put_two() -> None:
        async with rondel.connect_async(node.url, discover=False) as client:
            puts = [client.bucket("b").set(key, 1, context=rondel.Context("AA==")) for key in "ab"]
            await asyncio.gather(*puts)

    node.script = [HANG_UP, WRITTEN]
    asyncio.run(put_two())

    merged, *alone = [[item["request_id"] for item in json.loads(body)["items"]] for body in node.bodies]
    assert sorted(alone) == [[request_id] for request_id in sorted(merged)]
    assert node.attempts == ["1", "2", "2"]


def test_a_cancelled_put_resets_its_connection(node: MockNode) -> None:
    async def cancel_put() -> bool:
        async with rondel.connect_async(node.url, timeout=3600, discover=False) as client:
            put = asyncio.create_task(client.bucket("b").set("k", 1, context=rondel.Context("AA==")))
            await asyncio.to_thread(eventually, lambda: node.bodies)
            put.cancel()
            return await asyncio.to_thread(node.resets.get, timeout=60)

    node.script = [FREEZE]
    assert asyncio.run(cancel_put())


def test_a_definite_conflict_starts_the_update_again(node: MockNode, run: Run) -> None:
    node.script = [FOUND, failed("conflict"), FOUND, WRITTEN]
    assert run([node.url], add_one) == 2
    assert node.bodies[1] != node.bodies[3]


@pytest.mark.parametrize(
    "call", [add_one, lambda client: client.bucket("b").set("k", 1)], ids=["update", "set"]
)
def test_a_conflict_after_an_unknown_outcome_stays_unknown(node: MockNode, run: Run, call: Any) -> None:
    node.script = [FOUND, HANG_UP, failed("conflict")]
    with pytest.raises(rondel.OutcomeUnknownError) as raised:
        run([node.url], call)
    assert (raised.value.code, raised.value.outcome_unknown, len(node.bodies)) == ("outcome_unknown", True, 3)


def test_a_delete_is_repeated_with_its_context(node: MockNode, run: Run) -> None:
    node.script = [FOUND, HANG_UP, (204, {})]
    run([node.url], lambda client: client.bucket("b").delete("k"))
    assert node.contexts == [None, "AA==", "AA=="]


@pytest.mark.parametrize("failure", [HANG_UP, (502, {})], ids=["hang-up", "proxy"])
def test_an_increment_that_may_have_counted_is_not_repeated(node: MockNode, run: Run, failure: Any) -> None:
    node.script = [failure, {"value": 1}]
    with pytest.raises(rondel.OutcomeUnknownError):
        run([node.url], lambda client: client.counter("b", "k").increment())
    assert len(node.bodies) == 1


def test_an_increment_without_effect_is_repeated(node: MockNode, refusing_url: str, run: Run) -> None:
    flags = {"X-Rondel-Error": "new_code", "X-Rondel-Outcome-Unknown": "false", "X-Rondel-Retryable": "true"}
    node.script = [(503, flags), {"value": 1}]
    assert run([refusing_url, node.url], lambda client: client.counter("b", "k").increment()) == 1


def test_a_frozen_request_leaves_time_for_a_retry(
    node: MockNode, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rondel._cluster.FIRST_ATTEMPT_SHARE", 1 / 120)
    node.script = [FREEZE, FOUND]
    assert run([node.url], lambda client: client.bucket("b").get("k")).value == 1
    assert node.resets.get(timeout=60)


def test_only_postponed_keys_are_asked_again(node: MockNode, run: Run) -> None:
    node.script = [{"results": [{"status": 404}, {"ask_again": True}]}, FOUND]
    entries = run([node.url], lambda client: client.bucket("b").get_many(["a", "b"]))
    assert [entry and entry.value for entry in entries] == [None, 1]
    assert json.loads(node.bodies[1]) == {"keys": ["b"]}


def test_a_truncated_job_result_is_never_returned(node: MockNode, run: Run) -> None:
    node.script = ["pong", TRUNCATE, "pong", [1, 2]]
    assert run([node.url], lambda client: client.map_reduce("b", [])) == [1, 2]


def test_when_attempts_run_out_only_a_write_is_unknown(
    node: MockNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rondel._cluster.BACKOFF_MAX_S", 0)
    node.script = [FOUND, HANG_UP]
    with rondel.connect(node.url, discover=False) as client:
        with pytest.raises(rondel.OutcomeUnknownError):
            add_one(client)
        with pytest.raises(rondel.UnavailableError):
            add_one(client)


def feed_page(*keys: str, caught_up: bool = False) -> dict[str, Any]:
    deleted = {"type": "default", "bucket": "b", "status": 404, "version": "1"}
    changes = [deleted | {"key": key, "receipt": key} for key in keys]
    return {"changes": changes, "cursor": "c", "caught_up": caught_up}


def read_feed(client: Any, **options: Any) -> Any:
    reader = client.feed("f").read(idle=0, **options)

    async def read_async() -> list[str]:
        async with reader:
            return [change.key async for change in reader]

    if isinstance(client, rondel.AsyncClient):
        return read_async()
    with reader:
        return [change.key for change in reader]


def test_a_feed_repeats_its_receipts_and_ends_only_when_caught_up(
    node: MockNode, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The outage outlasts the attempts of one call.
    monkeypatch.setattr("rondel._cluster.EXTRA_ATTEMPTS", 0)
    monkeypatch.setattr("rondel._feeds.BACKOFF_MAX_S", 0)
    outage: list[Any] = [HANG_UP, (503, {}), (429, {})]
    node.script = [feed_page("a"), *outage, feed_page(), feed_page("b"), feed_page(caught_up=True)]

    assert run([node.url], read_feed) == ["a", "b"]
    assert [json.loads(body)["ack"] for body in node.bodies] == [[], *[["a"]] * 4, [], ["b"]]

    node.script = outage
    with pytest.raises(rondel.UnavailableError):
        run([node.url], lambda client: read_feed(client, retry_for=0))


def test_a_slow_loop_acknowledges_within_a_page(
    node: MockNode, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rondel._feeds.ACKNOWLEDGE_INTERVAL_S", -1)
    node.script = [feed_page("a", "b"), feed_page(), feed_page(caught_up=True)]

    assert run([node.url], read_feed) == ["a", "b"]
    assert [(poll["ack"], poll["limit"]) for poll in map(json.loads, node.bodies[1:])] == [
        (["a"], 0),
        (["b"], 100),
    ]


def test_a_feed_repeats_its_deferrals_and_sends_only_the_fields_in_use(node: MockNode) -> None:
    node.script = [feed_page("a"), HANG_UP, feed_page("b"), feed_page(caught_up=True)]

    with rondel.connect(node.url, discover=False) as client, client.feed("f").read(idle=0) as reader:
        for change in reader:
            if change.key == "a":
                reader.defer(change, error="x" * 2000)

    polls = [json.loads(body) for body in node.bodies]
    deferral = {"ack": [], "defer": [{"receipt": "a", "error": "x" * 1000}]}
    assert [{name: poll[name] for name in poll.keys() & {"ack", "defer", "reject"}} for poll in polls] == [
        {"ack": []},
        deferral,
        deferral,
        {"ack": ["b"]},
    ]


def test_retrying_dead_letters_follows_all_pages(node: MockNode, run: Run) -> None:
    after = {"base64": "/w=="}
    pong: Any = (200, {})
    node.script = [pong, {"retried": 2, "gone": 1, "next": after}, pong, {"retried": 3, "gone": 0}]

    assert run([node.url], lambda client: client.feed("f").retry()) == 5
    assert [json.loads(body) for body in node.bodies if body] == [{}, {"after": after}]


READ = {"repeated": False, **FOUND}
ABSENT = {"repeated": False, "results": [{"status": 404}]}
COMMITTED = {"repeated": False, **WRITTEN}
REPEATED = {"repeated": True, "results": []}
CANCELLED = {
    "error": "items[0] failed",
    "failed": [{"index": 0, "type": "default", "bucket": "b", "key": "k", "reason": "modified"}],
}
DENIED = (403, {"X-Rondel-Error": "permission_denied", "X-Rondel-Outcome-Unknown": "false"})


def read_and_put(client: Any) -> Any:
    bucket = client.bucket("b")

    def function(transaction: rondel.Transaction) -> None:
        transaction.put(bucket, "k", transaction.get(bucket, "k") is None)

    async def coroutine(transaction: rondel.AsyncTransaction) -> None:
        transaction.put(bucket, "k", await transaction.get(bucket, "k") is None)

    return client.transact(function if isinstance(client, rondel.Client) else coroutine)


@pytest.mark.parametrize("later", [[REPEATED], [COMMITTED], [HANG_UP, REPEATED]])
def test_a_lost_commit_is_resent_unchanged(node: MockNode, run: Run, later: list[Any]) -> None:
    node.script = [READ, HANG_UP, *later]
    run([node.url], read_and_put)

    assert node.idempotency_keys[1]
    assert node.idempotency_keys[2:] == [node.idempotency_keys[1]] * len(later)
    assert node.bodies[2:] == [node.bodies[1]] * len(later)


def test_an_unavailable_record_gets_another_key_unless_an_attempt_may_commit(
    node: MockNode, run: Run
) -> None:
    headers = {
        "X-Rondel-Error": "no majority of the replicas of the transaction's record",
        "X-Rondel-Retryable": "true",
        "X-Rondel-Outcome-Unknown": "false",
    }
    node.script = [READ, (503, headers), HANG_UP, (503, headers), COMMITTED]
    run([node.url], read_and_put)

    _, first, *later = node.idempotency_keys
    assert first not in later
    assert later == [later[0]] * 3


def test_a_function_runs_again_once_its_lost_commit_cannot_succeed(node: MockNode, run: Run) -> None:
    node.script = [READ, HANG_UP, CANCELLED, DENIED, READ, COMMITTED]
    run([node.url], read_and_put)
    assert node.idempotency_keys[5] not in node.idempotency_keys[:5]
    assert b"ticket" not in node.bodies[5]


@pytest.mark.parametrize(("rest", "last"), [([READ, COMMITTED], "put"), ([DENIED], "end_turn")])
def test_a_turn_keeps_its_ticket_until_it_ends(node: MockNode, run: Run, rest: list[Any], last: str) -> None:
    node.script = [
        READ,
        CANCELLED,
        {"ticket": "t", "granted": False},
        {"ticket": "t", "granted": True},
        *rest,
    ]
    with contextlib.suppress(rondel.RondelError):
        run([node.url], read_and_put)

    sent = [(body["items"][0]["op"], body.get("ticket")) for body in map(json.loads, node.bodies[2:])]
    assert sent == [("turn", None), ("turn", "t"), ("get", None), (last, "t")]


def test_a_lost_add_is_not_resent(node: MockNode, run: Run) -> None:
    node.script = [HANG_UP]
    with pytest.raises(rondel.OutcomeUnknownError):
        run([node.url], lambda client: client.bucket("b").add("k"))
    assert len(node.bodies) == 1


@pytest.mark.parametrize(
    ("last", "result"), [({"repeated": False, "results": [{"sum": "7"}]}, 7), (REPEATED, None)]
)
def test_a_lost_add_with_a_key_is_resent(node: MockNode, run: Run, last: Any, result: int | None) -> None:
    node.script = [HANG_UP, last]
    assert run([node.url], lambda client: client.bucket("b").add("k", idempotency_key="order-1")) == result
    assert node.idempotency_keys == ["order-1"] * 2


@pytest.mark.parametrize("script", [[ABSENT, HANG_UP, CANCELLED], [READ, HANG_UP, DENIED]])
def test_a_lost_commit_that_may_still_succeed_is_unknown(node: MockNode, run: Run, script: list[Any]) -> None:
    node.script = script
    with pytest.raises(rondel.OutcomeUnknownError) as raised:
        run([node.url], read_and_put)
    assert node.idempotency_keys[1:] == [raised.value.idempotency_key] * 2


def test_a_node_without_transactions_is_named_as_the_cause(node: MockNode, run: Run) -> None:
    node.script = [(404, {})]
    for call in (read_and_put, lambda client: client.commit([rondel.Delete(client.bucket("b"), "k")])):
        with pytest.raises(rondel.RondelError, match="no transactions: upgrade"):
            run([node.url], call)


def test_an_update_starts_again_if_the_value_expires_meanwhile(node: MockNode, run: Run) -> None:
    value = {"value": "5", "content_type": "application/json", "expires_at_ms": 1}
    absent = {"results": [{"status": 404}]}
    node.script = [
        {"results": [{"status": 200, "vclock": "AA==", "values": [value]}]},
        absent,
        absent,
        WRITTEN,
    ]
    assert run([node.url], lambda client: client.bucket("b").update("k", lambda n: n + 1, default=0)) == 1
    assert b"expires_at_ms" not in node.bodies[-1]


def test_a_range_follows_short_and_empty_pages(node: MockNode, run: Run) -> None:
    node.script = [
        {"results": [{"key": key} for key in keys], "cursor": f"c{keys}"} for keys in ("a", "", "b")
    ]
    assert run([node.url], lambda client: client.bucket("b").range().keys(2)) == rondel.RangePage(
        ["a", "b"], "cb"
    )
    assert [(body["limit"], body.get("cursor")) for body in map(json.loads, node.bodies)] == [
        (2, None),
        (1, "ca"),
        (1, "c"),
    ]
