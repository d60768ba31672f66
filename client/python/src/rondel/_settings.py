"""Finds the nodes and credentials, from the arguments of `connect` or else from the environment."""

import base64
import ipaddress
import json
import math
import os
import ssl
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeAlias, TypedDict

import httpx

from ._errors import ConfigurationError

FilePath: TypeAlias = str | os.PathLike[str]

DEV_CLUSTER_FILE = Path("rondel-dev/cluster.json")
DEFAULT_ADDRESS = "127.0.0.1:8098"
DEFAULT_TIMEOUT_S = 30.0


class ConnectOptions(TypedDict, total=False):
    """The keyword arguments of `connect` and `connect_async`."""

    user: str | None
    password: str | None
    ca: FilePath | None
    certificate: FilePath | None
    timeout: float


@dataclass(frozen=True)
class Settings:
    """Validated arguments of `connect`."""

    #: Base URLs without a trailing slash.
    urls: list[str]
    timeout_s: float
    tls: ssl.SSLContext
    #: Headers of every request. They may hold the password.
    headers: dict[str, str] = field(repr=False)


def resolve(urls: str | Sequence[str] | None, options: ConnectOptions) -> Settings:
    for name in options.keys() - ConnectOptions.__optional_keys__:
        raise TypeError(f"unexpected keyword argument {name!r}")

    timeout_s = options.get("timeout", DEFAULT_TIMEOUT_S)
    if not 0 < timeout_s < math.inf:
        raise ConfigurationError("timeout must be a positive number of seconds")

    user = options.get("user") or os.environ.get("RONDEL_USER")
    password = options.get("password") or _password_from_environment()
    ca = options.get("ca") or os.environ.get("RONDEL_CA")
    certificate = options.get("certificate") or os.environ.get("RONDEL_CERTIFICATE")
    if password and not user:
        raise ConfigurationError("a password needs a user: pass `user`, or set RONDEL_USER")
    if user and ":" in user:
        raise ConfigurationError("HTTP authentication can't carry a user name with a colon")

    if urls is None:
        urls = os.environ.get("RONDEL_URL") or _local_urls("https" if user or ca or certificate else "http")
    if isinstance(urls, str):
        urls = urls.split(",")
    base_urls = [_base_url(url.strip()) for url in urls if url.strip()]
    if not base_urls:
        raise ConfigurationError("the list of URLs is empty")

    plain_urls = [url for url in base_urls if url.startswith("http:")]
    if plain_urls and (user or certificate):
        raise ConfigurationError(f"credentials are sent only over TLS: use https instead of {plain_urls[0]}")

    headers = {}
    if user and (password or not certificate):
        headers["Authorization"] = "Basic " + base64.b64encode(f"{user}:{password or ''}".encode()).decode()

    # Loading the system's CA certificates is slow, and plain HTTP needs none.
    is_plain = plain_urls == base_urls
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT) if is_plain else _tls_context(ca, certificate)
    return Settings(base_urls, timeout_s, tls, headers)


def is_loopback(url: str) -> bool:
    host = httpx.URL(url).host
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _password_from_environment() -> str | None:
    password = os.environ.get("RONDEL_PASSWORD")
    path = os.environ.get("RONDEL_PASSWORD_FILE")
    if password or not path:
        return password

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
    except FileNotFoundError:
        return [f"{scheme}://{DEFAULT_ADDRESS}"]
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise ConfigurationError(f"cannot read the nodes from {DEV_CLUSTER_FILE}: {error!r}") from error


def _base_url(text: str) -> str:
    # Checked first, because the other message quotes the URL.
    if "@" in text:
        raise ConfigurationError("a URL can't hold credentials: pass `user` and `password`")

    invalid = ConfigurationError(f"{text!r} is not a URL like http://HOST:8098")
    try:
        url = httpx.URL(text)
    except httpx.InvalidURL:
        raise invalid from None

    has_valid_port = url.port is None or 0 < url.port < 2**16
    if url.scheme not in ("http", "https") or not url.host or not has_valid_port or url.query or url.fragment:
        raise invalid
    return str(url).rstrip("/")


def _tls_context(ca: FilePath | None, certificate: FilePath | None) -> ssl.SSLContext:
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
