"""Starts load balancers using the configurations from the manual and the Helm chart."""

import re
import shutil
import socket
from collections.abc import Sequence
from pathlib import Path

from deployment import MEMBERS, Deployment
from launcher import until
from samples import samples

CHECKOUT = Path(__file__).resolve().parents[2]
PAGE = "docs/operate/addresses.md"
METHODS = ["roundrobin", "leastconn", "source"]
PORTS = {name: port for port, name in enumerate([*METHODS, "nginx", "service"], 7201)}
# More connections than any test needs.
AMPLE_SLOTS = 4000


def start(deployment: Deployment, name: str) -> None:
    if name == "nginx":
        start_nginx(deployment, name, sample("nginx", "listen 7121", f"listen {PORTS[name]}"), AMPLE_SLOTS)
    elif name == "service":
        start_haproxy(deployment, name, service(deployment))
    else:
        config = sample("text", "bind :7121", f"bind :{PORTS[name]}")
        start_haproxy(deployment, name, config.replace("balance roundrobin", f"balance {name}", 1))


def start_with_capacity(deployment: Deployment, program: str, port: int, hosts: Sequence[int], slots: int) -> None:
    """Starts "haproxy" or "nginx" in front of these hosts, with room for `slots` client connections."""
    name = f"{program}-{port}"
    if program == "nginx":
        start_nginx(deployment, name, with_hosts(sample("nginx", "listen 7121", f"listen {port}"), hosts), slots)
    else:
        config = re.sub(r"maxconn \d+", f"maxconn {slots}", sample("text", "bind :7121", f"bind :{port}"))
        start_haproxy(deployment, name, with_hosts(config, hosts))
    until(lambda: deployment.run("ss", "-Htln", f"sport = :{port}"), f"{name} listens")


def with_hosts(config: str, hosts: Sequence[int]) -> str:
    """Replaces each server list with one line per host, modelled on the list's first line."""

    def lines(servers: re.Match[str]) -> str:
        first = servers[0].splitlines(keepends=True)[0]
        return "".join(re.sub(r"(member-|10\.0\.0\.)1", rf"\g<1>{host}", first) for host in hosts)

    return re.sub(r"( +server .*:7121.*\n)+", lines, config)


def sample(language: str, old: str, new: str) -> str:
    # The configuration is the first block in its language. A later `text` block shows output.
    text = samples(PAGE, language)[0]
    assert old in text, f"the manual has no '{old}'"
    return text.replace(old, new)


def start_haproxy(deployment: Deployment, name: str, config: str) -> None:
    head = f"global\n    stats socket {deployment.directory}/{name}.socket\n"
    (deployment.directory / f"{name}.cfg").write_text(head + config)
    deployment.run("haproxy", "-c", "-f", f"{name}.cfg")
    deployment.start(name, "haproxy", "-db", "-f", f"{name}.cfg")


def start_nginx(deployment: Deployment, name: str, config: str, slots: int) -> None:
    module = Path(shutil.which("nginx") or "").resolve().parents[1] / "lib/nginx/modules/ngx_stream_module.so"
    head = f"load_module {module};\n" if module.exists() else ""
    # Each client connection counts twice, and the listening socket counts once.
    head += f"daemon off; master_process off; pid {name}.pid; events {{ worker_connections {2 * slots + 1}; }}\n"
    (deployment.directory / f"{name}.conf").write_text(head + config)
    deployment.start(name, "nginx", "-e", "stderr", "-p", str(deployment.directory), "-c", f"{name}.conf")


def service(deployment: Deployment) -> str:
    """Emulates the chart's Service with HAProxy, using the rendered chart's port and readiness probe.

    Like kube-proxy with iptables, it picks a ready pod at random, never tries a second one, and leaves open connections
    alone. It removes a member later than a kubelet would, since a kubelet notices a process exit immediately and does
    not pause after a probe times out. There is no liveness probe, because it would only act after this test's faults
    are over.
    """
    chart = str(CHECKOUT / "contrib/kubernetes/plumeria")
    text = deployment.run("helm", "template", "plumeria", chart, "--set=oneAddress.enabled=true")
    (spec,) = (it.split("\nspec:")[1] for it in text.split("\n---") if "name: plumeria-clients\n" in it)
    assert re.findall(r"^  (\w+):", spec, re.MULTILINE) == ["type", "selector", "ports"], f"cannot imitate {spec}"
    (port,) = re.findall(r"port: (\d+)", spec)
    (fields,) = re.findall(r"readinessProbe:\n((?: {12}.*\n)+)", text)
    probe = {"periodSeconds": "10", "timeoutSeconds": "1", "failureThreshold": "3", "successThreshold": "1"}
    probe |= dict(re.findall(r"(\w+): ([\w/]+)", fields))
    (probed_port,) = re.findall(rf"name: {probe['port']}, containerPort: (\d+)", text)
    return f"""listen service
    bind :{PORTS["service"]}
    mode tcp
    balance random(1)
    retries 0
    timeout connect 1h
    timeout client 1h
    timeout server 1h
    timeout check {probe["timeoutSeconds"]}s
    option httpchk GET {probe["path"]}
    default-server check port {probed_port} inter {probe["periodSeconds"]}s weight 256
    default-server fall {probe["failureThreshold"]} rise {probe["successThreshold"]}
""" + "".join(f"    server member-{member} 10.0.0.{member}:{port}\n" for member in MEMBERS)


def states(deployment: Deployment, name: str) -> list[str]:
    """The state of each server in HAProxy, such as "UP". The list is empty until HAProxy runs."""
    with socket.socket(socket.AF_UNIX) as control:
        if control.connect_ex(f"{deployment.directory}/{name}.socket"):
            return []
        control.sendall(b"show stat\n")
        return [row.split(",")[17] for row in control.makefile() if ",member-" in row]
