"""Counters, sets and maps against a cluster."""

import pytest

import rondel


def test_a_counter_has_64_bits(client: rondel.Client, name: str) -> None:
    counter = client.counter(name, "..")
    assert counter.get() == 0
    assert counter.increment(2**63 - 1) == 2**63 - 1
    counter.increment(-1)
    assert counter.get() == 2**63 - 2

    counter.delete()
    assert counter.get() == 0


def test_a_removal_affects_only_what_its_snapshot_saw(client: rondel.Client, name: str) -> None:
    cart = client.crdt_set(name, b"\xff")
    cart.remove("absent")
    cart.add("hat", "shoes", b"\xfe")
    seen = cart.snapshot()
    cart.add("hat")

    cart.remove("hat", "shoes", context=seen.context)
    assert cart.get() == {"hat", b"\xfe"}
    cart.remove("hat", "absent")
    assert cart.get() == {b"\xfe"}


def test_grow_only_types_count_an_element_once(client: rondel.Client, name: str) -> None:
    client.gset(name, "key").add("a", "b", "a")
    client.hll(name, "key").add("a", "b", "a")
    assert client.gset(name, "key").get() == {"a", "b"}
    assert client.hll(name, "key").get() == 2


def test_a_map_changes_and_removes_nested_fields(client: rondel.Client, name: str) -> None:
    person = client.map(name, "ada")
    person.update(
        {"n_counter": 2, "tags_set": ["a", "b"], "vip_flag": True, "old_flag": False, "x_set": None}
    )
    person.update({"home_map": {"city_register": "Ghent", "zip_register": b"\xff"}})
    person.update(
        {"tags_set": {"add": ["c"], "remove": ["a"]}, "vip_flag": False, "home_map": {"city_register": None}}
    )

    expected = {
        "n_counter": 2,
        "tags_set": {"b", "c"},
        "vip_flag": False,
        "home_map": {"zip_register": b"\xff"},
    }
    assert person.get() == expected
    for changes in ({"name": "Ada"}, {"tags_set": "abc"}, {"tags_set": {"add": "abc"}}, {"n_counter": 1.5}):
        with pytest.raises(TypeError, match="invalid change"):
            person.update(changes)


def test_the_wrong_bucket_type_is_named(client: rondel.Client, name: str) -> None:
    client.crdt_set(name, "key").add("a")
    with pytest.raises(rondel.RondelError, match="datatype set"):
        client.counter(name, "key", type="sets").get()
    with pytest.raises(rondel.RondelError, match="nope") as raised:
        client.counter(name, "key", type="nope").get()
    assert raised.value.code == "unknown_bucket_type"
