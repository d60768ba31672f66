"""Reads and writes objects through the batch API, which carries any key and metadata exactly.

Each item has its own result and retries. A retried write keeps its request id and its causal context. A put
has its id in its item, whereas the deletes or touches of a batch share one in a header.
"""

import math
import re
import time
import uuid
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, TypeAlias

from ._cluster import Attempts, Cluster, Deadline, Effect, Request, invalid_response, parse_json
from ._errors import RondelError, explain, final_error, request_error
from ._http import JSON_HEADERS
from ._steps import Steps
from ._wire import Key, dump_json, pack, segment, unpack_bytes

#: An item of a batch or its result, in the JSON of docs/using/http.md.
Fields: TypeAlias = dict[str, Any]
Outcome: TypeAlias = Fields | RondelError

ITEMS_MAX = 256
#: The server's 16 MiB, less room for the punctuation around the items.
BYTES_MAX = (16 << 20) - 1024
#: Metadata entries, index terms and links. Each takes up to 7 of the server's 250,000 JSON values.
LIST_ENTRIES_MAX = 35_000
#: A larger item would delay the calls that it is merged with.
MERGED_BYTES_MAX = 16 << 10


class BatchApi:
    """The batch routes of one bucket. A call takes at most `ITEMS_MAX` items."""

    def __init__(self, cluster: Cluster, bucket_type: bytes, path: str, quorums: Mapping[str, Any]) -> None:
        self._cluster = cluster
        self._type = bucket_type
        self._path = path
        self._read_params = {name: quorums[name] for name in ("r", "pr") if name in quorums}
        self.write_params = {name: quorums[name] for name in ("w", "dw", "pw") if name in quorums}

    def read(self, keys: Sequence[Key], deadline: Deadline, *, head: bool = False) -> Steps[list[Outcome]]:
        """Reads the keys; with `head`, only their contexts."""
        params = self._read_params | {"head": "true"} if head else self._read_params
        template = Request("POST", f"{self._path}/batch/get", Effect.READ, params)
        return self._run(template, b"keys", [dump_json(pack(key)) for key in keys], deadline)

    def read_range(self, query: Fields, cursor: str | None) -> Steps[Fields]:
        """Reads one page."""
        path = f"{self._path}/range"
        body = dump_json(query | {"cursor": cursor} if cursor else query)
        request = Request("POST", path, Effect.READ, self._read_params, body, feature="ranges")
        return self._cluster.call_json(request)

    def touch(self, key: Key, ttl_s: int, deadline: Deadline) -> Steps[list[Outcome]]:
        params = self.write_params | {"ttl": ttl_s}
        path = f"{self._path}/batch/touch"
        template = Request("POST", path, Effect.IDEMPOTENT_WRITE, params, feature="touch")
        template.headers = _batch_id_headers()
        return self._run(template, b"keys", [dump_json(pack(key))], deadline)

    def delete(self, items: Sequence[Fields], deadline: Deadline) -> Steps[list[Outcome]]:
        """Deletes the versions that the items name."""
        path = f"{self._path}/batch/delete"
        template = Request("POST", path, Effect.IDEMPOTENT_WRITE, self.write_params, feature="batch deletes")
        template.headers = _batch_id_headers()
        return self._run(template, b"items", list(map(dump_json, items)), deadline)

    def write(
        self, items: Sequence[Fields], ttl_s: int | None, deadline: Deadline, *, bulk: bool = False
    ) -> Steps[list[Outcome]]:
        """Writes the items, each with a new request id."""
        params = self.write_params | ({"ttl": ttl_s} if ttl_s else {})
        batch_params = params | ({"bulk": "true"} if bulk else {})
        template = Request("POST", f"{self._path}/batch/put", Effect.IDEMPOTENT_WRITE, batch_params)
        encoded = [dump_json(item | {"request_id": uuid.uuid4().hex}) for item in items]

        outcomes: list[Outcome] = []
        for part in _split(items, encoded):
            if len(encoded[part.start]) > BYTES_MAX:
                outcomes.append((yield from self._write_large(items[part.start], params, deadline)))
            else:
                template.written_key = unpack_bytes(items[part.start]["key"])
                outcomes += yield from self._run(template, b"items", encoded[part], deadline)

        if any(isinstance(outcome, dict) and "token" not in outcome for outcome in outcomes):
            self._cluster.ordinary_types.add(self._type)
        return outcomes

    def _run(
        self, request: Request, field: bytes, items: list[bytes], deadline: Deadline
    ) -> Steps[list[Outcome]]:
        if not items:
            return []

        attempts = Attempts(self._cluster, deadline)
        request.is_numbered = request.effect is not Effect.READ
        # A consistent write may wait for a majority or a lock, and a node can't postpone one that runs.
        is_quick = request.effect is Effect.READ or self._type in self._cluster.ordinary_types
        request.may_merge = is_quick and len(items) == 1 and len(items[0]) <= MERGED_BYTES_MAX
        results = yield from _attempt(attempts, request, field, items)
        if len(results) == 1 and isinstance(results[0], dict):
            return results

        outcomes: dict[int, Outcome] = {}
        maybe_written: set[int] = set()
        pending = list(range(len(items)))

        while True:
            again = []
            for index, result in zip(pending, results, strict=True):
                outcomes[index] = result
                if isinstance(result, RondelError):
                    if result.outcome_unknown and request.effect is not Effect.READ:
                        maybe_written.add(index)
                    if result.retryable:
                        again.append(index)

            # A response that was merely full is no failure.
            has_progressed = len(again) < len(pending) and all(
                outcomes[index] is _POSTPONED for index in again
            )
            if not again or not (has_progressed or (yield from attempts.back_off())):
                break

            pending = again
            results = yield from _attempt(attempts, request, field, [items[index] for index in pending])

        return [
            final_error(outcome, may_have_written=index in maybe_written)
            if isinstance(outcome, RondelError)
            else outcome
            for index, outcome in outcomes.items()
        ]

    def _write_large(self, item: Fields, params: Mapping[str, Any], deadline: Deadline) -> Steps[Outcome]:
        """Writes a value that exceeds a batch with a single PUT."""
        if "expires_at_ms" in item:
            params = {**params, "ttl": max(1, math.ceil(item["expires_at_ms"] / 1000 - time.time()))}

        path = f"{self._path}/keys/{segment(unpack_bytes(item['key']))}"
        try:
            request = Request(
                "PUT", path, Effect.IDEMPOTENT_WRITE, params, unpack_bytes(item["value"]), _put_headers(item)
            )
            request.is_numbered = True
            reply = yield from self._cluster.call(request, deadline)
        except RondelError as error:
            return error

        token = reply.header("x-rondel-token")
        return {"token": int(token)} if token else {}


