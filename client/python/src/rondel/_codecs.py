"""Converts between an application's types and the values that a bucket stores."""

from typing import TYPE_CHECKING, Any, Protocol, TypeVar, runtime_checkable

from ._wire import dump_json

if TYPE_CHECKING:
    import typing_extensions

    #: The values of a bucket. With the default, a plain `Bucket` or `Entry` is a complete annotation.
    V = typing_extensions.TypeVar("V", default=Any)
else:
    V = TypeVar("V")


@runtime_checkable
class Codec(Protocol[V]):
    """The conversion of a typed bucket.

    Each write decodes its value once, and warns if that fails or the result differs. To refuse such writes,
    call `warnings.filterwarnings("error", "a value will not read back")`.
    """

    def encode(self, value: V, /) -> Any:
        """Returns a JSON value or bytes."""

    def decode(self, stored: Any, /) -> V:
        """Takes what an untyped bucket would read. An exception becomes a `DecodeError`."""


class ModelCodec:
    """Stores dataclasses, pydantic models and other annotated types as JSON."""

    def __init__(self, model: Any) -> None:
        # Programs without models save the time of this import.
        import msgspec

        self._to_builtins = msgspec.to_builtins
        self._decoder = msgspec.json.Decoder(model, dec_hook=_load_pydantic)

    def encode(self, value: Any) -> Any:
        return self._to_builtins(value, str_keys=True, enc_hook=_dump_pydantic)

    def decode(self, stored: Any) -> Any:
        return self._decoder.decode(dump_json(stored))


def choose_codec(model: Any, codec: Codec[Any] | None) -> Codec[Any] | None:
    if isinstance(codec, type):
        raise TypeError("codec must be an instance, not a class")
    if model is not None and codec is not None:
        raise TypeError("pass either model or codec")
    return codec if model is None else ModelCodec(model)


def _dump_pydantic(value: Any) -> Any:
    if not hasattr(value, "model_dump"):
        raise TypeError(f"a model can't store {type(value).__name__}: pass a codec instead")
    return value.model_dump(mode="json", by_alias=True, round_trip=True)


def _load_pydantic(model: Any, stored: Any) -> Any:
    return model.model_validate_json(dump_json(stored)) if hasattr(model, "model_validate_json") else stored
