"""Finds the nodes and credentials, from the arguments of `connect`, the environment or a profile."""

import ipaddress
import json
import math
import os
import re
import ssl
import urllib.parse
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TypeAlias, TypedDict

from ._errors import ConfigurationError
from ._http import basic_login
from ._profiles import read_profile

FilePath: TypeAlias = str | os.PathLike[str]

DEV_CLUSTER_FILE = Path("rondel-dev/cluster.json")
DEFAULT_ADDRESS = "127.0.0.1:8098"
DEFAULT_TIMEOUT_S = 30.0
DEFAULT_MAX_CONNECTIONS = 32
#: Sockets refuse much longer timeouts.
TIMEOUT_MAX_S = 1e6

_SECRETS = ("password", "password_file", "certificate")


class ConnectOptions(TypedDict, total=False):
    """The keyword arguments of `connect` and `connect_async`."""

    user: str | None
    password: str | None
    ca: FilePath | None
    certificate: FilePath | None
    timeout: float
    #: A profile of `rondel profile set`, in place of `urls`.
    profile: str | None
    #: Whether to use the cluster's other members too. Default: true, but never with a proxy or a URL path.
    discover: bool
    #: Whether concurrent gets, and puts, may share a request. Default: true.
    merge: bool
    #: The most connections to each node, apart from those of commits, feed readers and locks. Default: 32.
    max_connections: int
    #: An HTTP proxy, as `http://[USER:PASSWORD@]HOST:PORT`. Proxy variables are ignored.
    proxy: str | None


@dataclass(frozen=True)
class Settings:
    """Validated arguments of `connect`."""

    #: Base URLs without a trailing slash.
    urls: list[str]
    timeout_s: float
    tls: ssl.SSLContext
    #: Headers of every request. They may hold the password.
    headers: dict[str, str] = field(repr=False)
    has_login: bool
    discover: bool
    merge: bool
    max_connections: int
    proxy: str | None = field(repr=False)


def resolve(urls: str | Sequence[str] | None, options: ConnectOptions) -> Settings:
    timeout_s = options.get("timeout", DEFAULT_TIMEOUT_S)
    if not 0 < timeout_s < math.inf:
        raise ConfigurationError("timeout must be a positive number of seconds")

    max_connections = options.get("max_connections", DEFAULT_MAX_CONNECTIONS)
    if max_connections < 1:
        raise ConfigurationError("max_connections must be at least 1")

    proxy = options.get("proxy") or None
    if proxy and not (proxy.startswith("http://") and _is_url(proxy)):
        raise ConfigurationError("proxy must be a URL like http://HOST:3128")

    profile = _select_profile(urls, options.get("profile"))
    login = _login(options, profile)
    user = login.get("user")
    password = login.get("password") or _read_password(login.get("password_file"))
    ca = login.get("ca")
    certificate = login.get("certificate")
    if password and not user:
        raise ConfigurationError("a password needs a user: pass `user`, or set RONDEL_USER")
    if user and ":" in user:
        raise ConfigurationError("HTTP authentication can't carry a user name with a colon")

    scheme = "https" if user or ca or certificate else "http"
    if profile:
        # As for the `rondel` command, the scheme is optional and never turns TLS off.
        addresses = [url.removeprefix("http://") for url in profile["url"]]
        urls = [address if "://" in address else f"{scheme}://{address}" for address in addresses]
    elif urls is None:
        urls = os.environ.get("RONDEL_URL") or _local_urls(scheme)
    if isinstance(urls, str):
        urls = urls.split(",")
    base_urls = [base_url(url.strip()) for url in urls if url.strip()]
    if not base_urls:
        raise ConfigurationError("the list of URLs is empty")

    plain_urls = [url for url in base_urls if url.startswith("http:")]
    if plain_urls and (user or certificate):
        raise ConfigurationError(f"credentials are sent only over TLS: use https instead of {plain_urls[0]}")

    headers = {}
    if user and (password or not certificate):
        headers["Authorization"] = basic_login(f"{user}:{password or ''}")

    # Loading the system's CA certificates is slow, and plain HTTP needs none.
    is_plain = plain_urls == base_urls
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT) if is_plain else _tls_context(ca, certificate)

    is_direct = not proxy and not any(urllib.parse.urlsplit(url).path for url in base_urls)
    return Settings(
        urls=base_urls,
        timeout_s=min(float(timeout_s), TIMEOUT_MAX_S),
        tls=tls,
        headers=headers,
        has_login=bool(user or certificate),
        discover=is_direct and options.get("discover") in (None, True),
        merge=options.get("merge") in (None, True),
        max_connections=max_connections,
        proxy=proxy,
    )


