"""Full-text search and MapReduce against a cluster."""

import pytest

import rondel


def test_search_returns_hits_facets_and_all_matches(
    client: rondel.Client, bucket: rondel.Bucket, name: str
) -> None:
    index = client.search_index(name)
    index.create()
    index.attach(name)
    odd_text = 'say "a\\b" OR *:*'
    drinks = {
        "a*%1": {"name": "red wine", "kind": "wine", "price": 12},
        b"\xff": {"name": "white wine", "kind": "wine", "price": 8},
        "c": {"name": odd_text, "kind": "beer", "price": 4},
    }
    bucket.set_many(drinks)

    ranges = {"facet.range": "price", "facet.range.start": 0, "facet.range.end": 20, "facet.range.gap": 10}
    found = index.search(
        "name:wine", sort="price desc", facets="kind", stats="price", highlight=True, params=ranges
    )
    assert [(hit.bucket, hit.key) for hit in found.hits] == [(name, "a*%1"), (name, b"\xff")]
    assert (found.count, found.count_exact, found.stats["price"]["sum"]) == (2, True, 20)
    assert (found.facets, found.facet_ranges) == ({"kind": {"wine": 2}}, {"price": {"0": 1, "10": 1}})
    assert found.hits[0].fields == drinks["a*%1"]
    assert found.hits[0].highlights == {"name": ["red <em>wine</em>"]}

    [hit] = index.search(f"name:{rondel.quote(odd_text)}", fields=["kind"]).hits
    assert (hit.key, hit.fields) == ("c", {"kind": "beer"})
    assert hit.score
    assert {hit.key for hit in index.search_all("*:*", page_size=2)} == drinks.keys()
    assert "nmae" in index.search("nmae:x").warnings[0]
    with pytest.warns(UserWarning, match="nmae") as warned:
        assert len(list(index.search_all("nmae:x OR name:wine", page_size=1))) == 2
    assert [warning.filename for warning in warned if "nmae" in str(warning.message)] == [__file__]
    with pytest.raises(rondel.RondelError, match=": syntax error"):
        index.search("name:(")

    index.detach(name)
    index.delete()
    with pytest.raises(rondel.RondelError, match="no search index"):
        index.search("*:*")


def test_map_reduce_returns_its_result_or_raises(
    client: rondel.Client, bucket: rondel.Bucket, name: str
) -> None:
    bucket.set_many({"a": 1, "b": 2})
    assert name in client.buckets()
    assert client.map_reduce(
        name, [{"map": {"name": "Riak.mapValuesJson"}}, {"reduce": {"name": "Riak.reduceSum"}}]
    ) == [3]
    assert client.map_reduce("misspelt", [{"reduce": {"name": "Riak.reduceSum"}}]) == [0]

    with pytest.raises(rondel.RondelError, match="boom") as raised:
        client.map_reduce(name, [{"map": {"source": "() => { throw new Error('boom') }"}}])
    assert raised.value.code == "job_failed"
