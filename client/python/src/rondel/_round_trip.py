"""Compares a written value with what a read returns, and keeps stored fields that a codec does not know."""

import dataclasses
import enum
import json
from collections import Counter
from collections.abc import Mapping
from datetime import datetime
from decimal import Decimal
from typing import Any

#: Stands for a field or item that a value lacks.
ABSENT = object()


def first_difference(given: Any, read: Any, path: str = "value") -> str | None:
    """Returns the path of a part of `given` that `read` lacks or alters.

    A tuple may become a list, and a dict an object with these fields, since neither loses anything. The
    path has `[*]` for each index or key, so that it holds no data, and a warning with it appears only once.
    """
    if isinstance(given, list | tuple) and isinstance(read, list | tuple) and len(given) == len(read):
        parts = [("[*]", *pair) for pair in zip(given, read, strict=True)]
    elif (fields := fields_of(given)) is not None and (read_fields := fields_of(read)) is not None:
        # A whole value may be of a subclass of the model. In a field, the class can select a case of a union.
        is_kin = isinstance(read, type(given)) or (path == "value" and isinstance(given, type(read)))
        if not is_kin and not isinstance(given, Mapping):
            return path
        parts = [
            (step_to(given, name), field, read_fields.get(name, ABSENT)) for name, field in fields.items()
        ]
    else:
        return None if _is_equal(given, read) else path

    differences = (first_difference(part, read_part, path + step) for step, part, read_part in parts)
    return next(filter(None, differences), None)


def is_same(one: Any, other: Any) -> bool:
    """Whether neither value has a part that the other lacks or alters."""
    return first_difference(one, other) is None and first_difference(other, one) is None


def fields_of(value: Any) -> Mapping[Any, Any] | None:
    """Returns the items of a mapping or the fields of an object, or `None` for any other value."""
    if isinstance(value, Mapping):
        return value
    if hasattr(value, "model_dump"):
        # A model may define its own iteration, or have a field called `keys`.
        extra = getattr(value, "model_extra", None) or {}
        declared = getattr(type(value), "model_fields", vars(value))
        return {name: field for name, field in vars(value).items() if name in declared} | extra

    if dataclasses.is_dataclass(value):
        names = [field.name for field in dataclasses.fields(value) if field.init or field.compare]
    else:
        attributes = getattr(value, "__attrs_attrs__", ())
        compared = [attribute.name for attribute in attributes if attribute.init or attribute.eq]
        names = getattr(value, "__struct_fields__", compared)
    if names:
        return {name: getattr(value, name) for name in names if hasattr(value, name)}

    compares_identity = not any("__eq__" in vars(base) for base in type(value).__mro__[:-1])
    return (
        getattr(value, "__dict__", None) if compares_identity and not isinstance(value, enum.Enum) else None
    )


def step_to(value: Any, name: Any) -> str:
    """Returns the part of a path that leads from a value to its field or item."""
    is_item = isinstance(value, Mapping) or name in (getattr(value, "model_extra", None) or ())
    return "[*]" if is_item else f".{name}"


def has_duplicate_names(text: str) -> bool:
    """Whether an object in this JSON has a name twice, as `{1: "a", "1": "b"}` would."""
    objects: list[list[tuple[str, Any]]] = []
    json.loads(text, object_pairs_hook=objects.append)
    return any(len(dict(pairs)) < len(pairs) for pairs in objects)


def with_unknown_fields(new: Any, known: Any, stored: Any) -> Any:
    """Adds to `new` the fields of `stored` that are not in `known`, which is what a codec has kept of it."""
    if all(isinstance(value, dict) for value in (new, known, stored)):
        merged = {
            name: with_unknown_fields(field, known.get(name), stored.get(name)) for name, field in new.items()
        }
        return merged | {
            name: field for name, field in stored.items() if name not in known and name not in new
        }

    if not all(isinstance(value, list) for value in (new, known, stored)) or len(known) != len(stored):
        return new

    # An unchanged item is recognized wherever it has moved, and a changed one by a label that no other has.
    unmatched: dict[str, list[int]] = {}
    for index, item in reversed(list(enumerate(known))):
        unmatched.setdefault(repr(item), []).append(index)

    old_labels = _unique_labels(known)
    labelled = {index: old_labels.get(label) for label, index in _unique_labels(new).items()}
    origins = [
        places.pop() if (places := unmatched.get(repr(item))) else labelled.get(index)
        for index, item in enumerate(new)
    ]
    return [
        item if origin is None else with_unknown_fields(item, known[origin], stored[origin])
        for item, origin in zip(new, origins, strict=True)
    ]


def _unique_labels(items: list[Any]) -> dict[str, int]:
    """Returns the index of each label that only one item has."""
    labels = [_label(item) for item in items]
    counts = Counter(labels)
    return {label: index for index, label in enumerate(labels) if label and counts[label] == 1}


def _label(item: Any) -> str | None:
    """Returns an item's `id`, or else its first text field."""
    if not isinstance(item, dict):
        return None

    names = ["id"] if "id" in item else [name for name, field in item.items() if isinstance(field, str)]
    return repr((names[0], item[names[0]])) if names else None


def _is_equal(given: Any, read: Any) -> bool:
    if isinstance(given, datetime) and isinstance(read, datetime) and given.tzinfo and read.tzinfo:
        # A time in the repeated hour of autumn equals none of another zone (PEP 495).
        return not given - read
    if isinstance(given, float) and isinstance(read, Decimal):
        given = Decimal(repr(given))

    try:
        # NaN equals nothing, not even itself.
        return bool(given == read or (given != given and read != read))
    except ValueError:
        # An array compares its elements, and has no verdict on the whole.
        return True
