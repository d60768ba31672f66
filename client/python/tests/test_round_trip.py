"""A read returns what a write was given, or the write says that it would not."""

import json
import random
import warnings
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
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


AT = datetime(2027, 1, 1, 12, 0, 0, 500, UTC)


class StructNote(msgspec.Struct):
    note: Any


@attrs.define
class AttrsNote:
    note: Any


@attrs.define
class AttrsSession:
    _token: str = ""


@dataclass
class DataclassNote:
    note: Any


class PydanticNote(pydantic.BaseModel):
    note: Any


class Visit(pydantic.BaseModel):
    at: datetime

    @pydantic.field_serializer("at")
    def in_seconds(self, at: datetime) -> str:
        return at.isoformat(timespec="seconds")


class Login(pydantic.BaseModel):
    password_hash: str = pydantic.Field(default="unset", exclude=True)
    token: pydantic.SecretStr | None = pydantic.Field(default=None, alias="apiToken")


class NamedNote(PydanticNote):
    name: str | None = None


class Folder(pydantic.BaseModel):
    declared: PydanticNote | None = None
    whole: list[pydantic.SerializeAsAny[PydanticNote]] = []


class Keyring(pydantic.BaseModel):
    keys: list[pydantic.SecretBytes] = []
    tokens: set[pydantic.SecretStr] = set()


class Cipher(pydantic.BaseModel):
    secret: pydantic.SecretStr

    @pydantic.field_serializer("secret")
    def encrypt(self, secret: pydantic.SecretStr) -> str:
        return secret.get_secret_value()[::-1]


@dataclass
class Codec:
    encode: Callable[[Any], Any]
    decode: Callable[[Any], Any]


def entry_of(stored: Any, codec: Any = None) -> rondel.Entry:
    return rondel.Entry("k", encode(stored, {}), rondel.Context(""), codec)


@pytest.mark.parametrize("model", [DataclassNote, PydanticNote, StructNote, AttrsNote])
@pytest.mark.parametrize(
    ("note", "stored"),
    [
        (AT, '"2027-01-01T12:00:00.000500Z"'),
        (Decimal("1.50"), '"1.50"'),
        (UUID(int=7), '"00000000-0000-0000-0000-000000000007"'),
        ({1}, "[1]"),
        ({1: "a", "b": 2}, '{"1":"a","b":2}'),
        (Line("tea"), '{"item":"tea","count":1}'),
        (Login(), '{"apiToken":null}'),
    ],
)
def test_a_conversion_in_a_free_form_field_is_stored_with_a_warning(
    model: Any, note: Any, stored: str
) -> None:
    with pytest.warns(RuntimeWarning, match=r"the model converts value\.note\[\*\]"):
        fields = encode(model(note={"a": note}), {}, None, ModelCodec(model))
    assert fields["value"] == '{"note":{"a":' + stored + "}}"


@pytest.mark.parametrize(
    ("model", "value", "stored"),
    [
        (Visit, Visit(at=AT), '{"at":"2027-01-01T12:00:00+00:00"}'),
        (Cipher, Cipher(secret=pydantic.SecretStr("abc")), '{"secret":"cba"}'),
        (list[Line], [DiscountedLine("tea")], '[{"item":"tea","count":1,"discount":5}]'),
        (Folder, Folder(declared=NamedNote(note=1)), '{"declared":{"note":1},"whole":[]}'),
        (
            Folder,
            Folder(whole=[NamedNote(note=1, name="a")]),
            '{"declared":null,"whole":[{"note":1,"name":"a"}]}',
        ),
        (date, "2031-05-01", '"2031-05-01"'),
    ],
)
def test_a_value_that_its_model_converts_is_stored_with_a_warning(
    model: Any, value: Any, stored: str
) -> None:
    with pytest.warns(RuntimeWarning, match="the model converts value"):
        assert encode(value, {}, None, ModelCodec(model))["value"] == stored


@pytest.mark.parametrize(
    ("value", "path"),
    [
        (PydanticOrder(lines=[DiscountedLine("tea")]), "value.lines[*].discount"),
        (DataclassNote([AT, Login(password_hash="x1")]), "value.note[*].password_hash"),
        (DataclassNote({7: Login(apiToken=pydantic.SecretStr("t"))}), "value.note[*].token"),
        (DataclassNote({1: "a", "1": "b"}), "value.note"),
        (PydanticNote(note=pydantic.RootModel(pydantic.SecretStr("t"))), "value.note"),
        (Keyring(keys=[pydantic.SecretBytes(b"k")]), "value.keys[*]"),
        (Keyring(tokens={pydantic.SecretStr("a"), pydantic.SecretStr("b")}), "value.tokens[*]"),
        (Folder(declared=NamedNote(note=1, name="a")), "value.declared.name"),
        (AttrsSession("t"), "value._token"),
    ],
)
def test_a_dropped_or_masked_part_is_refused(value: Any, path: str) -> None:
    with pytest.raises(TypeError) as raised:
        encode(value, {}, None, ModelCodec(type(value)))
    assert str(raised.value).startswith(f"{path} would not read back")


def test_a_codec_that_only_writes_gives_a_warning() -> None:
    def refuse(_: Any) -> Any:
        raise NotImplementedError

    with pytest.warns(RuntimeWarning, match="decoding it raises NotImplementedError"):
        assert encode(7, {}, None, Codec(str, refuse))["value"] == '"7"'


def test_a_value_with_a_cycle_is_stored_by_its_codec() -> None:
    def cycle(_: Any) -> Order:
        order = Order()
        order.note = order
        return order

    assert encode(cycle(None), {}, None, Codec(lambda _: "cycle", cycle))["value"] == '"cycle"'


@pytest.mark.parametrize(
    ("previous", "content_type"),
    [("application/json", "application/json"), ("text/plain; charset=utf-8", "text/plain")],
)
def test_valid_bytes_from_an_update_keep_the_content_type(previous: str, content_type: str) -> None:
    entry = rondel.Entry("k", encode("1", {"content_type": previous}), rondel.Context(""))
    with pytest.warns(RuntimeWarning, match="keep the key's content type"):
        assert encode(b'{"a":1}', {}, entry)["content_type"] == content_type


def test_an_update_with_a_conversion_keeps_unknown_fields() -> None:
    codec = ModelCodec(DataclassNote)
    with pytest.warns(RuntimeWarning):
        fields = encode(DataclassNote(Decimal(2)), {}, entry_of({"note": "1", "coupon": "X"}, codec), codec)
    assert json.loads(fields["value"]) == {"note": "2", "coupon": "X"}


def test_an_update_does_not_restore_a_removed_item() -> None:
    int_keys = Codec(dict, lambda stored: {int(key): item for key, item in stored.items()})
    assert encode({1: "z"}, {}, entry_of({"1": "a", "2": "b"}, int_keys), int_keys)["value"] == '{"1":"z"}'

    no_zeros = Codec(lambda counts: {key: count for key, count in counts.items() if count}, dict)
    assert encode({"a": 1}, {}, entry_of({"a": 1, "b": 0}, no_zeros), no_zeros)["value"] == '{"a":1}'
