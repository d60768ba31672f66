"""Reads the profiles of `rondel profile set` (cli/src/profiles.rs). No error quotes the file's passwords."""

import os
import tomllib
from pathlib import Path
from typing import Any

from ._errors import ConfigurationError

_LISTS = ("url", "hosts", "admin")
_TEXTS = ("user", "password", "ca", "certificate")


def read_profile(name: str | None) -> dict[str, Any]:
    """Returns a profile's fields. For `None`, returns those of the default profile, if there is one."""
    path = _path()
    try:
        # Unlike `Path.exists`, this accepts a home directory that a service account can't enter.
        file = tomllib.loads(path.read_text("utf-8-sig")) if path and os.access(path, os.F_OK) else {}
        name = file.get("default") if name is None else name
        if name is None:
            return {}

        profile: dict[str, Any] = file["profiles"][name]
        if not all(_is_valid(field, value) for field, value in profile.items()):
            raise ConfigurationError(f"the profile {name!r} in {path} has an unknown key or a wrong type")
    except OSError as error:
        raise ConfigurationError(f"cannot read {path}: {error.strerror}") from None
    except KeyError:
        raise ConfigurationError(f"there is no profile {name!r}: `rondel profile list` shows all") from None
    except (ValueError, TypeError, AttributeError):
        raise ConfigurationError(f"{path} is invalid: `rondel profile list` names the line") from None

    if not profile.get("url"):
        raise ConfigurationError(f"the profile {name!r} has no URL: add one with `rondel profile set`")
    return profile


def _path() -> Path | None:
    # The XDG Base Directory Specification says to ignore relative paths.
    directories = [Path(os.environ.get("XDG_CONFIG_HOME", "")), Path(os.environ.get("HOME", ""), ".config")]
    return next((path / "rondel/profiles.toml" for path in directories if path.is_absolute()), None)


def _is_valid(field: str, value: Any) -> bool:
    if field in _LISTS:
        return isinstance(value, list) and all(isinstance(address, str) for address in value)
    return field in _TEXTS and isinstance(value, str)
