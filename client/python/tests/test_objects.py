"""Objects, siblings, compare-and-set, batches and index queries against a cluster."""

import math
import re
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from dev_cluster import DevCluster, eventually

import rondel

ODD_NAMES: list[rondel.Key] = [
    ".",
    "..",
    "~.",
    "~",
    "a/b",
    "+",
    " ",
    "%",
    "%2F",
    "?#",
    "\0",
    b"\xff\xfe",
    "🦀",
]


def send(method: str, url: str, body: bytes, headers: dict[str, str]) -> Any:
    """Sends a request as another client would, and returns the response's headers."""
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with direct.open(urllib.request.Request(url, body, headers, method=method), timeout=60) as response:
        return response.headers


def read(bucket: rondel.Bucket, key: rondel.Key) -> rondel.Entry:
    entry = bucket.get(key)
    assert entry is not None
    return entry


def make_siblings(bucket: rondel.Bucket, first: Any, second: Any) -> None:
    bucket.set("key", [])
    context = read(bucket, "key").context
    bucket.set("key", first, context=context)
    if second is None:
        bucket.delete("key", context=context)
    else:
        bucket.set("key", second, context=context)


@pytest.mark.parametrize(
    "value", [{"a": [1.5]}, "é\0", "", 0, None, 2**63 - 1, -(2**63), 2**64 - 1, b"", b"\xff"]
)
def test_a_value_survives_the_round_trip(bucket: rondel.Bucket, value: Any) -> None:
    bucket.set("key", value)
    assert repr(read(bucket, "key").value) == repr(value)


@pytest.mark.parametrize("odd", ODD_NAMES, ids=repr)
def test_an_odd_name_works_as_bucket_key_and_term(client: rondel.Client, odd: rondel.Key) -> None:
    bucket = client.bucket(odd)
    bucket.set(odd, 1, indexes={"odd_bin": odd})
    assert read(bucket, odd).value == 1
    assert list(bucket.keys()) == list(bucket.keys(odd)) == list(bucket.query("odd_bin", odd)) == [odd]
    assert list(bucket.query_terms("odd_bin", "\0", b"\xff\xff")) == [(odd, odd)]

    bucket.delete(odd)
    assert bucket.get(odd) is None


@pytest.mark.parametrize("bucket_type", ["default", "strong"])
def test_set_replaces_and_recreates_a_key(client: rondel.Client, name: str, bucket_type: str) -> None:
    bucket = client.bucket(name, type=bucket_type, w="all")
    bucket.delete("key")
    bucket.set("key", 1)
    bucket.set("key", 2)
    assert read(bucket, "key").value == 2

    bucket.delete("key")
    bucket.set("key", 3)
    assert read(bucket, "key").value == 3


def test_invalid_input_is_refused_and_writes_nothing(bucket: rondel.Bucket) -> None:
    with pytest.raises(ValueError, match="JSON"):
        bucket.set_many({"good": 1, "bad": math.nan})
    with pytest.raises(ValueError, match="ttl"):
        bucket.set("key", 1, ttl=0)
    with pytest.raises(TypeError, match="tll"):
        bucket.set("key", 1, tll=5)  # type: ignore[call-arg]
    with pytest.raises(TypeError, match="str or bytes"):
        bucket.set(17, 1)  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="returned None"):
        bucket.update("key", lambda items: items.append(1), default=[])
    with pytest.raises(rondel.RondelError, match="empty"):
        bucket.set("", 1)
    assert list(bucket.keys()) == []


def test_values_of_other_writers_are_decoded(cluster: DevCluster, bucket: rondel.Bucket, name: str) -> None:
    cluster.run("kv", "set", name, "cli", "Köln")
    for key, content_type, body in [
        ("latin", "text/plain; charset=latin-1", b"\xf6"),
        ("bad", "application/json", b"{"),
    ]:
        url = f"{cluster.urls[0]}/buckets/{name}/keys/{key}"
        send("PUT", url, body, {"Content-Type": content_type})

    assert read(bucket, "cli").value == "Köln"
    assert bucket.update("latin", lambda text: text + "é") == "öé"
    assert read(bucket, "latin").raw == b"\xf6\xe9"
    assert read(bucket, "bad").raw == b"{"
    with pytest.raises(rondel.DecodeError):
        _ = read(bucket, "bad").value


@pytest.mark.parametrize("bucket_type", ["default", "strong"])
def test_update_keeps_attributes_unless_told(client: rondel.Client, name: str, bucket_type: str) -> None:
    bucket = client.bucket(name, type=bucket_type)
    bucket.set(
        "key",
        "a",
        content_type="text/csv",
        metadata={"By": "ann"},
        indexes={"n_int": [1, 2]},
        ttl=timedelta(1),
    )
    bucket.update("key", lambda text: text + "b")
    kept = read(bucket, "key")
    assert (kept.value, kept.content_type, kept.metadata) == ("ab", "text/csv", {"By": "ann"})
    assert kept.indexes == {"n_int": [1, 2]}
    assert kept.expires_at is not None

    bucket.update("key", lambda text: [text], content_type="application/json", indexes={}, ttl=math.inf)
    changed = read(bucket, "key")
    assert (changed.value, changed.indexes, changed.expires_at) == (["ab"], {}, None)