def unwrap(outcome: Outcome) -> Fields:
    if isinstance(outcome, RondelError):
        raise outcome
    return outcome


#: Stands for the result `ask_again`. It is never raised: `final_error` copies it.
_POSTPONED = request_error(
    "the node postponed the item", "unavailable", retryable=True, outcome_unknown=False
)


def _attempt(attempts: Attempts, request: Request, field: bytes, items: list[bytes]) -> Steps[list[Outcome]]:
    """Sends a batch once. An error of the whole request becomes that of each item."""
    count = len(items)
    request.body = b'{"%s":[%s]}' % (field, b",".join(items))
    try:
        reply = yield from attempts.send(request)
        if reply.result:
            return [_outcome(reply.result, attempts)]
        body = parse_json(reply, request.effect)
    except RondelError as error:
        return [error] * count

    if not isinstance(body, dict) or len(body.get("results", ())) != count:
        return [invalid_response(request.effect)] * count
    return [_outcome(result, attempts) for result in body["results"]]


def _outcome(result: Fields, attempts: Attempts) -> Outcome:
    if result.get("ask_again"):
        return _POSTPONED
    if "error" not in result:
        return result

    attempts.record_refusal(result["code"])
    return request_error(
        explain(result["code"], result["error"] or result["code"]),
        result["code"],
        retryable=result["retryable"],
        outcome_unknown=result["outcome_unknown"],
    )


def _split(items: Sequence[Fields], encoded: Sequence[bytes]) -> Iterator[slice]:
    """Yields the runs of items that fit into one request. An item that exceeds a limit is alone."""
    start = 0
    size = 0
    entries = 0
    for index, item in enumerate(items):
        item_entries = sum(len(item.get(name, ())) for name in ("metadata", "indexes", "links"))
        size += len(encoded[index])
        entries += item_entries
        if index > start and (size > BYTES_MAX or entries > LIST_ENTRIES_MAX):
            yield slice(start, index)
            start = index
            size = len(encoded[index])
            entries = item_entries

    if items:
        yield slice(start, len(items))


def _batch_id_headers() -> dict[str, Any]:
    # Older nodes refuse a batch that has `X-Rondel-Request-Id`, but ignore this header.
    return JSON_HEADERS | {"X-Rondel-Batch-Id": uuid.uuid4().hex}


def _put_headers(item: Fields) -> dict[str, Any]:
    """Returns an item's attributes as headers, or raises if headers would alter them."""
    content_type = unpack_bytes(item.get("content_type", "application/octet-stream"))
    if "charset" in item:
        content_type += b"; charset=" + unpack_bytes(item["charset"])

    headers = {"Content-Type": content_type, "X-Rondel-Request-Id": uuid.uuid4().hex.encode()}
    for field, header in (("vclock", "X-Riak-Vclock"), ("content_encoding", "Content-Encoding")):
        if field in item:
            headers[header] = unpack_bytes(item[field])

    for name, text in item.get("metadata", ()):
        headers["X-Riak-Meta-" + _header_name(name)] = unpack_bytes(text)

    is_exact = not item.get("links")
    for name, packed_term in item.get("indexes", ()):
        header = "X-Riak-Index-" + _header_name(name)
        term = unpack_bytes(packed_term)
        is_exact &= b", " not in term
        headers[header] = headers[header] + b", " + term if header in headers else term

    if not is_exact or any(re.search(rb"[\x00-\x1f\x7f]|^ | $", text) for text in headers.values()):
        message = (
            "a value too large for a batch is sent with headers, which can't carry links, index terms with"
            " ', ', or metadata with control characters or outer spaces"
        )
        raise request_error(message, "too_large", retryable=False, outcome_unknown=False)
    return headers


def _header_name(name: Any) -> str:
    # Capitals are escaped too, since header names lose their case.
    return re.sub(rb"[^a-z0-9_-]", lambda match: b"%%%02x" % match[0][0], unpack_bytes(name)).decode()
