"""Byte strings as the HTTP API carries them: in JSON and in paths."""

import base64
import json
import re
import urllib.parse
from typing import Any, TypeAlias

#: A key or another name. Text stands for its UTF-8 bytes.
Key: TypeAlias = str | bytes
#: A key in a result. It is rarely bytes, so type checkers should allow the methods of text.
ReturnedKey: TypeAlias = str | Any

_ENCODER = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))
_DECODER = json.JSONDecoder()
#: The escapes that a reverse proxy may decode into another name, or refuse.
_FRAGILE = re.compile(r"%([01].|2[35BF]|3[BF]|5C|7E)")


def dump_json(value: Any) -> bytes:
    """Returns compact UTF-8 JSON. Refuses NaN and infinity, which JSON lacks."""
    return _ENCODER.encode(value).encode()


def load_json(text: str) -> Any:
    """As `json.loads`, in half the time for short text without space around it."""
    try:
        value, end = _DECODER.raw_decode(text)
        if end == len(text):
            return value
    except ValueError:
        pass
    return json.loads(text.encode())


def to_bytes(name: Key) -> bytes:
    if isinstance(name, str):
        return name.encode()
    if isinstance(name, bytes):
        return name
    raise TypeError(f"expected str or bytes, not {type(name).__name__}")


def to_key(raw: bytes) -> Key:
    """Returns text, or the bytes if they are not UTF-8."""
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return raw


def pack(name: Key) -> str | dict[str, str]:
    """Returns the JSON form of a byte string."""
    if isinstance(name, str):
        return name
    return {"base64": base64.b64encode(to_bytes(name)).decode()}


def unpack_bytes(packed: str | dict[str, str]) -> bytes:
    return packed.encode() if isinstance(packed, str) else base64.b64decode(packed["base64"])


def unpack(packed: str | dict[str, str]) -> Key:
    return packed if isinstance(packed, str) else to_key(unpack_bytes(packed))


def segment(name: Key) -> str:
    """Returns a name as a path segment, for a request with `dots=escaped`."""
    raw = to_bytes(name)
    if not raw:
        raise ValueError("a key, name or index term in a query can't be empty")

    # URL libraries would resolve these two as directories.
    if raw in (b".", b".."):
        return "~" + raw.decode()
    return urllib.parse.quote_from_bytes(raw, safe="").replace("~", "%7E")


def bucket_path(bucket_type: Key, bucket: Key) -> str:
    return f"/types/{segment(bucket_type)}/buckets/{segment(bucket)}"


def escaped_path(path: str) -> str | None:
    """Returns a form of the path that no proxy alters, if it needs one."""
    if "%" not in path or not _FRAGILE.search(path):
        return None
    return "/escaped" + path.replace("/~..", "/%2E%2E").replace("/~.", "/%2E").replace("%", "~")