@pytest.mark.slow
def test_a_value_expires(bucket: rondel.Bucket) -> None:
    bucket.set("key", 1, ttl=0.5)
    eventually(lambda: bucket.get("key") is None)


def test_siblings_raise_an_error_that_resolves_them(bucket: rondel.Bucket) -> None:
    make_siblings(bucket, ["a"], ["b"])
    with pytest.raises(rondel.SiblingsError):
        bucket.update("key", lambda _: ["lost"])
    with pytest.raises(rondel.SiblingsError) as raised:
        bucket.get("key")
    assert sorted(sibling.value for sibling in raised.value.siblings) == [["a"], ["b"]]

    bucket.set("key", ["a", "b"], context=raised.value.context)
    assert read(bucket, "key").value == ["a", "b"]


def test_update_stores_what_the_resolver_merged(client: rondel.Client, name: str) -> None:
    merging = client.bucket(name, resolver=lambda lists: sorted(item for part in lists for item in part))
    make_siblings(merging, ["a"], ["b"])
    merging.update("key", lambda items: [*items, "c"])
    assert read(client.bucket(name), "key").value == ["a", "b", "c"]


def test_a_resolved_value_has_the_attributes_of_all_siblings(
    cluster: DevCluster, client: rondel.Client, name: str
) -> None:
    bucket = client.bucket(name, resolver=max, w="all")
    url = f"{cluster.urls[0]}/buckets/{name}/keys/key"
    for number, ttl in [(1, 7200), (2, 60)]:
        headers = {
            "X-Riak-Index-n_int": f"0, {number}",
            "X-Riak-Meta-by": f"writer {number}",
            f"X-Riak-Meta-only{number}": "yes",
            "Link": f'</buckets/b/keys/k{number}>; riaktag="next"',
        }
        send("PUT", f"{url}?ttl={ttl}&w=all", b"%d" % number, headers | {"Content-Type": "application/json"})

    with pytest.raises(rondel.SiblingsError) as raised:
        client.bucket(name).get("key")
    expiries = {sibling.value: sibling.expires_at for sibling in raised.value.siblings}

    bucket.update("key", lambda number: number * 10)
    merged = read(client.bucket(name), "key")
    assert (merged.value, merged.indexes, merged.expires_at) == (20, {"n_int": [0, 1, 2]}, expiries[1])
    assert merged.metadata == {"by": "writer 2", "only1": "yes", "only2": "yes"}
    assert re.findall(r"keys/(k\d)", send("GET", url, b"", {})["Link"]) == ["k1", "k2"]

    bucket.set("key", 3, context=merged.context)
    bucket.set("key", 4, context=merged.context, ttl=60)
    assert read(bucket, "key").expires_at is None


def test_a_concurrent_delete_is_a_sibling(client: rondel.Client, bucket: rondel.Bucket, name: str) -> None:
    make_siblings(bucket, ["a"], None)
    with pytest.raises(rondel.SiblingsError) as raised:
        bucket.get("key")
    assert sorted(sibling.deleted for sibling in raised.value.siblings) == [False, True]

    assert (
        client.bucket(name, resolver=lambda values: None if None in values else values[0]).get("key") is None
    )
    assert read(client.bucket(name, resolver=lambda values: next(filter(None, values))), "key").value == ["a"]


def test_compare_and_set_needs_the_current_version(client: rondel.Client, name: str) -> None:
    bucket = client.bucket(name, type="strong")
    token = bucket.compare_and_set("key", 1, None)
    first = read(bucket, "key")
    assert first.token == token
    assert bucket.compare_and_set("key", 2, first.context) > token

    for context in (None, first.context):
        with pytest.raises(rondel.ConflictError, match=r"^the key has another version"):
            bucket.compare_and_set("key", 3, context)
    with pytest.raises(rondel.ConflictError, match="the key has another version"):
        bucket.compare_and_delete("key", first.context)

    second = read(bucket, "key")
    bucket.compare_and_delete("key", second.context)
    assert bucket.get("key") is None
    with pytest.raises(rondel.ConflictError):
        bucket.compare_and_delete("key", second.context)


@pytest.mark.parametrize("bucket_type", ["default", "plain"])
def test_an_ordinary_bucket_refuses_compare_and_set(
    client: rondel.Client, name: str, bucket_type: str
) -> None:
    bucket = client.bucket(name, type=bucket_type)
    with pytest.raises(rondel.NotConsistentError):
        bucket.compare_and_set("key", 1, None)
    assert bucket.get("key") is None


