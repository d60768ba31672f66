"""A read returns what a write was given, or the write says that it would not."""

import random
import warnings
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any
from zoneinfo import ZoneInfo

import pydantic
import pytest

import rondel
from rondel._codecs import ModelCodec
from rondel._round_trip import first_difference
from rondel._values import encode


@dataclass
class Line:
    item: str
    count: int = 1


@dataclass
class DiscountedLine(Line):
    discount: int = 5


@dataclass
class Order:
    lines: list[Line] = field(default_factory=list)
    note: Any = None


class PydanticOrder(pydantic.BaseModel):
    lines: list[Line] = []
    note: Any = None


LEAVES = [None, True, 0, -(2**70), 0.1, 1e300, "", "é\0\U0001f600", "2031-05-01"]
LOSSY_LEAVES = [
    float("nan"),
    "\ud800",
    b"\xff",
    date(2031, 5, 1),
    datetime(2031, 5, 1, tzinfo=UTC),
    Decimal("9.90"),
]


def draw(rng: random.Random, depth: int = 3) -> Any:
    match rng.randrange(8 if depth else 5):
        case 0:
            return rng.choice([*LOSSY_LEAVES, {1}, Line("tea")])
        case 5 | 6:
            return {rng.choice(["a", "b", "1", 1]): draw(rng, depth - 1) for _ in range(rng.randrange(4))}
        case 7:
            return [draw(rng, depth - 1) for _ in range(rng.randrange(4))]
    return rng.choice(LEAVES)


@pytest.mark.parametrize("model", [None, Order, PydanticOrder])
def test_generated_values_read_back_or_are_reported(model: Any) -> None:
    rng = random.Random(1)
    codec = model and ModelCodec(model)
    accepted = 0
    for _ in range(2000):
        value = draw(rng)
        if model:
            value = model(lines=[rng.choice([Line, Line, Line, DiscountedLine])("tea")], note=value)

        try:
            with warnings.catch_warnings(action="error"):
                fields = encode(value, {}, None, codec)
        except (TypeError, ValueError, RuntimeWarning):
            continue
        assert rondel.Entry("k", fields, rondel.Context(""), codec).value == value
        accepted += 1

    assert 500 < accepted < 2000


def test_a_dict_that_would_lose_an_item_is_refused(bucket: rondel.Bucket) -> None:
    with pytest.raises(TypeError, match="one would be lost"):
        bucket.set("k", {1: "a", "1": "b"})


@pytest.mark.parametrize("model", [Order, PydanticOrder])
def test_an_update_keeps_the_fields_that_its_model_lacks(
    client: rondel.Client, name: str, model: Any
) -> None:
    lines = [{"item": item, "count": 1, "price": price} for price, item in enumerate(["tea", "jam", "rye"])]
    client.bucket(name).set("k", {"lines": lines, "note": {"a": 1}, "coupon": "X"})

    def change_count(order: Any) -> Any:
        order.lines[1].count = 2
        return order

    orders = client.bucket(name, model=model)
    orders.update("k", change_count)
    orders.update("k", lambda order: model(lines=order.lines[1:], note={}))

    [entry] = client.bucket(name).get_many(["k"])
    assert entry
    assert entry.value == {"lines": [lines[1] | {"count": 2}, lines[2]], "note": {}, "coupon": "X"}

    orders.update("k", lambda _: model(lines=[Line("car"), Line("jam", 3)]))
    [entry] = client.bucket(name).get_many(["k"])
    assert entry
    assert entry.value["lines"] == [{"item": "car", "count": 1}, lines[1] | {"count": 3}]


class Deposit(pydantic.BaseModel):
    amount: int


class Withdrawal(pydantic.BaseModel):
    amount: int


class Booking(pydantic.BaseModel):
    what: Deposit | Withdrawal


def test_a_case_of_a_union_that_would_read_back_as_another_is_refused() -> None:
    encode(Booking(what=Deposit(amount=5)), {}, None, ModelCodec(Booking))
    with pytest.raises(TypeError, match=r"value\.what"):
        encode(Booking(what=Withdrawal(amount=5)), {}, None, ModelCodec(Booking))


@dataclass
class Offer:
    at: datetime
    price: Decimal
    loaded: object = field(init=False, compare=False, default_factory=object)


def test_values_that_differ_only_in_form_are_equal() -> None:
    repeated_hour = datetime(2027, 10, 31, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))
    read = Offer(repeated_hour.astimezone(UTC), Decimal("9.9"))
    price: Any = 9.9
    assert first_difference(Offer(repeated_hour, price), read) is None
    assert first_difference(Offer(repeated_hour.replace(fold=1), price), read) == "value.at"
