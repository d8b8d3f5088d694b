"""Changes to a deployment's network, all of which are undone when the deployment is torn down."""

import contextlib
from collections.abc import Iterator

from deployment import FRONT, MEMBERS, NOWHERE, Deployment

PORT_RANGE = "/proc/sys/net/ipv4/ip_local_port_range"
OLD_PORTS = (32768, 45999)
NEW_PORTS = (46000, 60999)


def let_clients_reach_members(deployment: Deployment) -> None:
    change(
        deployment,
        f"echo 1 > /proc/sys/net/ipv4/ip_forward; ip -n clients route add 10.0.0.0/24 via {FRONT}",
        undo="echo 0 > /proc/sys/net/ipv4/ip_forward; ip -n clients route delete 10.0.0.0/24",
    )


@contextlib.contextmanager
def route_only_through(deployment: Deployment, member: int | None) -> Iterator[None]:
    """Makes the balancers choose this member, if there is one. It also interrupts connections to the others."""
    others = set(MEMBERS) - {member} if member else set()
    rules = [f"to 10.0.0.{other} ipproto tcp dport 7121 unreachable".split() for other in others]
    with contextlib.ExitStack() as stack:
        for rule in rules:
            deployment.run("ip", "rule", "add", *rule)
            stack.callback(deployment.run, "ip", "rule", "delete", *rule)
        yield


class Firewall:
    """A firewall between the balancers and the members. It must be set up before they connect.

    It uses source port ranges to distinguish the connections it has forgotten from newer ones.
    """

    def __init__(self, deployment: Deployment) -> None:
        self.deployment = deployment
        self.use_ports(OLD_PORTS)

    def blackhole_connections(self) -> None:
        """Silently drops all packets of the open connections, in both directions."""
        self.use_ports(NEW_PORTS)
        old = "-".join(map(str, OLD_PORTS))
        self.drop("ip", "switch", f"sport {old} dport 7121")
        for member in MEMBERS:
            self.drop(f"ip -n member-{member}", "eth0", f"to 10.0.0.254 sport 7121 dport {old}")

    def use_ports(self, ports: tuple[int, int]) -> None:
        self.deployment.run("sh", "-ec", f"echo {ports[0]} {ports[1]} > {PORT_RANGE}")

    def drop(self, ip: str, device: str, packets: str) -> None:
        # A `blackhole` route would report an error to the sender.
        script = f"""
            {ip} neighbour replace 10.0.0.253 dev {device} lladdr {NOWHERE}
            {ip} route replace default via 10.0.0.253 table 100
            {ip} rule add ipproto tcp {packets} table 100
        """
        change(self.deployment, script, undo=f"{ip} rule delete table 100")


def change(deployment: Deployment, script: str, undo: str) -> None:
    deployment.run("sh", "-ec", script)
    deployment.stack.callback(deployment.run, "sh", "-ec", undo)
