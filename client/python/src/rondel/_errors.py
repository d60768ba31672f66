"""The client's exceptions. Codes and flags are those of docs/reference/limits.md.

The client adds the codes `connection` and `tls`. Invalid arguments raise `TypeError` or `ValueError`.
"""

import contextlib
import re
import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from ._wire import Key

if TYPE_CHECKING:
    from ._values import Context, Entry


class RondelError(Exception):
    """A failed call. Decide by `code` and the flags, since the message may change."""

    code: str = "client_error"
    #: Whether the same call may succeed later.
    retryable: bool = False
    #: Whether a write may have taken effect, or may still do so. If false, the call has changed nothing.
    outcome_unknown: bool = False
    #: The key with which a failed transaction's items can be committed again, to take effect at most once.
    idempotency_key: str | None = None


class ConfigurationError(RondelError):
    """The addresses or credentials can't be used."""

    code = "configuration"


class UnavailableError(RondelError):
    """No node served the call within its attempts and its deadline. Nothing has changed."""

    code = "unavailable"
    retryable = True


class OutcomeUnknownError(RondelError):
    """A write may or may not take effect. Calling again could apply it twice."""

    code = "outcome_unknown"
    outcome_unknown = True


class ConflictError(RondelError):
    """A write to a consistent key found another version than it expected. Nothing has changed."""

    code = "conflict"


@dataclass(frozen=True, slots=True)
class FailedCondition:
    """An item of a transaction whose condition was false."""

    index: int
    type: Key
    bucket: Key
    key: Key
    #: `modified` if the key has another version, `match_found` if it has a value, `notfound` if it has none.
    #: For an add: `below_min`, `above_max`, `overflow` or `not_an_integer`.
    reason: str


class TransactionCancelledError(ConflictError):
    """A condition of a transaction was false, or an add has failed. Nothing has changed."""

    #: At least one of the items whose conditions were false.
    failed: Sequence[FailedCondition]


class NotConsistentError(RondelError):
    """A compare-and-set or a lock needs a bucket type with `consistent=true`."""

    code = "not_consistent"


class DecodeError(RondelError):
    """A stored value is not what its content type, charset or model says. `Entry.raw` has its bytes."""

    code = "undecodable"


class SiblingsError(RondelError):
    """A key has concurrent values, and its bucket has no resolver."""

    code = "siblings"
    #: All concurrent values, including deletes.
    siblings: Sequence["Entry"]
    #: A write with this context replaces exactly these siblings.
    context: "Context"


class BatchError(RondelError):
    """Some keys of a batch have failed. The others have taken effect."""

    code = "batch"
    #: For each key in order, its ordinary result or its `RondelError`.
    results: Sequence[Any]


class LockHeldError(RondelError):
    """Another holder kept the lock until the timeout."""

    code = "lock_held"
    retryable = True


class LockLostError(RondelError):
    """The lease has ended without a release, so another holder may have the lock."""

    code = "lock_lost"


class FeedExpiredError(RondelError):
    """A feed may have missed changes. Discard what was built from it, delete it, and create it again."""

    code = "cursor_expired"


def explain(code: str, text: str, *, has_login: bool = False) -> str:
    """Returns a server's message, with what Riak's terse wording leaves out."""
    if code == "conflict":
        return f"the key has another version, so nothing has changed ({text})"
    if code == "unknown_bucket_type":
        named = re.search(r"(?:type: |named ')(.*?)'?( \(items\[\d+\]\))?$", text)
        name = shlex.quote(named[1]) if named else "NAME"
        return f"{text}; create it with `rondel bucket-type create {name} --activate`"
    if code == "unauthenticated" and has_login:
        return f"the node rejected the user name, password or certificate ({text})"
    if code == "unauthenticated":
        return (
            f"authentication failed ({text}): use https URLs, and pass `user` and `password`, or"
            " `certificate`, or set RONDEL_USER and RONDEL_PASSWORD, or RONDEL_CERTIFICATE"
        )
    return text


@contextlib.contextmanager
def needing_type(setting: str) -> Iterator[None]:
    """Adds a property to the command that `explain` gives for a missing bucket type."""
    try:
        yield
    except RondelError as error:
        if error.code == "unknown_bucket_type":
            error.args = (str(error).replace(" --activate`", f" {setting} --activate`"),)
        raise


def request_error(message: str, code: str, *, retryable: bool, outcome_unknown: bool) -> RondelError:
    """Returns the exception of the class that the code and flags call for."""
    error: RondelError
    if outcome_unknown:
        error = OutcomeUnknownError(message)
    elif code == "conflict":
        error = ConflictError(message)
    elif code == "cursor_expired":
        error = FeedExpiredError(message)
    elif retryable:
        error = UnavailableError(message)
    else:
        error = RondelError(message)

    error.code = code
    error.retryable = retryable
    error.outcome_unknown = outcome_unknown
    return error


def final_error(last: RondelError, *, may_have_written: bool) -> RondelError:
    """Returns the error of a whole call, given that of its last attempt.

    A refusal proves nothing after an attempt with an unknown outcome, which may itself be the cause.
    """
    if not may_have_written:
        return request_error(str(last), last.code, retryable=last.retryable, outcome_unknown=False)

    code = last.code if last.outcome_unknown else "outcome_unknown"
    message = f"the write may or may not have taken effect; its last attempt failed with: {last}"
    return request_error(message, code, retryable=last.retryable, outcome_unknown=True)
