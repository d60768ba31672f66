"""Turns the siblings of a read into one entry."""

import math
from collections.abc import Callable
from typing import Any, TypeAlias

from ._batches import Fields
from ._codecs import Codec
from ._errors import SiblingsError
from ._values import Context, Entry, identity, merge_attributes, to_fields
from ._wire import Key

#: Merges the values of siblings, newest first. A concurrent delete is `None`, and so is the result "deleted".
Resolver: TypeAlias = Callable[[list[Any]], Any]


def newest_wins(values: list[Any]) -> Any:
    """A resolver that keeps the latest write or delete, by the nodes' clocks, and discards the others."""
    return values[0]


def resolve_entry(
    key: Key, result: Fields, resolver: Resolver | None, codec: Codec[Any] | None = None
) -> Entry | None:
    """Returns the entry of a read, with its siblings merged.

    Siblings with the same bytes and content type count as one. The entry has the index terms, links and
    metadata of all siblings, and their latest expiry. With `newest_wins`, it has those of the newest alone.
    """
    if result["status"] == 404:
        return None

    context = Context(result["vclock"], result.get("token"))
    values = result["values"]
    if len(values) == 1:
        return Entry(key, values[0], context, codec)

    siblings = [Entry(key, fields, context, codec) for fields in values]
    # Feeds and older nodes send no times, but they too list the newest first.
    if times := result.get("modified_at_us"):
        ranks = dict(zip(siblings, map(_recency, siblings, times), strict=True))
        siblings.sort(key=ranks.__getitem__, reverse=True)

    if resolver is newest_wins:
        return None if siblings[0].deleted else siblings[0]
    if len(set(map(identity, siblings))) == 1:
        return merge_attributes(siblings)

    if resolver is None:
        error = SiblingsError(
            f"{key!r} has {len(siblings)} siblings: pass a resolver, such as rondel.newest_wins, to bucket()"
            " or read()"
        )
        error.siblings = siblings
        error.context = context
        raise error

    merged = resolver([sibling.value for sibling in siblings])
    if merged is None:
        if not any(sibling.deleted for sibling in siblings):
            raise TypeError("the resolver returned None, but no sibling is deleted: it must return a value")
        return None

    previous = merge_attributes([sibling for sibling in siblings if not sibling.deleted])
    return Entry(key, to_fields(merged, {}, previous, codec), context, codec)


def _recency(sibling: Entry, modified_at_us: int) -> tuple[int, bool, bytes, float]:
    """All clients break ties alike: see client/cases/siblings.json."""
    return modified_at_us, sibling.deleted, sibling.raw, sibling._fields.get("expires_at_ms", math.inf)
