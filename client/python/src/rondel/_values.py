"""Converts between Python values and stored bytes, by content type and charset."""

import json
import math
import re
import warnings
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any, Generic, TypeAlias, TypedDict

from ._codecs import Codec, ModelCodec, V
from ._errors import DecodeError
from ._losses import losses
from ._round_trip import first_difference, has_duplicate_names, is_same, with_unknown_fields
from ._wire import Key, ReturnedKey, dump_json, load_json, pack, unpack, unpack_bytes

Term: TypeAlias = str | bytes | int

_BINARY = (bytes, bytearray, memoryview)
_CHARSET = re.compile(r';\s*charset\s*=\s*"?([^";\s]+)"?', re.IGNORECASE)
#: The fields that an update copies. A read has others, which a put refuses.
_KEPT = ("content_type", "charset", "content_encoding", "metadata", "indexes", "links", "expires_at_ms")
_LATEST_DATE = datetime.max.replace(tzinfo=UTC)


class Attributes(TypedDict, total=False):
    """What a write stores beside the value."""

    #: By default `application/json`, or `application/octet-stream` for bytes. It may have a charset.
    content_type: str
    metadata: Mapping[Any, Key]
    #: One or several terms for each secondary index, whose name ends in `_bin` or `_int`.
    indexes: Mapping[Any, Term | Iterable[Term]]
    #: Seconds until the value expires, rounded up. With `math.inf` or `None`, only the bucket's TTL applies.
    ttl: float | timedelta | None


@dataclass(frozen=True, slots=True)
class Context:
    """A causal context: it identifies the values that a read has seen."""

    #: Opaque Base64.
    vclock: str
    #: The version's fencing token, in a consistent bucket.
    token: int | None = None


class Entry(Generic[V]):
    """A value that was read, with its attributes."""

    #: The term that matched, in a range over a secondary index.
    term: Term | None = None

    def __init__(
        self, key: Key, fields: dict[str, Any], context: Context, codec: Codec[V] | None = None
    ) -> None:
        self.key: ReturnedKey = key
        self.context = context
        self._fields = fields
        self._codec = codec
        # `cached_property` would take a lock that all entries share, and that a fork can strand.
        self._decoded: tuple[V] | None = None

    def __repr__(self) -> str:
        try:
            return f"Entry(key={self.key!r}, value={self.value!r})"
        except DecodeError:
            return f"Entry(key={self.key!r}, raw={self.raw!r})"

    @property
    def value(self) -> V:
        """The bucket's model, or else JSON, text or bytes by the content type. `None` for a deleted sibling.

        Raises `DecodeError` if the bytes are not what the content type or the model says.
        """
        if self._decoded is None:
            value = self._parse()
            if self._codec is not None and not self.deleted:
                try:
                    value = self._codec.decode(value)
                except Exception as error:
                    raise DecodeError(f"cannot decode the value of {self.key!r}: {error}") from error
            self._decoded = (value,)
        return self._decoded[0]

    @value.setter
    def value(self, value: V) -> None:
        self._decoded = (value,)

    def _parse(self) -> Any:
        fields = self._fields
        is_plain = "charset" not in fields and "content_encoding" not in fields
        if is_plain and fields.get("content_type") == "application/json" and type(fields["value"]) is str:
            # A shortcut for the usual value. The general path reports its errors.
            try:
                return load_json(fields["value"])
            except ValueError:
                pass

        if self.deleted:
            return None
        if _is_compressed(self._fields):
            return self.raw

        media_type, charset = _media_type(self._fields)
        try:
            if _is_json(media_type):
                return json.loads(self.raw.decode(charset) if charset else self.raw)
            if charset:
                return self.raw.decode(charset)
        except (ValueError, LookupError) as error:
            raise DecodeError(f"the value of {self.key!r} is not valid {media_type}: {error}") from error

        return unpack(self._fields["value"]) if media_type.lower().startswith("text/") else self.raw

    @property
    def raw(self) -> bytes:
        """The stored bytes."""
        return unpack_bytes(self._fields.get("value", ""))

    @property
    def deleted(self) -> bool:
        """Whether this sibling is a tombstone: a delete that was concurrent with a write."""
        return "deleted" in self._fields

    @property
    def token(self) -> int | None:
        """The fencing token, in a consistent bucket."""
        return self.context.token

    @property
    def content_type(self) -> str | None:
        """The media type, without the charset."""
        return _media_type(self._fields)[0] or None

    @property
    def content_encoding(self) -> str | None:
        """The compression, such as `gzip`. A compressed value is read as bytes."""
        return _text(self._fields, "content_encoding") or None

    @property
    def metadata(self) -> dict[Key, Key]:
        return {unpack(name): unpack(text) for name, text in self._fields.get("metadata", ())}

    @property
    def indexes(self) -> dict[Key, list[Term]]:
        """The terms of each secondary index."""
        indexes: dict[Key, list[Term]] = {}
        for packed_name, term in self._fields.get("indexes", ()):
            name = unpack(packed_name)
            indexes.setdefault(name, []).append(decode_term(name, term))
        return indexes

    @property
    def expires_at(self) -> datetime | None:
        if "expires_at_ms" not in self._fields:
            return None

        try:
            return datetime.fromtimestamp(self._fields["expires_at_ms"] / 1000, UTC)
        except (ValueError, OverflowError, OSError):
            return _LATEST_DATE


