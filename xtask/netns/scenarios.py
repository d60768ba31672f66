"""The tests. Each gets a cluster whose nodes have not started yet.

Requests may fail until the nodes have detected a fault. The tests wait for that, and then allow no failure.
How soon it must happen is for the simulator to check, since a busy machine can delay anything here.
"""

from collections.abc import Callable
from pathlib import Path

from .balancing import balancer
from .cluster import CONSISTENT, ORDINARY, PORTS, Cluster
from .load import Load
from .network import HOSTS, Network
from .polling import wait_until

Scenario = Callable[[Cluster], None]

HOUR_S = 3600


def run(scenario: Scenario, program: Path) -> None:
    scenario(Cluster(Network(), program))


def cut_link(cluster: Cluster) -> None:
    """A node that restarts while one of its links is cut serves all requests."""
    load = form_with_load(cluster)

    with load.in_background():
        cluster.network.cut(1, 3)
        cluster.restart(1)
        cluster.wait_for_finding("link-relayed", 1, 3)

    assert_healthy(cluster, load)


def new_addresses(cluster: Cluster) -> None:
    """All nodes restart at new addresses with an unchanged configuration, before DNS is updated."""
    network = cluster.network
    seeds = ",".join(f"{name}.test:{PORTS['cluster']}" for name in ("unknown", "host1", "host2"))
    for host in HOSTS:
        cluster.settings[host] |= {"advertise.host": f"host{host}.test", "cluster.seed": seeds}
    load = form_with_load(cluster)

    for host in HOSTS:
        cluster.stop(host)
        network.renumber(host)
    for host in HOSTS:
        cluster.start(host)
    wait_until(
        "all nodes have noticed their stale names",
        lambda: all("waiting for the advertised name" in network.log(host).read_text() for host in HOSTS),
    )
    network.publish_names()

    assert_healthy(cluster, load)
    assert "unknown.test" in network.log(1).read_text(), "the log does not name the unknown seed"


def wrong_clock(cluster: Cluster) -> None:
    """One clock that is behind, or ahead, neither shortens nor extends TTLs."""
    cluster.shift_clock(3, 0)
    cluster.form()

    def statuses(keys: list[str]) -> set[int]:
        return {cluster.send(host, ORDINARY.get(key)).status for host in HOSTS for key in keys}

    lasting: list[str] = []
    brief: list[str] = []
    for offset_s in (-2 * HOUR_S, 365 * 24 * HOUR_S):
        cluster.shift_clock(3, offset_s)
        cluster.wait_for_finding("clock-off", 3)

        for keys, ttl_s in ((lasting, HOUR_S), (brief, 2)):
            for host in HOSTS * 4:
                keys.append(f"ttl{ttl_s}-{len(keys)}")
                response = cluster.send(host, ORDINARY.put(keys[-1], b"1", f"?ttl={ttl_s}"))
                assert response.status == 204, response

        wait_until("the values with a short TTL have expired", lambda: statuses(brief) == {404})
        assert statuses(lasting) == {200}, f"values expire early with a clock that is off by {offset_s} s"

    cluster.shift_clock(3, 0)
    wait_until("doctor accepts the corrected clock", lambda: not cluster.findings("clock-off"))
    assert statuses(lasting) == {200}
    assert statuses(brief) == {404}


def one_direction(cluster: Cluster) -> None:
    """A link that drops one direction is relayed until it is repaired."""
    load = form_with_load(cluster)

    cluster.network.drop(source=3, target=1)
    _assert_relayed_until_healed(cluster, load)


def one_port(cluster: Cluster) -> None:
    """A link that blocks either port is relayed until it is repaired."""
    load = form_with_load(cluster)

    for listener in ("cluster", "bulk"):
        cluster.network.cut(1, 3, f"udp dport {PORTS[listener]}")
        _assert_relayed_until_healed(cluster, load)


def stale_nat(cluster: Cluster) -> None:
    """A node returns at a new address behind a NAT whose flows still lead to the old one."""
    for host, ip in cluster.network.map_public_addresses().items():
        cluster.settings[host]["advertise.host"] = ip
    load = form_with_load(cluster)

    cluster.stop(3)
    cluster.network.renumber(3)
    cluster.network.map_public_addresses()
    cluster.start(3)

    assert_healthy(cluster, load)
    wait_until("all links are direct", lambda: not cluster.findings("link-relayed"))


def bulk_network(cluster: Cluster) -> None:
    """Hints are delivered to bulk listeners on a second network."""
    for host, settings in cluster.settings.items():
        settings["listen.bulk"] = f"{cluster.network.attach(host, network=2)}:{PORTS['bulk']}"
        settings["listen.cluster"] = f"{settings.pop('advertise.host')}:{PORTS['cluster']}"
    load = form_with_load(cluster)

    def hints() -> float:
        return sum(cluster.metric(host, "rondel_core_hints_kept") for host in (1, 2))

    cluster.stop(3)
    with load.in_background():
        wait_until("there are hints for node3", lambda: hints() >= 20)
    cluster.start(3)
    wait_until("all hints are delivered", lambda: hints() == 0)

    assert_healthy(cluster, load)
    assert not cluster.findings("link-cut")


def loss(cluster: Cluster) -> None:
    """With 10 % packet loss, all requests succeed, and doctor names the loss."""
    load = form_with_load(cluster)

    cluster.network.lose(percent=10)
    load.assert_available(requests=450)
    with load.in_background():
        cluster.wait_for_finding("packet-loss")

    assert_healthy(cluster, load)


def small_mtu(cluster: Cluster) -> None:
    """Nodes adapt to an MTU black hole. A link below QUIC's minimum is relayed, and doctor names its MTU."""
    load = form_with_load(cluster, value_bytes=20_000)

    cluster.network.drop("meta length gt 1280")
    load.run(requests=150)
    assert_healthy(cluster, load)

    with load.in_background():
        cluster.network.cut(1, 3, "meta length gt 1200")
        cluster.wait_for_finding("mtu-too-small", 1, 3)
    assert_healthy(cluster, load)


def form_with_load(cluster: Cluster, value_bytes: int = 100) -> Load:
    """Starts the cluster, and returns a load that has written its first keys."""
    cluster.form()
    load = Load(cluster.network, [ORDINARY, CONSISTENT], value_bytes=value_bytes)
    load.run(requests=30)
    return load


def assert_healthy(cluster: Cluster, load: Load) -> None:
    cluster.wait_until_connected()
    load.assert_available()
    load.assert_nothing_lost()


def _assert_relayed_until_healed(cluster: Cluster, load: Load) -> None:
    with load.in_background():
        cluster.wait_for_finding("link-relayed", 1, 3)
    assert_healthy(cluster, load)

    def is_direct() -> bool:
        # The return to the direct path must fail no request either.
        load.assert_available()
        return not cluster.findings("link-relayed")

    cluster.network.heal()
    wait_until("all links are direct again", is_direct)
    load.assert_nothing_lost()


IN_CI: list[Scenario] = [cut_link, new_addresses, wrong_clock, balancer]
IN_SOAK: list[Scenario] = [one_direction, one_port, stale_nat, bulk_network, loss, small_mtu]
