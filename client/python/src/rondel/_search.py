"""The operations of a full-text index, over the Solr API of docs/using/search.md."""

import re
import urllib.parse
import warnings
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Literal, TypedDict, Unpack

from ._cluster import Cluster, Effect, Request
from ._objects import BucketOperations
from ._steps import Pager, Steps
from ._wire import Key, dump_json, segment, to_key

_IDENTITY_FIELDS = ("_yz_id", "_yz_rt", "_yz_rb", "_yz_rk", "_yz_score")


class QueryOptions(TypedDict, total=False):
    """The options that `search` and `search_all` share."""

    #: Queries that documents must also match. They do not affect scores.
    filters: str | Iterable[str]
    #: Names and globs of the stored fields to return; all by default.
    fields: str | Iterable[str]
    #: Such as `"born desc"`; the best match first by default.
    sort: str
    #: `searchbox` accepts any text that a visitor has typed.
    parser: Literal["lucene", "edismax", "searchbox"]
    #: Whether hits get snippets with the matching words.
    highlight: bool
    #: Further Solr parameters, such as `df` or `facet.range`. A list repeats the parameter.
    params: Mapping[str, Any]


@dataclass(frozen=True)
class Hit:
    """A matching document. Each sibling of an object is one.

    In `fields`, a list of one element is just that element. For the stored object, get its `key`.
    """

    bucket_type: Key
    bucket: Key
    key: Key
    score: float | None
    fields: dict[str, Any]
    #: Escaped HTML snippets by field, if `highlight` was set.
    highlights: dict[str, list[str]]


@dataclass(frozen=True)
class SearchResult:
    """One page of a search. Counts, facets and statistics cover all matches."""

    hits: list[Hit]
    count: int
    #: False if replicas disagreed about `count`.
    count_exact: bool
    #: The number of matches by field and value.
    facets: dict[str, dict[Any, int]]
    #: The number of matches by field and start of range, for `facet.range`.
    facet_ranges: dict[str, dict[str, int]]
    #: The number of matches by query, for `facet.query`.
    facet_queries: dict[str, int]
    facets_exact: bool
    #: `min`, `max`, `sum`, `mean` and more, by field.
    stats: dict[str, dict[str, Any]]
    #: Likely mistakes in the query.
    warnings: list[str]
    #: Whether partitions were left out, which needs `shards.tolerant`.
    partial: bool
    #: Whether recent writes or a change of the index may be missing.
    stale: bool
    #: The whole response, in Solr's format.
    raw: dict[str, Any]


def quote(text: str) -> str:
    """Returns text as a quoted phrase, so that none of it is query syntax: `f"name:{quote(name)}"`."""
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


