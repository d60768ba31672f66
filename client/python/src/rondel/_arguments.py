"""Checks the arguments of public calls against their annotations, so that no parameter can be left out.

An error names types but no values, which may be secret. The items of an iterator are checked where they are
used, since a check would consume them.
"""

import functools
import inspect
import numbers
import types
import typing
from collections import abc
from decimal import Decimal
from typing import Any, Literal, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")

_UNIONS = (typing.Union, types.UnionType)
#: The classes that may stand in for an annotated one.
_ACCEPTED: dict[Any, Any] = {int: numbers.Integral, float: (numbers.Real, Decimal), bool: (int, type(None))}


class Parameters:
    """The annotations of a function, without that of `self`."""

    def __init__(self, function: abc.Callable[..., Any]) -> None:
        self._function = function
        self._hints: dict[str, Any] | None = None
        #: The parameters and classes whose values have all proved to fit.
        self._proven: set[tuple[int | str, type]] = set()

    def check(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        """Raises `TypeError` for an unknown option, or a value of the wrong type."""
        for position, value in enumerate(args):
            if (position, type(value)) not in self._proven:
                self._check(position, value)

        for name in kwargs:
            if (name, type(kwargs[name])) not in self._proven:
                self._check(name, kwargs[name])

    def _check(self, place: int | str, value: Any) -> None:
        hints = self._hints or self._read_annotations()
        if isinstance(place, int):
            name = self._spec.args[place] if place < len(self._spec.args) else self._spec.varargs or ""
        elif place in hints or self._spec.varkw in hints:
            name = place
        else:
            raise TypeError(f"unexpected keyword argument {place!r}: the arguments are {', '.join(hints)}")

        hint = hints.get(name, Any)
        alternatives = _alternatives(hint)
        if not _fits(value, hint):
            given = "an async function" if inspect.iscoroutinefunction(value) else type(value).__name__
            if isinstance(value, abc.Collection) and any(map(typing.get_args, alternatives)):
                given = f"this {given}"
            raise TypeError(f"{name} must be {_describe(hint)}, not {given}")

        if name != self._spec.varargs and (hint is Any or type(value) in alternatives):
            self._proven.add((place, type(value)))

    def _read_annotations(self) -> dict[str, Any]:
        """Runs at the first call, when forward references can be resolved."""
        spec = inspect.getfullargspec(self._function)
        hints = typing.get_type_hints(self._function)
        del hints["return"]
        if spec.varkw and typing.get_origin(hints[spec.varkw]) is typing.Unpack:
            hints |= typing.get_type_hints(typing.get_args(hints.pop(spec.varkw))[0])

        self._spec = spec._replace(args=[name for name in spec.args if name != "self"])
        self._hints = {name: Any if isinstance(hint, TypeVar) else hint for name, hint in hints.items()}
        return self._hints


def checked(function: abc.Callable[P, T]) -> abc.Callable[P, T]:
    """Makes a function or method check its arguments."""
    parameters = Parameters(function)
    first = 1 if "." in function.__qualname__ else 0

    @functools.wraps(function)
    def call(*args: P.args, **kwargs: P.kwargs) -> T:
        parameters.check(args[first:], kwargs)
        return function(*args, **kwargs)

    return call


def require_positive(name: str, count: int) -> None:
    if count < 1:
        raise ValueError(f"{name} must be at least 1, not {count}")


def _alternatives(hint: Any) -> tuple[Any, ...]:
    return typing.get_args(hint) if typing.get_origin(hint) in _UNIONS else (hint,)


def _fits(value: Any, hint: Any) -> bool:
    if hint is Any or hint is type(value) or isinstance(hint, TypeVar):
        return True

    origin = typing.get_origin(hint) or hint
    parts = typing.get_args(hint)
    if origin in _UNIONS:
        return type(value) in parts or any(_fits(value, part) for part in parts)
    if origin is type:
        return isinstance(value, type) or type(value).__module__ in ("types", "typing")
    if origin is Literal:
        return value in parts
    if origin is abc.Callable:
        return callable(value) and not inspect.iscoroutinefunction(value)
    if origin is tuple:
        return isinstance(value, tuple | list) and len(value) == len(parts) and all(map(_fits, value, parts))
    if origin is abc.Mapping:
        return (
            hasattr(value, "items")
            and _all_fit(value.keys(), parts[0])
            and _all_fit((item for _, item in value.items()), parts[1])
        )
    if origin in (abc.Iterable, abc.Sequence):
        # One key would be taken for a list of its characters.
        if isinstance(value, str | bytes | bytearray) or not isinstance(value, abc.Iterable):
            return False
        return not isinstance(value, abc.Collection) or _all_fit(value, parts[0])
    return isinstance(value, _ACCEPTED.get(origin, origin)) and not isinstance(value, bool)


def _all_fit(values: abc.Iterable[Any], hint: Any) -> bool:
    classes = _alternatives(hint)
    return all(type(value) in classes or _fits(value, hint) for value in values)


def _describe(hint: Any) -> str:
    origin = typing.get_origin(hint) or hint
    parts = typing.get_args(hint)
    if origin in _UNIONS or origin is Literal:
        return " or ".join(dict.fromkeys(map(repr if origin is Literal else _describe, parts)))
    if origin in (abc.Iterable, abc.Sequence, abc.Mapping, tuple):
        name = {abc.Mapping: "dict", tuple: "tuple"}.get(origin, "list")
        return f"{name}[{', '.join(map(_describe, parts))}]"

    names = {"NoneType": "None", "Callable": "a plain function", "Handle": "Bucket", "AsyncHandle": "Bucket"}
    return "Any" if isinstance(hint, TypeVar) else names.get(origin.__name__) or str(origin.__name__)
