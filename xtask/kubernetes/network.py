"""Stands in for the network plugin, kube-proxy and DNS.

The sandbox's own namespace routes between the pods, and translates the addresses of Services.
"""

from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

from .control_plane import ADDRESS, API_PORT, SERVICE_RANGE, Object, is_ready
from .programs import run

POD_RANGE = "10.244.0.0/16"
SUFFIXES = (".default.svc.cluster.local", ".default.svc.cluster.local.", ".default.svc", ".default", "")

RULESET = """flush ruleset
table ip proxy {{
    chain flows {{ type filter hook prerouting priority raw; {flows} }}
    chain services {{ {services} }}
    chain from_pods {{ type nat hook prerouting priority -100; jump services; }}
    chain from_clients {{ type nat hook output priority -100; jump services; }}
    chain no_endpoints {{ ip daddr {service_range} reject; }}
    chain forward {{ type filter hook forward priority 0; jump no_endpoints; }}
    chain output {{ type filter hook output priority 0; jump no_endpoints; }}
    chain hairpin {{ type nat hook postrouting priority 100; {hairpin} }}
}}
"""


class Network:
    def __init__(self) -> None:
        self.hosts = ""
        self._ruleset = ""
        self._free_addresses = iter(IPv4Network(POD_RANGE).hosts())

        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        # A client needs a route to a Service, and packets for a former pod must vanish.
        run("ip link add void up type veth peer name void-end")
        run("ip link set void-end up")
        for addresses in (SERVICE_RANGE, POD_RANGE):
            run(f"ip route add {addresses} dev void src {ADDRESS}")

        Path("hosts").touch()
        Path("nsswitch.conf").write_text("hosts: files\n")
        for file in ("hosts", "nsswitch.conf"):
            run(f"mount --bind {file} /etc/{file}")

    def attach(self) -> str:
        """Returns a new pod address, which also names the pod's network namespace and the link to it."""
        ip = str(next(self._free_addresses))
        run(f"ip netns add {ip}")
        run(f"ip link add {ip} up type veth peer name eth0 netns {ip}")
        run(f"ip route add {ip} dev {ip} src {ADDRESS}")

        run(f"ip -n {ip} link set lo up")
        run(f"ip -n {ip} address add {ip} dev eth0")
        connect(ip)
        return ip

    def publish(self, services: list[Object], pods: list[Object]) -> None:
        """Makes the Services' addresses lead to their pods, and lists all names in `hosts`."""
        pods = [pod for pod in pods if "podIP" in pod["status"]]

        if (ruleset := _ruleset(services, pods)) != self._ruleset:
            run("nft -f -", stdin=ruleset)
            self._ruleset = ruleset

        hosts = "127.0.0.1 localhost\n" + "".join(_records(service, pods) for service in services)
        if hosts != self.hosts:
            Path("hosts").write_text(hosts)
            self.hosts = hosts


def connect(ip: str) -> None:
    run(f"ip -n {ip} link set eth0 up")
    run(f"ip -n {ip} route replace default via {ADDRESS} dev eth0 onlink")


def disconnect(ip: str) -> None:
    run(f"ip -n {ip} link set eth0 down")


def use_client_ports(ports: str) -> None:
    """Sets the range of the clients' source ports, which by default begins at 32768."""
    Path("/proc/sys/net/ipv4/ip_local_port_range").write_text(ports)


def _endpoints(service: Object, pods: list[Object]) -> list[Object]:
    selector = service["spec"].get("selector")
    return [
        pod
        for pod in pods
        if selector and selector.items() <= pod["metadata"].get("labels", {}).items()
        if is_ready(pod) or service["spec"].get("publishNotReadyAddresses")
    ]


def _records(service: Object, pods: list[Object]) -> str:
    name = service["metadata"]["name"]
    if service["spec"]["clusterIP"] != "None":
        return _record(service["spec"]["clusterIP"], name)

    return "".join(
        _record(pod["status"]["podIP"], host)
        for pod in _endpoints(service, pods)
        for host in (f"{pod['metadata']['name']}.{name}", name)
    )


def _record(ip: str, name: str) -> str:
    return f"{ip} {' '.join(name + suffix for suffix in SUFFIXES)}\n"


def _ruleset(services: list[Object], pods: list[Object]) -> str:
    flows = ""
    translations = ""
    for service in (service for service in services if service["spec"]["clusterIP"] != "None"):
        for port in service["spec"]["ports"]:
            match = f"ip daddr {service['spec']['clusterIP']} {port['protocol'].lower()} dport {port['port']}"
            targets = _targets(service, port["targetPort"], pods)
            for index, (ip, number) in enumerate(targets):
                translations += f"{match} numgen random mod {len(targets) - index} 0 dnat to {ip}:{number};"

            # kube-proxy deletes the UDP flows to a former endpoint. A conntrack zone per endpoint hides them.
            if port["protocol"] == "UDP" and targets:
                flows += f"{match} ct original zone set {int(IPv4Address(targets[0][0])) & 0xFFFF};"

    addresses = (pod["status"]["podIP"] for pod in pods)
    hairpin = "".join(f"ip saddr {ip} ip daddr {ip} snat to {ADDRESS};" for ip in addresses)
    return RULESET.format(flows=flows, services=translations, hairpin=hairpin, service_range=SERVICE_RANGE)


def _targets(service: Object, port: int | str, pods: list[Object]) -> list[tuple[str, int]]:
    if service["metadata"]["name"] == "kubernetes":
        return [(ADDRESS, API_PORT)]
    return [(pod["status"]["podIP"], port_number(pod, port)) for pod in _endpoints(service, pods)]


def port_number(pod: Object, port: int | str) -> int:
    ports = pod["spec"]["containers"][0].get("ports", [])
    return int(next((entry["containerPort"] for entry in ports if entry.get("name") == port), port))
