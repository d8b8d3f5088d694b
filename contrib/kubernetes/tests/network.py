"""Stands in for DNS and kube-proxy. It follows the Services and EndpointSlices of the real controllers."""

import contextlib
import socket
import threading
from pathlib import Path

from api import Api

# The file is mounted in the pods, so it is overwritten in place, with one write of this size.
HOSTS_BYTES = 16384
Address = tuple[str, int]


class Network:
    def __init__(self, api: Api, hosts: Path) -> None:
        self.api, self.hosts, self.text = api, hosts, ""
        self.listeners: list[socket.socket] = []
        self.targets: dict[Address, list[str]] = {}

    def sync(self) -> None:
        slices = self.api.items("/apis/discovery.k8s.io/v1/endpointslices")
        lines = ["127.0.0.1 localhost"]
        for service in self.api.items("/api/v1/services?fieldSelector=metadata.name!=kubernetes"):
            meta, address = service["metadata"], service["spec"]["clusterIP"]
            ready = [
                endpoint
                for it in slices
                if any(owner["uid"] == meta["uid"] for owner in it["metadata"].get("ownerReferences", []))
                for endpoint in it["endpoints"] or []
                if endpoint["conditions"]["ready"]
            ]
            if address == "None":
                names = [(it["addresses"][0], meta["name"]) for it in ready]
                names += [(it["addresses"][0], f"{it['hostname']}.{meta['name']}") for it in ready if "hostname" in it]
            else:
                names = [(address, meta["name"])]
                for port in service["spec"]["ports"]:
                    self.route((address, port["port"]), [it["addresses"][0] for it in ready])
            lines += [f"{ip} {name} {name}.{meta['namespace']}.svc.cluster.local" for ip, name in names]
        if (text := "\n".join(lines)) != self.text:
            self.text = text
            with self.hosts.open("r+b", buffering=0) as hosts:
                hosts.write(text.encode().ljust(HOSTS_BYTES, b"\n"))

    def close(self) -> None:
        for listener in self.listeners:
            listener.shutdown(socket.SHUT_RDWR)

    def route(self, address: Address, targets: list[str]) -> None:
        is_new = address not in self.targets
        self.targets[address] = targets
        if is_new:
            self.listeners.append(socket.create_server(address))
            threading.Thread(target=self.serve, args=[self.listeners[-1], address], daemon=True).start()

    def serve(self, listener: socket.socket, address: Address) -> None:
        with listener, contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.relay, args=[listener.accept()[0], address], daemon=True).start()

    def relay(self, client: socket.socket, address: Address) -> None:
        with client, contextlib.suppress(OSError):
            for target in self.targets[address][:1]:
                with socket.create_connection((target, address[1])) as server:
                    answers = threading.Thread(target=copy, args=[server, client], daemon=True)
                    answers.start()
                    copy(client, server)
                    answers.join()


def copy(source: socket.socket, target: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(1 << 16):
            target.sendall(data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)
