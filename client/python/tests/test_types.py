"""Typed buckets, and the checks of arguments."""

import asyncio
import dataclasses
import enum
import re
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any, assert_type
from uuid import UUID

import pydantic
import pytest

import rondel


class State(enum.Enum):
    PAID = "paid"


@dataclasses.dataclass
class Order:
    id: UUID
    at: datetime
    prices: dict[int, Decimal]
    state: State


class Person(pydantic.BaseModel, strict=True):
    born_on: date = pydantic.Field(alias="bornOn")


ORDER = Order(UUID(int=1), datetime(2024, 1, 31, tzinfo=UTC), {7: Decimal("1.10")}, State.PAID)


def test_a_dataclass_is_stored_as_plain_json(client: rondel.Client, name: str) -> None:
    orders = client.bucket(name, model=Order)
    orders.set("k", ORDER)
    typed = orders.get("k")
    plain = client.bucket(name).get("k")
    assert typed
    assert plain
    assert assert_type(typed.value, Order) == ORDER
    assert list(assert_type(plain.value, Any).values())[1:] == ["2024-01-31T00:00:00Z", {"7": "1.10"}, "paid"]
    assert [assert_type(entry.value, Order) for entry in orders.range()] == [ORDER]

    with pytest.raises(TypeError, match="does not fit"):
        orders.set("k", 5)  # type: ignore[arg-type]
    with pytest.raises(rondel.DecodeError, match="bornOn"):
        client.bucket(name, model=Person).update("k", lambda person: person)


class Account(pydantic.BaseModel):
    balance: int = pydantic.Field(default=0, serialization_alias="creditBalance")
    password_hash: str = pydantic.Field(default="", exclude=True)
    token: pydantic.SecretStr | None = None


@pytest.mark.parametrize("fields", [{"balance": 50}, {"password_hash": "x1"}, {"token": "t0ken"}])
def test_a_field_that_would_not_read_back_is_refused(client: rondel.Client, fields: dict[str, Any]) -> None:
    with pytest.raises(TypeError, match=f"value.{next(iter(fields))} would not read back"):
        client.bucket("b", model=Account).set("k", Account(**fields))


def test_nested_models_with_defaults_are_stored(client: rondel.Client, name: str) -> None:
    class Team(pydantic.BaseModel):
        accounts: list[Account]

    teams = client.bucket(name, model=Team)
    teams.set("k", Team(accounts=[Account()]))
    assert teams.update("k", lambda team: team).accounts[0].balance == 0


@pytest.mark.parametrize("content_type", ["application/json", "text/plain; charset=utf-16"])
def test_bytes_from_an_update_read_back(bucket: rondel.Bucket, content_type: str) -> None:
    bucket.set("k", "pending", content_type=content_type)
    bucket.update("k", lambda _: b"\x89PNG")
    assert [entry and entry.value for entry in bucket.get_many(["k"])] == [b"\x89PNG"]


def test_transactions_use_the_model(client: rondel.Client, name: str) -> None:
    families = client.bucket(name, type="strong", model=list[Person])
    family = [Person(bornOn=date(1984, 1, 1))]
    client.transact(lambda transaction: transaction.put(families, "k", family))
    assert [entry and entry.value for entry in client.read_together([(families, "k")])] == [family]


def test_a_resolver_merges_decoded_values(client: rondel.Client, name: str) -> None:
    days = client.bucket(name, model=date, resolver=lambda days: max(days, key=date.toordinal))
    days.set("k", date.min)
    seen = days.get("k")
    assert seen
    for day in (date.max, date.min):
        days.set("k", day, context=seen.context)
    assert days.update("k", lambda day: day) == date.max


MISTAKES: dict[str, Any] = {
    "context must be Context or None, not int": lambda c: c.bucket("b").compare_and_set("k", None, 0),
    "ttl must be float or timedelta or None, not str": lambda c: c.bucket("b").set("k", 1, ttl="60"),
    "change must be a plain function": lambda c: c.bucket("b").update("k", asyncio.sleep),
    "pass `model` or `codec`": lambda c: c.bucket("b").set("k", ORDER),
    "prefix must be str or bytes": lambda c: c.bucket("b").range(prefix=None),
    "invalid character": lambda c: c.bucket("b").delete("k", context=rondel.Context("a\nb")),
    "resolver must be": lambda c: c.bucket("b", resolver="newest_wins"),
    "model must be": lambda c: c.bucket("b", model=ORDER),
    "codec must be": lambda c: c.bucket("b", codec=Order),
    "w must be": lambda c: c.bucket("b", w="most"),
    "elements must be": lambda c: c.crdt_set("b", "k").add(["a"]),
    "items must be": lambda c: c.commit([{"op": "put"}]),
    "timeout must be": lambda c: c.lock("l", timeout="5"),
    "'start' or 'now'": lambda c: c.feed("f").create("b", start="end"),
    "shard must be": lambda c: c.feed("f").read(shard=(1,)),
    "query must be": lambda c: c.search_index("i").search(None),
}


@pytest.mark.parametrize("message", MISTAKES)
def test_a_mistake_is_named(client: rondel.Client, message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=re.escape(message)):
        MISTAKES[message](client)


def test_the_old_name_of_a_set_warns_its_caller(client: rondel.Client) -> None:
    with pytest.warns(FutureWarning, match="stores nothing") as warned:
        assert isinstance(client.set("greeting", "hello"), rondel.Set)
    assert warned[0].filename == __file__


def test_a_missing_consistent_type_names_its_command(client: rondel.Client) -> None:
    bucket = client.bucket("b", type="missing")
    for call in (
        lambda: bucket.compare_and_set("k", 1, None),
        lambda: client.commit([rondel.Put(bucket, "k", 1)]),
    ):
        with pytest.raises(rondel.RondelError, match="create missing consistent=true --activate"):
            call()
