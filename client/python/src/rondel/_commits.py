"""The retries of a commit.

All attempts of a commit have the same body and idempotency key. Once an attempt's outcome is unknown, so is
that of the commit, unless a later attempt succeeds or proves that none ever can.
"""

import math
import re
import uuid
from collections.abc import Sequence

from ._batches import Fields
from ._cluster import Attempts, Cluster, Deadline, Effect, Request, invalid_response, parse_json
from ._errors import RondelError, TransactionCancelledError, final_error, needing_type, request_error
from ._http import JSON_HEADERS, Reply
from ._steps import Queueing, Steps
from ._wire import dump_json, unpack_bytes

#: The longest time for which a commit is resent. The cluster remembers its idempotency key for ten minutes.
RESEND_MAX_S = 120.0
#: How often a generated idempotency key is replaced.
REDRAWS_MAX = 16


def send_commit(
    cluster: Cluster,
    items: Sequence[Fields],
    idempotency_key: str | None = None,
    ticket: str | None = None,
    *,
    timeout_s: float = math.inf,
) -> Steps[Fields]:
    """Sends a transaction until its outcome is known, or until attempts or time run out."""
    redraws = REDRAWS_MAX if idempotency_key is None else 0
    if idempotency_key is None:
        idempotency_key = uuid.uuid4().hex
    elif not re.fullmatch(r"[!-~]{1,255}", idempotency_key):
        raise ValueError("idempotency_key must have 1 to 255 visible ASCII characters, without spaces")

    fields = {"items": items} | ({"ticket": ticket} if ticket else {})
    written = [
        tuple(unpack_bytes(item[name]) for name in ("type", "bucket", "key"))
        for item in items
        if item["op"] != "check"
    ]
    request = Request("POST", "/transaction", Effect.IDEMPOTENT_WRITE, body=dump_json(fields))
    request.headers = JSON_HEADERS | {"Idempotency-Key": idempotency_key}
    request.feature = "adds" if any(item["op"] == "add" for item in items) else None
    request.queueing = Queueing(written, has_ticket=bool(ticket))
    attempts = Attempts(cluster, Deadline(min(timeout_s, cluster.timeout_s, RESEND_MAX_S)))

    may_have_committed = False
    while True:
        try:
            with needing_type("consistent=true"):
                return parse_results((yield from attempts.send(request)), request.effect, len(items))
        except TransactionCancelledError as error:
            # No earlier attempt has committed. After a stale version none can, since versions never recur.
            if not may_have_committed or any("vclock" in items[failed.index] for failed in error.failed):
                raise
            failure: RondelError = error
        except RondelError as error:
            may_have_committed |= error.outcome_unknown
            failure = explain_missing_route(error)

        # The key places the record. While no attempt can commit, another key may have replicas that are up.
        if redraws and not may_have_committed and "replicas of the transaction's record" in str(failure):
            redraws -= 1
            idempotency_key = request.headers["Idempotency-Key"] = uuid.uuid4().hex
        elif not failure.retryable or not (yield from attempts.back_off(until_deadline=may_have_committed)):
            break

    final = final_error(failure, may_have_written=may_have_committed)
    final.idempotency_key = idempotency_key
    final.add_note(f"idempotency key: {idempotency_key}")
    raise final from failure.__cause__


def parse_results(reply: Reply, effect: Effect, count: int) -> Fields:
    body = parse_json(reply, effect)
    match body:
        case {"repeated": bool(repeated), "results": list(results)} if repeated or len(results) == count:
            return dict(body)
    raise invalid_response(effect)


def explain_missing_route(error: RondelError) -> RondelError:
    if error.code not in ("not_found", "http_404"):
        return error

    message = "the node has no transactions: upgrade all nodes, and check that the URL names an HTTP listener"
    return request_error(message, "unsupported", retryable=False, outcome_unknown=False)