def base_url(text: str) -> str:
    # Checked first, because the other message quotes the URL.
    if "@" in text:
        raise ConfigurationError("a URL can't hold credentials: pass `user` and `password`")
    if not _is_url(text):
        raise ConfigurationError(f"{text!r} is not a URL like http://HOST:8098")

    url = urllib.parse.urlsplit(text)
    host, colon, rest = url.netloc.lower().partition(":")
    path = urllib.parse.quote(url.path.rstrip("/"), safe="/%:+,;=")
    return f"{url.scheme}://{host.encode('idna').decode()}{colon}{rest}{path}"


def is_loopback(url: str) -> bool:
    host = urllib.parse.urlsplit(url).hostname or ""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host == "localhost"
    return address.is_loopback or address.is_unspecified


def _select_profile(urls: object, name: str | None) -> dict[str, Any]:
    """Follows cli/src/targets/source.rs, except that a local cluster beats the default profile."""
    if name is not None:
        if urls is not None:
            raise ConfigurationError("pass either URLs or a profile")
        return read_profile(name)

    if urls is not None or any(map(os.environ.get, ("RONDEL_URL", "RONDEL_HOSTS", "RONDEL_ADMIN"))):
        return {}
    if name := os.environ.get("RONDEL_PROFILE"):
        return read_profile(name)
    return {} if os.access(DEV_CLUSTER_FILE, os.F_OK) else read_profile(None)


def _login(options: ConnectOptions, profile: dict[str, Any]) -> dict[str, Any]:
    names = ("user", "ca", *_SECRETS)
    given = {name: value for name in names if (value := options.get(name))}
    variables = {name: value for name in names if (value := os.environ.get(f"RONDEL_{name.upper()}"))}
    if options.get("profile"):
        return _fill(_fill(given, profile), variables)
    return _fill(variables | given, profile)


def _fill(login: dict[str, Any], fallback: dict[str, Any]) -> dict[str, Any]:
    """Fills the gaps of a login. A password or certificate never passes from one user to another."""
    is_other_user = "user" in login and fallback.get("user", login["user"]) != login["user"]
    withheld = _SECRETS if is_other_user or login.keys() & _SECRETS else ()
    return {name: value for name, value in fallback.items() if name not in withheld} | login


def _read_password(path: str | None) -> str | None:
    if not path:
        return None

    try:
        raw = Path(path).read_bytes()
        encoding = "utf-16" if raw.startswith((b"\xff\xfe", b"\xfe\xff")) else "utf-8-sig"
        return raw.decode(encoding).rstrip("\r\n")
    except OSError as error:
        raise ConfigurationError(f"cannot read {path} (RONDEL_PASSWORD_FILE): {error.strerror}") from None
    except UnicodeDecodeError:
        raise ConfigurationError(f"{path} (RONDEL_PASSWORD_FILE) is not UTF-8 or UTF-16 text") from None


def _local_urls(scheme: str) -> list[str]:
    for name in ("RONDEL_HOSTS", "RONDEL_ADMIN"):
        if os.environ.get(name):
            raise ConfigurationError(
                f"{name} is set, but names no HTTP listener: set RONDEL_URL, such as http://HOST:8098"
            )

    try:
        nodes = json.loads(DEV_CLUSTER_FILE.read_bytes())["nodes"]
        return [f"{scheme}://{node['http']}" for node in nodes]
    except (OSError, ValueError, KeyError, TypeError) as error:
        # In a working directory that this account may not search, every name is forbidden.
        if isinstance(error, FileNotFoundError) or not os.access(DEV_CLUSTER_FILE.parent, os.F_OK):
            return [f"{scheme}://{DEFAULT_ADDRESS}"]
        raise ConfigurationError(f"cannot read the nodes from {DEV_CLUSTER_FILE}: {error!r}") from error


def _is_url(text: str) -> bool:
    try:
        url = urllib.parse.urlsplit(text)
        has_address = bool((url.hostname or "").encode("idna")) and url.port != 0
    except ValueError:
        return False

    is_clean = not (url.query or url.fragment or re.search(r"[\x00-\x20]", url.netloc))
    return url.scheme in ("http", "https") and has_address and is_clean


def _tls_context(ca: FilePath | None, certificate: FilePath | None) -> ssl.SSLContext:
    # Checked first, because the other messages would quote a private key.
    if re.search(r"-----BEGIN|\n", f"{ca}{certificate}"):
        raise ConfigurationError("`ca` and `certificate` take the path of a PEM file, not its text")

    # `create_default_context` verifies differently from Python 3.13 on. This one checks chain and host name.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        if ca:
            context.load_verify_locations(ca)
        else:
            context.load_default_certs()
    except OSError as error:
        raise ConfigurationError(f"cannot load the CA certificates from {ca}: {error}") from error

    try:
        if certificate:
            context.load_cert_chain(certificate)
    except OSError as error:
        raise ConfigurationError(f"cannot load a certificate and key from {certificate}: {error}") from error
    return context
