"""Steers schemathesis to the sample data of run.py, and adapts two of its checks."""

import random
from typing import Any

import schemathesis
from schemathesis import Case, CheckContext, HookContext, Response
from schemathesis.specs.openapi.checks import response_schema_conformance

NAMES = {
    "type": ["default", "strong", "counters", "sets", "maps"],
    "bucket": ["books"],
    "key": ["emma", "twins"],
    "field": ["year_int", "$key", "$bucket"],
    "term": ["1815"],
    "from": ["1"],
    "to": ["2000"],
    "step": ["_,_,1"],
    "feed": ["books", "other"],
    "index": ["books"],
    "schema": ["_yz_default", "custom"],
}
# The share of requests that name existing data. Random names would nearly all end in 404.
STEERED = 0.75
TIMEOUT_MIN_MS = 10_000


@schemathesis.hook
def before_call(_context: HookContext, case: Case, **_options: Any) -> None:
    if case.path.endswith("/next") and isinstance(case.body, dict) and "wait_ms" in case.body:
        case.body["wait_ms"] = 1

    # A listing that times out midway breaks off, so with a short timeout the machine's load would decide.
    timeout = str(case.query.get("timeout"))
    if timeout.isascii() and timeout.isdigit() and 0 < int(timeout) < TIMEOUT_MIN_MS:
        case.query["timeout"] = TIMEOUT_MIN_MS

    # Seeded by the request, so that a failure repeats while it is shrunk.
    choices = random.Random(ascii((case.path, case.path_parameters, case.query, case.body)))
    if choices.random() > STEERED:
        return

    case.path_parameters = {name: choices.choice(NAMES[name]) for name in case.path_parameters}
    if "/datatypes" in case.path:
        case.path_parameters["type"] = choices.choice(["counters", "sets", "maps"])
    if case.path.endswith("/next"):
        case.body = {}
    if case.path.endswith("/range"):
        page = {"index": choices.choice(["$key", "year_int"]), "select": "values", "limit": 1}
        case.body = choices.choice([page, case.body])
    if case.path.endswith("/retry"):
        case.body = choices.choice([{}, {"key": choices.choice(NAMES["key"])}, case.body])
    if case.path == "/v1/feeds/{feed}" and case.method.upper() == "PUT":
        case.body = {"type": choices.choice(NAMES["type"]), "bucket": "books"}
    if case.path == "/v1/mapred" and isinstance(case.body, dict):
        query = choices.choice([case.body.get("query"), [], [{"map": {"name": "Riak.mapValuesJson"}}]])
        case.body = {"inputs": "books", "query": query}

    # Nearly every combination of many random options is refused, so most are left out.
    case.query = {
        name: value for name, value in case.query.items() if name == "buckets" or choices.random() < 0.2
    }
    for name in [name for name in case.headers if name.lower() != "content-type" and choices.random() > 0.2]:
        del case.headers[name]
    if case.path.startswith(("/v1/search/query", "/v1/solr")):
        case.query.setdefault("q", "*:*")
    if case.path.endswith("/touch"):
        case.query["ttl"] = 3600


@schemathesis.check
def no_internal_error(_context: CheckContext, response: Response, _case: Case) -> None:
    """Refuses status 500, except for a failed MapReduce job, where Riak's clients expect it.

    503 is a regular answer, to a quorum beyond one node for example.
    """
    if response.status_code == 500 and response.headers.get("x-rondel-error") != ["job_failed"]:
        raise AssertionError("the node answered with an internal error")


@schemathesis.check
def body_conformance(context: CheckContext, response: Response, case: Case) -> None:
    """Checks a body against its schema. Skips stored values, and streams of several JSON objects."""
    is_value = response.status_code == 201 or "etag" in response.headers
    is_stream = response.status_code == 200 and case.query.get("keys", case.query.get("buckets")) == "stream"
    if not is_value and not is_stream:
        response_schema_conformance(context, response, case)