def encode(
    value: Any, attributes: Attributes, previous: Entry | None = None, codec: Codec[Any] | None = None
) -> dict[str, Any]:
    """As `to_fields`, for a write. Warns if a read would return another value.

    Raises `TypeError` if the value does not fit the model, or a part of it would be dropped or masked.
    """
    fields = to_fields(value, attributes, previous, codec)
    if codec is None and isinstance(value, str):
        return fields
    # Bytes are meant to read as the content type that comes with them.
    if codec is None and isinstance(value, _BINARY) and (previous is None or "content_type" in attributes):
        return fields

    if conversion := _check_round_trip(value, Entry("", fields, Context(""), codec)):
        message = f"a value will not read back as it was written: {conversion}"
        warnings.warn(message, RuntimeWarning, stacklevel=1)
    return fields


def to_fields(
    value: Any, attributes: Attributes, previous: Entry | None, codec: Codec[Any] | None
) -> dict[str, Any]:
    """Returns the fields of a batch item. Attributes that are not given are those of `previous`."""
    if codec is not None:
        value = _encode_keeping_fields(value, previous, codec) if previous else codec.encode(value)

    fields = {name: kept for name, kept in previous._fields.items() if name in _KEPT} if previous else {}
    is_binary = isinstance(value, _BINARY)
    if is_binary and _is_decoded(fields) and not _is_valid(bytes(value), fields):
        # Under the previous type, the bytes would be unreadable.
        fields.pop("content_type", None)
        fields.pop("charset", None)

    if "content_type" in attributes:
        fields.pop("charset", None)
        fields["content_type"] = attributes["content_type"]
    elif "content_type" not in fields:
        fields["content_type"] = "application/octet-stream" if is_binary else "application/json"

    media_type, charset = _media_type(fields)
    if is_binary:
        fields["value"] = pack(bytes(value))
    else:
        fields.pop("content_encoding", None)
        if _is_json(media_type):
            try:
                text = dump_json(value).decode()
            except TypeError as error:
                raise TypeError(f"{error}: pass `model` or `codec` to bucket()") from None
        elif isinstance(value, str):
            text = value
            charset = charset or "utf-8"
        else:
            kind = type(value).__name__
            raise TypeError(
                f"{media_type} needs str or bytes, not {kind}: pass content_type='application/json'"
            )
        fields["value"] = text if charset in (None, "utf-8") else pack(text.encode(charset))

    fields["content_type"] = media_type
    if charset:
        fields["charset"] = charset

    if "metadata" in attributes:
        fields["metadata"] = [[pack(name), pack(text)] for name, text in attributes["metadata"].items()]
    if "indexes" in attributes:
        fields["indexes"] = [
            [pack(name), pack(encode_term(term))]
            for name, terms in attributes["indexes"].items()
            for term in (terms if isinstance(terms, Iterable) and not isinstance(terms, Key) else [terms])
        ]
    if "ttl" in attributes:
        fields.pop("expires_at_ms", None)
    return fields


def _check_round_trip(value: Any, written: Entry) -> str | None:
    """Returns why `written` reads as another value, if it does. Raises `TypeError` for a loss."""
    codec = written._codec
    has_model = isinstance(codec, ModelCodec)
    try:
        read = written.value
    except DecodeError as error:
        if has_model:
            raise TypeError(f"the value does not fit the bucket's model: {error.__cause__}") from None
        # The codec of a program that only writes may be unable to read.
        return f"decoding it raises {type(error.__cause__).__name__}"

    try:
        altered = None if codec is None and read == value else first_difference(value, read)
        if altered is None:
            return None
        lost = next(losses(value, read), None) if has_model else None
    except Exception:
        # A value that has cycles, or refuses to be compared, can still be stored.
        return None

    if lost:
        raise TypeError(f"{lost} would not read back: change the model, or pass a codec")
    if has_model:
        return f"the model converts {altered}"
    if codec is not None:
        return "the codec alters it"
    if isinstance(value, _BINARY):
        return "the bytes keep the key's content type"

    if has_duplicate_names(written.raw.decode(written._fields.get("charset", "utf-8"))):
        raise TypeError("two keys of a dict are the same text in JSON, so one would be lost")
    return "the keys of a dict become text in JSON"