class SearchOperations:
    """The logic of `SearchIndex` and `AsyncSearchIndex`."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self._cluster = cluster
        self._name = name
        self._index_path = f"/search/index/{segment(name)}"
        self._query_path = f"/search/query/{segment(name)}"

    def create(self, schema: str = "_auto") -> Steps[None]:
        """Creates the index, unless it exists with this schema. `_auto` indexes every JSON field."""
        body = dump_json({"schema": schema})
        yield from self._cluster.call(Request("PUT", self._index_path, Effect.IDEMPOTENT_WRITE, body=body))

    def delete(self) -> Steps[None]:
        """Deletes the index, which must not be attached. No object is deleted."""
        yield from self._cluster.call(Request("DELETE", self._index_path, Effect.IDEMPOTENT_WRITE))

    def attach(self, bucket: Key, *, type: Key = "default") -> Steps[None]:
        """Indexes a bucket, in place of its previous index. Its objects are indexed in the background."""
        yield from BucketOperations(self._cluster, type, bucket, None, {}).set_properties(
            search_index=self._name
        )

    def detach(self, bucket: Key, *, type: Key = "default") -> Steps[None]:
        """Removes a bucket from this index, if it is attached."""
        operations = BucketOperations(self._cluster, type, bucket, None, {})
        if (yield from operations.properties()).get("search_index") == self._name:
            yield from operations.set_properties(search_index="_dont_index_")

    def search(
        self,
        query: str,
        *,
        rows: int = 10,
        start: int = 0,
        facets: str | Iterable[str] = (),
        stats: str | Iterable[str] = (),
        **options: Unpack[QueryOptions],
    ) -> Steps[SearchResult]:
        """Returns a page of matches, with counts by value for `facets` and statistics for `stats`."""
        page = {"rows": rows, "start": start, "facet.field": _names(facets), "stats.field": _names(stats)}
        return _result((yield from self._request(page | _params(query, options))))

    def search_all(self, query: str, *, page_size: int = 500, **options: Unpack[QueryOptions]) -> Pager[Hit]:
        """Iterates over all matches. One that is written meanwhile may be missed or repeated.

        Each of the server's warnings about the query becomes one `UserWarning`.
        """
        if page_size < 1:
            raise ValueError("page_size must be at least 1")
        params = _params(query, options)
        warned: set[str] = set()

        def fetch_page(cursor: str | None) -> Steps[tuple[list[Hit], str | None]]:
            cursor = cursor or "*"
            body = yield from self._request(params | {"rows": page_size, "cursorMark": cursor})
            result = _result(body)

            for warning in result.warnings:
                if warning not in warned:
                    warned.add(warning)
                    # The caller is above the driver and the public iterator.
                    warnings.warn(warning, stacklevel=4)

            following = body["nextCursorMark"]
            return result.hits, None if following == cursor else following

        return fetch_page

    def _request(self, params: dict[str, Any]) -> Steps[Any]:
        pairs = [
            (name, str(value).lower() if isinstance(value, bool) else value)
            for name, values in params.items()
            for value in (values if isinstance(values, list | tuple) else [values])
        ]
        for feature in ("facet", "stats"):
            if feature not in params and any(name.startswith(f"{feature}.") for name, _ in pairs):
                pairs.append((feature, "true"))

        body = urllib.parse.urlencode(pairs).encode()
        headers = {"Content-Type": "application/x-www-form-urlencoded"}
        request = Request("POST", self._query_path, Effect.READ, body=body, headers=headers)
        return (yield from self._cluster.call_json(request))


def _names(names: str | Iterable[str]) -> list[str]:
    return [names] if isinstance(names, str) else list(names)


def _params(query: str, options: QueryOptions) -> dict[str, Any]:
    return {
        "q": query,
        "fq": _names(options.get("filters", ())),
        "sort": options.get("sort", ()),
        "defType": options.get("parser", ()),
        "hl": options.get("highlight") or (),
        **options.get("params", {}),
        # The result is parsed from these two, so `params` can't override them.
        "fl": ",".join([*_names(options.get("fields", "*")), *_IDENTITY_FIELDS]),
        "json.nl": "arrarr",
    }


def _result(body: dict[str, Any]) -> SearchResult:
    header = body["responseHeader"]
    facets = body.get("facet_counts", {})
    return SearchResult(
        hits=[_hit(document, body.get("highlighting", {})) for document in body["response"]["docs"]],
        count=body["response"]["numFound"],
        count_exact=body["response"]["numFoundExact"],
        facets={name: dict(counts) for name, counts in facets.get("facet_fields", {}).items()},
        facet_ranges={name: dict(facet["counts"]) for name, facet in facets.get("facet_ranges", {}).items()},
        facet_queries=facets.get("facet_queries", {}),
        facets_exact=header.get("facetsExact", True),
        stats=body.get("stats", {}).get("stats_fields", {}),
        warnings=header.get("warnings", []),
        partial=header.get("partialResults", False),
        stale=header.get("stale", False),
        raw=body,
    )


def _hit(document: dict[str, Any], highlighting: dict[str, Any]) -> Hit:
    # `_yz_rk` replaces bytes that are not UTF-8, while the id escapes them: 1*TYPE*BUCKET*KEY[*VTAG].
    bucket_type, bucket, key = map(_unescape, document["_yz_id"].split("*")[1:4])
    fields = {name: value for name, value in document.items() if name not in _IDENTITY_FIELDS}
    highlights = highlighting.get(document["_yz_id"], {})
    return Hit(bucket_type, bucket, key, document.get("_yz_score"), fields, highlights)


def _unescape(part: str) -> Key:
    def byte(escape: re.Match[bytes]) -> bytes:
        return {b"1": b"*", b"2": b"%"}.get(escape[1]) or bytes([int(escape[1][1:], 16)])

    return to_key(re.sub(rb"%(1|2|x[0-9A-F]{2})", byte, part.encode()))
