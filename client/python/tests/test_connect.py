"""Addresses, credentials and TLS."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from dev_cluster import DevCluster, dev_cluster
from fake_node import StartNode, echo

import rondel
from rondel._http import basic_login
from rondel._settings import resolve


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    with dev_cluster(tmp_path_factory.mktemp("secured"), nodes=1) as cluster:
        cluster.run("security", "add-user", "ann", "password=rösebud")
        cluster.run("security", "grant", "riak_kv.get,riak_kv.put", "on", "default", "carts", "to", "ann")
        cluster.run("security", "grant", "riak_kv.list_keys", "on", "default", "carts", "to", "ann")
        cluster.run("security", "enable", "--closed")
        (cluster.home / "ca.pem").write_text(cluster.run("security", "ca").stdout)
        (cluster.home / "ann.pem").write_text(cluster.run("security", "certificate", "ann").stdout)
        yield cluster


def test_addresses_have_an_order_of_precedence(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert resolve(None, {}).urls == ["http://127.0.0.1:8098"]

    Path("rondel-dev").mkdir()
    Path("rondel-dev/cluster.json").write_text('{"nodes": [{"http": "a:1"}, {"http": "b:2"}]}')
    assert resolve(None, {}).urls == ["http://a:1", "http://b:2"]

    monkeypatch.setenv("RONDEL_HOSTS", "c:3")
    with pytest.raises(rondel.ConfigurationError, match="RONDEL_URL"):
        resolve(None, {})

    monkeypatch.setenv("RONDEL_URL", "http://d:4/, http://e:5")
    assert resolve(None, {}).urls == ["http://d:4", "http://e:5"]
    assert resolve("http://f:6", {}).urls == ["http://f:6"]


@pytest.mark.parametrize(
    ("url", "options", "message"),
    [
        ("node:8098", {}, "not a URL"),
        ("", {}, "empty"),
        ("https://ann:secret@node", {}, "can't hold credentials"),
        ("http://node", {"user": "ann", "password": "secret"}, "only over TLS"),
        ("https://node", {"password": "secret"}, "needs a user"),
        ("https://node", {"ca": "missing.pem"}, "missing.pem"),
        ("https://node", {"certificate": "-----BEGIN PRIVATE KEY-----secret"}, "path of a PEM file"),
        ("http://node", {"proxy": "socks5://ann:secret@proxy"}, "proxy must be"),
        ("http://node", {"max_connections": 0}, "at least 1"),
        ("http://node", {"profile": "prod"}, "either"),
    ],
)
def test_unusable_settings_are_refused_without_the_password(url: str, options: Any, message: str) -> None:
    with pytest.raises(rondel.ConfigurationError, match=message) as raised:
        rondel.connect(url, **options)
    assert "secret" not in str(raised.value)


def test_a_password_from_the_environment_authenticates(
    secured: DevCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(secured.home)
    Path("password").write_bytes("rösebud\r\n".encode())
    for name, value in {"USER": "ann", "PASSWORD_FILE": "password", "CA": "ca.pem"}.items():
        monkeypatch.setenv(f"RONDEL_{name}", value)

    with rondel.connect() as client:
        assert client.bucket("carts").update("password", lambda _: 1) == 1
        with pytest.raises(rondel.RondelError) as raised:
            client.bucket("prices").get("tea")
    assert raised.value.code == "permission_denied"


def test_keys_needs_no_permission_for_indexes(secured: DevCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(secured.home)
    with rondel.connect(ca="ca.pem", certificate="ann.pem") as client:
        client.bucket("carts").set_many({"p:a": 1, "p:b": 2, "q:c": 3})
        assert [key.split(":")[1] for key in client.bucket("carts").keys("p:", page_size=1)] == ["a", "b"]
        with pytest.raises(rondel.RondelError) as raised:
            next(client.bucket("prices").keys())
    assert raised.value.code == "permission_denied"


def test_a_certificate_authenticates(secured: DevCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> Any:
        async with rondel.connect_async(ca="ca.pem", certificate="ann.pem") as client:
            return await client.bucket("carts").update("certificate", lambda _: 1)

    monkeypatch.chdir(secured.home)
    assert asyncio.run(main()) == 1


@pytest.mark.parametrize(
    ("options", "code"),
    [
        ({}, "unauthenticated"),
        ({"user": "bob", "password": "wrong", "ca": "ca.pem"}, "unauthenticated"),
        ({"user": "ann", "password": "rösebud"}, "tls"),
    ],
)
def test_a_failed_login_is_final(
    secured: DevCluster, monkeypatch: pytest.MonkeyPatch, options: Any, code: str
) -> None:
    monkeypatch.chdir(secured.home)
    with rondel.connect(**options) as client, pytest.raises(rondel.RondelError) as raised:
        client.bucket("carts").set("key", 1)
    assert (raised.value.code, raised.value.retryable, raised.value.outcome_unknown) == (code, False, False)
    assert ("RONDEL_PASSWORD" in str(raised.value)) == (not options)
    assert ("rejected" in str(raised.value)) == (options.get("user") == "bob")


def test_the_admin_address_is_recognized_as_a_mistake(cluster: DevCluster) -> None:
    with rondel.connect(cluster.admin_url) as client:
        for call in (client.ping, lambda: client.bucket("b").set("k", 1), client.counter("b", "k").get):
            with pytest.raises(rondel.RondelError, match="not the address of the HTTP API"):
                call()


def test_the_protocol_buffers_address_is_recognized_as_a_mistake(cluster: DevCluster) -> None:
    url = "http://" + cluster.environment["RONDEL_HOSTS"].split(",")[0]
    with rondel.connect(url) as client, pytest.raises(rondel.RondelError, match="Protocol Buffers") as raised:
        client.ping()
    assert not raised.value.retryable


def test_tls_passes_through_a_proxy(
    secured: DevCluster, start_node: StartNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    proxy = start_node(echo)
    monkeypatch.chdir(secured.home)
    options: Any = {"ca": "ca.pem", "user": "ann", "password": "rösebud", "proxy": proxy.url}

    with rondel.connect(**options) as client:
        assert client.bucket("carts").get("absent") is None
    assert asyncio.run(rondel.connect_async(**options).bucket("carts").get("absent")) is None
    assert len(proxy.calls) >= 2
    assert not any("Authorization" in call.headers for call in proxy.calls)


def test_profiles_have_their_place_in_the_order(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    file = Path("rondel/profiles.toml")
    file.parent.mkdir()
    file.write_text('default = "prod"\n[profiles.prod]\nurl = ["p:1"]\nuser = "ann"\npassword = "secret"')
    assert resolve(None, {}).urls == ["https://p:1"]
    assert resolve(None, {}).headers == {"Authorization": basic_login("ann:secret")}
    assert resolve(None, {"user": "bob"}).headers == {"Authorization": basic_login("bob:")}
    assert resolve("https://other", {}).headers == {}

    Path("rondel-dev").mkdir()
    Path("rondel-dev/cluster.json").write_text('{"nodes": [{"http": "a:1"}]}')
    assert resolve(None, {}).urls == ["http://a:1"]

    monkeypatch.setenv("RONDEL_PROFILE", "prod")
    assert resolve(None, {}).urls == ["https://p:1"]
    with pytest.raises(rondel.ConfigurationError, match="no profile 'prd'"):
        resolve(None, {"profile": "prd"})

    file.write_text("password = secret")
    with pytest.raises(rondel.ConfigurationError, match="is invalid"):
        resolve(None, {})
