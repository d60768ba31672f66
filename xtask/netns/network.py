"""Hosts around a router, and faults between them. Use it only within a sandbox.

The sandbox's own namespace is the router, where the clients run. Faults affect only forwarded packets, so
clients always reach every host. Host H has the subnet 10.N.H.0/24 on network N.
"""

import subprocess
from collections.abc import Sequence
from pathlib import Path

from . import delay_line

HOSTS = (1, 2, 3)


class Network:
    """The hosts' interfaces and names, and the router's firewall."""

    def __init__(self, hosts: Sequence[int] = HOSTS) -> None:
        self.hosts = hosts
        self.addresses: dict[int, str] = {}

        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        # Delayed packets return to the router on another interface than their sender's.
        for scope in ("all", "default"):
            Path(f"/proc/sys/net/ipv4/conf/{scope}/rp_filter").write_text("0")
        _run("ip link set lo up")
        _run("nft add table ip faults { chain forward { type filter hook forward priority 0; }; }")

        for host in self.hosts:
            _run(f"ip netns add host{host}")
            _run(f"ip -n host{host} link set lo up")
            self.addresses[host] = self.attach(host, network=1)

        self.publish_names()
        Path("nsswitch.conf").write_text("hosts: files\n")
        for file in ("hosts", "nsswitch.conf"):
            _run(f"mount --bind {file} /etc/{file}")

    def attach(self, host: int, network: int) -> str:
        """Connects a host to a network, and returns its address there."""
        port = f"host{host}net{network}"
        subnet = f"10.{network}.{host}"
        _run(f"ip link add {port} up type veth peer name net{network} netns host{host}")
        _run(f"ip address add {subnet}.1/24 dev {port}")

        # With segmentation offload, the firewall would see a burst as one huge packet.
        _run(f"ip -n host{host} link set net{network} up gso_max_segs 1")
        _run(f"ip -n host{host} address add {subnet}.10/24 dev net{network}")
        _run(f"ip -n host{host} route add 10.{network}.0.0/16 via {subnet}.1")
        return f"{subnet}.10"

    def spawn(self, host: int, command: Sequence[str]) -> subprocess.Popen[bytes]:
        """Starts a program on a host, and appends its output to the host's log."""
        with self.log(host).open("ab") as log:
            enter = ["nsenter", f"--net=/run/netns/host{host}"]
            return subprocess.Popen([*enter, *command], stdout=log, stderr=log)

    def log(self, host: int) -> Path:
        return Path(f"host{host}.log")

    def renumber(self, host: int) -> None:
        """Gives a host the next address of its subnet. Its name keeps the old one until it is published."""
        subnet, _, number = self.addresses[host].rpartition(".")
        self.addresses[host] = f"{subnet}.{int(number) + 1}"

        _run(f"ip -n host{host} address flush dev net1")
        _run(f"ip -n host{host} address add {self.addresses[host]}/24 dev net1")
        _run(f"ip -n host{host} route replace 10.1.0.0/16 via {subnet}.1")

    def publish_names(self) -> None:
        """Makes `hostH.test` resolve to the current address of host H."""
        Path("hosts").write_text("".join(f"{ip} host{host}.test\n" for host, ip in self.addresses.items()))

    def map_public_addresses(self) -> dict[int, str]:
        """Maps a fixed address to each host's current one, and returns them. Old NAT flows remain."""
        public = {host: f"10.1.200.{host}" for host in self.hosts}
        _run("nft add table ip nat { chain inbound { type nat hook prerouting priority -100; }; }")
        _run("nft add chain ip nat outbound { type nat hook postrouting priority 100; }")

        # One transaction, so that no flow begins without a mapping.
        rules = [f"inbound ip daddr {public[host]} dnat to {self.addresses[host]}" for host in self.hosts]
        rules.append("outbound ct status dnat masquerade random")
        _run("nft flush table ip nat" + "".join(f"; add rule ip nat {rule}" for rule in rules))
        return public

    def drop(self, match: str = "", *, source: int | str = "", target: int | str = "") -> None:
        """Silently drops the packets that match an nftables expression, by default between all hosts."""
        _run(f'nft add rule ip faults forward iifname "host{source}*" oifname "host{target}*" {match} drop')

    def cut(self, one: int, other: int, match: str = "") -> None:
        self.drop(match, source=one, target=other)
        self.drop(match, source=other, target=one)

    def lose(self, percent: int) -> None:
        self.drop(f"numgen random mod 100 lt {percent}")

    def heal(self) -> None:
        """Stops dropping packets."""
        _run("nft flush chain ip faults forward")

    def delay(self, host: int, round_trip_s: float) -> None:
        """Adds to the round-trip time between one host and the others, for good."""
        delay_line.start("delay", round_trip_s / 2)
        _run("ip link set delay up txqueuelen 10000")
        _run("ip route add default dev delay table 100")

        for other in set(self.hosts) - {host}:
            _run(f"ip rule add iif host{host}net1 to {self.addresses[other]} table 100")
            _run(f"ip rule add iif host{other}net1 to {self.addresses[host]} table 100")


def _run(command: str) -> None:
    program, *arguments = command.split()
    # nft would take a negative priority for an option.
    subprocess.run([program, " ".join(arguments)] if program == "nft" else [program, *arguments], check=True)