def _encode_keeping_fields(value: Any, previous: Entry, codec: Codec[Any]) -> Any:
    """Keeps the stored fields that the codec does not know, such as those of a newer program."""
    new = codec.encode(value)
    if not isinstance(new, dict | list):
        return new

    try:
        # The entry's own value may have been modified, and a codec may modify its argument.
        known = _as_stored(codec.encode(codec.decode(previous._parse())))
        plain = _as_stored(new)
        merged = with_unknown_fields(plain, known, previous._parse())
        if merged == plain:
            return new

        # A field under an older name would override its successor, or restore an item that was removed.
        read = codec.decode(_as_stored(merged))
        return merged if is_same(value, read) or is_same(codec.decode(_as_stored(new)), read) else new
    except Exception:
        # The stored value does not fit the codec, and the write replaces it whole.
        return new


def _as_stored(encoded: Any) -> Any:
    """Returns a copy with the types of JSON, in which all keys are text."""
    return load_json(dump_json(encoded).decode())


def identity(sibling: Entry) -> tuple[object, ...]:
    """Returns all that decides a sibling's value."""
    return sibling.deleted, sibling.raw, _media_type(sibling._fields), sibling.content_encoding


def merge_attributes(siblings: Sequence[Entry]) -> Entry:
    """Returns the newest sibling, with the latest expiry and the index terms, links and metadata of all.

    `siblings` come newest first, without tombstones. Where metadata differs, the newer sibling wins.
    """
    newest = siblings[0]
    oldest_first = [sibling._fields for sibling in reversed(siblings)]

    def union(name: str, identity: slice) -> list[Any]:
        items = (item for fields in oldest_first for item in fields.get(name, ()))
        return list({tuple(map(unpack_bytes, item[identity])): item for item in items}.values())

    merged = newest._fields | {
        "metadata": union("metadata", slice(1)),
        "indexes": union("indexes", slice(None)),
        "links": union("links", slice(None)),
        "expires_at_ms": max(fields.get("expires_at_ms", math.inf) for fields in oldest_first),
    }
    if merged["expires_at_ms"] == math.inf:
        del merged["expires_at_ms"]
    return Entry(newest.key, merged, newest.context, newest._codec)


def ttl_seconds(ttl: float | timedelta | None) -> int | None:
    """Returns a TTL in the server's whole seconds, or `None` for no expiry."""
    seconds = ttl.total_seconds() if isinstance(ttl, timedelta) else ttl
    if seconds is None or seconds == math.inf:
        return None
    if not seconds > 0:
        raise ValueError(f"ttl must be positive, not {ttl!r}")
    return math.ceil(seconds)


def encode_term(term: Term) -> Key:
    if isinstance(term, bool) or not isinstance(term, str | bytes | int):
        raise TypeError(f"an index term is str, bytes or int, not {type(term).__name__}")
    return str(term) if isinstance(term, int) else term


def decode_term(index: Key, packed: Any) -> Term:
    is_integer = index[-4:].lower() in ("_int", b"_int")
    return int(packed) if is_integer else unpack(packed)


def _text(fields: dict[str, Any], name: str) -> str:
    return unpack_bytes(fields.get(name, "")).decode(errors="replace")


def _media_type(fields: dict[str, Any]) -> tuple[str, str | None]:
    """Returns the content type and the charset, which some clients store as a parameter of that type."""
    content_type = _text(fields, "content_type")
    parameter = _CHARSET.search(content_type)
    if parameter:
        return _CHARSET.sub("", content_type), parameter[1]
    return content_type, _text(fields, "charset") or None


def _is_json(media_type: str) -> bool:
    essence = media_type.partition(";")[0].strip().lower()
    return essence in ("application/json", "text/json") or essence.endswith("+json")


def _is_decoded(fields: dict[str, Any]) -> bool:
    """Whether a value with these fields reads as JSON or text."""
    media_type, charset = _media_type(fields)
    is_text = _is_json(media_type) or media_type.lower().startswith("text/") or charset is not None
    return is_text and not _is_compressed(fields)


def _is_valid(raw: bytes, fields: dict[str, Any]) -> bool:
    """Whether the bytes are the JSON or text that these fields announce."""
    media_type, charset = _media_type(fields)
    try:
        if _is_json(media_type):
            json.loads(raw.decode(charset) if charset else raw)
            return True
        # Nearly any bytes decode as UTF-16, but its text has a byte order mark.
        return charset is None or raw.decode(charset).encode(charset) == raw
    except (ValueError, LookupError):
        return False


def _is_compressed(fields: dict[str, Any]) -> bool:
    return _text(fields, "content_encoding").lower() not in ("", "identity")