def test_concurrent_consistent_updates_all_count(client: rondel.Client, name: str) -> None:
    bucket = client.bucket(name, type="strong")
    with ThreadPoolExecutor(4) as threads:
        counts = threads.map(lambda _: bucket.update("key", lambda n: n + 1, default=0), range(20))
    assert sorted(counts) == list(range(1, 21))


def test_long_lists_are_split_and_paged(bucket: rondel.Bucket) -> None:
    values = {f"k{number:03}": number for number in range(300)}
    bucket.set_many(values, bulk=True, indexes={"n_int": 2**70})

    assert [entry and entry.value for entry in bucket.get_many([*values, "absent"])] == [*range(300), None]
    assert list(bucket.keys(page_size=128)) == list(bucket.query("n_int", 0, 2**71)) == list(values)
    assert list(bucket.keys("k01")) == list(values)[10:20]
    assert next(bucket.query_terms("n_int", 0, 2**71, page_size=1)) == (2**70, "k000")


def test_a_batch_reports_each_key(bucket: rondel.Bucket) -> None:
    make_siblings(bucket, 1, 2)
    with pytest.raises(rondel.BatchError) as written:
        bucket.set_many({"": 1, "good": 2})
    assert [error and error.code for error in written.value.results] == ["invalid_request", None]

    with pytest.raises(rondel.BatchError) as fetched:
        bucket.get_many(["key", "good", "absent"])
    assert [type(result) for result in fetched.value.results] == [
        rondel.SiblingsError,
        rondel.Entry,
        type(None),
    ]


@pytest.mark.slow
def test_a_value_beyond_the_batch_limit_keeps_its_attributes(bucket: rondel.Bucket) -> None:
    value = b"\xff" * (13 << 20)
    bucket.set("..", "small")
    bucket.set("..", value, metadata={"By é": "ann"}, indexes={"tag_bin": ["a,b", "c"]})
    entry = read(bucket, "..")
    assert (entry.value == value, entry.metadata) == (True, {"By é": "ann"})
    assert entry.indexes == {"tag_bin": ["a,b", "c"]}

    with pytest.raises(rondel.RondelError, match="headers"):
        bucket.set("..", value, indexes={"tag_bin": "a, b"})
    bucket.delete("..")


def test_a_key_too_long_for_a_url_can_be_deleted(bucket: rondel.Bucket) -> None:
    key = "é" * 20_000
    bucket.set(key, 1)
    bucket.delete(key)
    assert bucket.get(key) is None


def test_a_logout_beats_a_later_touch(client: rondel.Client, name: str) -> None:
    bucket = client.bucket(name, resolver=rondel.newest_wins)
    bucket.set("key", 1, ttl=600)
    seen = read(bucket, "key")
    assert bucket.touch("key", timedelta(1))
    assert read(bucket, "key").expires_at != seen.expires_at

    bucket.delete("key", context=seen.context)
    bucket.touch("key", 600)
    assert bucket.get("key") is None


@pytest.mark.parametrize("allow_mult", [True, False])
def test_an_update_keeps_a_concurrent_touch(client: rondel.Client, name: str, allow_mult: bool) -> None:
    bucket = client.bucket(name)
    bucket.set_properties(allow_mult=allow_mult)
    bucket.set("key", 1, ttl=600)
    touched = []

    def touch_and_increment(number: int) -> int:
        assert bucket.touch("key", 7200)
        touched.append(read(bucket, "key").expires_at)
        return number + 1

    bucket.update("key", touch_and_increment)
    entry = read(bucket, "key")
    assert (entry.value, [entry.expires_at]) == (2, touched)


def test_an_export_and_import_keep_the_newest_value(
    cluster: DevCluster, client: rondel.Client, name: str, tmp_path: Path
) -> None:
    bucket = client.bucket(name)
    bucket.set_many(dict.fromkeys(["ended", "demoted", "raced"], "admin"), ttl=600)
    contexts = {key: read(bucket, key).context for key in bucket.keys()}  # noqa: SIM118
    assert bucket.touch("ended", 7200)
    assert bucket.touch("demoted", 7200)
    bucket.set("raced", "editor", context=contexts["raced"])

    bucket.delete("ended", context=contexts["ended"])
    for key in ("demoted", "raced"):
        bucket.set(key, "guest", context=contexts[key])

    cluster.run("kv", "export", name, "--output", str(tmp_path / "all.jsonl"))
    cluster.run("kv", "import", str(tmp_path / "all.jsonl"), "--into", f"{name}-copy")
    copy = client.bucket(f"{name}-copy", resolver=rondel.newest_wins)
    assert [entry and entry.value for entry in copy.get_many(contexts)] == ["guest", None, "guest"]
