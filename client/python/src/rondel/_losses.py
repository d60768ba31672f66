"""Tells a part of a value that a model drops or masks from one that it only converts.

A loss makes the write fail, so a difference counts as a conversion unless it is one of the losses here.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, get_args

from ._round_trip import ABSENT, fields_of, first_difference, step_to

_SEQUENCES = (list, tuple, deque)


def losses(given: Any, read: Any, path: str = "value", *, in_pydantic: bool = False) -> Iterator[str]:
    """Yields the paths of the parts of `given` that are dropped or masked in `read`."""
    if hasattr(given, "get_secret_value"):
        if _is_masked(given, read):
            yield path
    elif getattr(given, "__pydantic_root_model__", False) and not isinstance(read, type(given)):
        # In a field of type `Any`, a root model reads as its root.
        yield from losses(given.root, read, path, in_pydantic=in_pydantic)
    elif isinstance(given, _SEQUENCES) and isinstance(read, _SEQUENCES) and len(given) == len(read):
        for item, read_item in zip(given, read, strict=True):
            yield from losses(item, read_item, f"{path}[*]", in_pydantic=in_pydantic)
    elif isinstance(given, set | frozenset) and isinstance(read, set | frozenset | list):
        # The items can't be paired, but all secrets have the same mask.
        for item, read_item in zip(given, read, strict=False):
            if hasattr(item, "get_secret_value") and _is_masked(item, read_item):
                yield f"{path}[*]"
    elif isinstance(given, Mapping):
        read_items = fields_of(read) or {}
        # Keys such as 1 and "1" become the same text.
        if isinstance(read, Mapping) and len(read) <= len(set(map(str, given))) < len(given):
            yield path

        for key, item in given.items():
            read_item = read_items.get(key, read_items.get(str(key), ABSENT))
            yield from losses(item, read_item, f"{path}[*]", in_pydantic=in_pydantic)
    else:
        yield from _losses_of_fields(given, read, path, in_pydantic=in_pydantic)


def _losses_of_fields(given: Any, read: Any, path: str, *, in_pydantic: bool) -> Iterator[str]:
    fields = fields_of(given)
    read_fields = fields_of(read)
    if fields is None or read_fields is None:
        return

    # Pydantic stores a nested object as its declared class, and does not store the case of a union.
    is_declared = in_pydantic and not isinstance(read, Mapping)
    if is_declared and not isinstance(read, type(given)) and not isinstance(given, type(read)):
        yield path

    declarations = getattr(type(given), "__pydantic_fields__", {})
    for name, field in fields.items():
        declaration = declarations.get(name)
        alias = getattr(declaration, "serialization_alias", None)
        read_field = read_fields.get(name, read_fields.get(alias, ABSENT))
        field_path = path + step_to(given, name)
        default = getattr(declaration, "default", None)

        if name in read_fields and hasattr(read, "model_fields_set"):
            # The read has fallen back on the default.
            is_dropped = name not in read.model_fields_set
        elif getattr(declaration, "exclude", False) or _is_private_in_attrs(given, name):
            # Where the read is a dict, omitting an empty field or its default loses nothing.
            is_dropped = name in read_fields or (bool(field) and field != default)
        else:
            is_dropped = is_declared and read_field is ABSENT and first_difference(field, default) is not None

        if not is_dropped:
            annotations = [declaration.annotation, *declaration.metadata] if declaration else []
            is_nested = (in_pydantic or hasattr(given, "model_dump")) and not _stores_subclasses(annotations)
            yield from losses(field, read_field, field_path, in_pydantic=is_nested)
        elif first_difference(field, read_field):
            yield field_path


def _stores_subclasses(annotations: Iterable[Any]) -> bool:
    """Whether pydantic stores all fields of a subclass here."""
    return any(
        type(annotation).__name__ == "SerializeAsAny" or _stores_subclasses(get_args(annotation))
        for annotation in annotations
    )


def _is_private_in_attrs(model: Any, name: str) -> bool:
    """Whether msgspec omits this field. It does store the private fields of a dataclass."""
    return name.startswith("_") and hasattr(model, "__attrs_attrs__")


def _is_masked(secret: Any, read: Any) -> bool:
    """Whether a secret is replaced by its display form. A serializer may instead store it, or a cipher."""
    shown = read.get_secret_value() if hasattr(read, "get_secret_value") else read
    # `SecretBytes` shows as `b'***'`, but is stored as `***`.
    mask = str(secret).removeprefix("b'").removesuffix("'")
    return bool(mask) and shown in (mask, mask.encode()) and shown != secret.get_secret_value()
