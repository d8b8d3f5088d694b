"""Stands in for the scheduler, the kubelet and the provisioner of volumes.

A container is a process with its own mounts, a read-only root, and the host's /usr instead of an image. Each pod has
a new address on the loopback device. While the file `down/POD` exists, that pod's container is killed and stays down.
"""

import base64
import contextlib
import datetime
import http.client
import os
import re
import shlex
import signal
import subprocess
import time
from pathlib import Path

from api import Api, ApiError, Object

RESTART_SECONDS = 3
VOLUME_SECONDS = 10
Process = subprocess.Popen[bytes]


class Kubelet:
    def __init__(self, api: Api, folder: Path) -> None:
        self.api, self.folder, self.count = api, folder, 0
        self.pods: dict[str, Pod] = {}
        (folder / "down").mkdir()

    def sync(self) -> None:
        found = {it["metadata"]["uid"]: it for it in self.api.items("/api/v1/pods")}
        for uid in self.pods.keys() - found.keys():
            self.pods.pop(uid).kill()
        for uid, it in found.items():
            if uid not in self.pods:
                self.count += 1
                self.pods[uid] = Pod(self.api, self.folder, it, f"10.1.{self.count // 250}.{self.count % 250 + 1}")
            try:
                self.pods[uid].sync(it)
            except ApiError as error:
                (self.pods[uid].folder / "waiting.log").write_text(f"{error}\n")


class Pod:
    def __init__(self, api: Api, cluster: Path, pod: Object, address: str) -> None:
        self.api, self.cluster, self.address, self.meta, self.spec = api, cluster, address, pod["metadata"], pod["spec"]
        self.namespace = f"/api/v1/namespaces/{self.meta['namespace']}"
        self.url = f"{self.namespace}/pods/{self.meta['name']}"
        self.folder = cluster / "pods" / self.meta["name"]
        self.folder.mkdir(parents=True, exist_ok=True)
        # The first of these runs. An init container leaves the list when it has succeeded.
        self.containers: list[Object] = self.spec.get("initContainers", []) + self.spec["containers"]
        self.process: Process | None = None
        self.hook: Process | None = None
        self.volumes: dict[str, Path] = {}
        self.phase, self.reported, self.has_sigterm = "Pending", ("", False), False
        self.deadline: float | None = None
        self.start_at = self.mount_at = self.ready_until = 0.0

    def sync(self, pod: Object) -> None:
        if not pod["spec"].get("nodeName"):
            binding = {"metadata": {"name": self.meta["name"]}, "target": {"name": "node"}}
            self.api.ask("POST", f"{self.url}/binding", binding)
        is_down = (self.cluster / "down" / self.meta["name"]).exists()
        if is_down:
            self.kill()
        self.reap()
        if deadline := pod["metadata"].get("deletionTimestamp"):
            # Like a real kubelet, it ignores a shorter grace period once the stop has begun (Kubernetes issue 127339).
            self.deadline = self.deadline or datetime.datetime.fromisoformat(deadline).timestamp()
            self.stop(self.deadline)
        elif self.phase in ("Pending", "Running") and not is_down:
            if time.monotonic() >= self.mount_at:
                self.volumes = {it["name"]: self.volume(it) for it in self.spec.get("volumes", [])}
                self.mount_at = time.monotonic() + VOLUME_SECONDS
            if not self.process and time.monotonic() >= self.start_at:
                self.start()
        self.report()

    def reap(self) -> None:
        if not self.process or (code := self.process.poll()) is None:
            return
        self.kill()
        self.process, self.ready_until = None, 0
        if code == 0 and len(self.containers) > 1:
            del self.containers[0]
        elif self.spec["restartPolicy"] == "Never":
            self.phase = "Failed" if code else "Succeeded"
        else:
            self.start_at = time.monotonic() + RESTART_SECONDS

    def stop(self, deadline: float) -> None:
        """Runs the preStop hook and then sends SIGTERM. Kills the container at the end of the grace period."""
        hook = self.containers[0].get("lifecycle", {}).get("preStop")
        if not self.process:
            self.api.ask("DELETE", self.url, {"gracePeriodSeconds": 0, "preconditions": {"uid": self.meta["uid"]}})
        elif time.time() > deadline:
            self.kill()
        elif hook and not self.hook:
            self.hook = self.execute(hook["exec"]["command"])
        elif not self.has_sigterm and (not self.hook or self.hook.poll() is not None):
            self.has_sigterm = True
            self.process.terminate()

    def kill(self) -> None:
        for process in (self.process, self.hook):
            if process and process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()

    def volume(self, volume: Object) -> Path:
        if claim := volume.get("persistentVolumeClaim"):
            meta = self.api.ask("GET", f"{self.namespace}/persistentvolumeclaims/{claim['claimName']}")["metadata"]
            folder, files = self.cluster / "volumes" / f"{meta['name']}-{meta['uid']}", {}
        else:
            folder, files = self.folder / volume["name"], self.files(volume)
        folder.mkdir(parents=True, exist_ok=True)
        for name, data in files.items():
            if not (folder / name).exists() or (folder / name).read_bytes() != data:
                (folder / "new").write_bytes(data)
                (folder / "new").rename(folder / name)
        return folder

    def files(self, volume: Object) -> dict[str, bytes]:
        if "projected" in volume:
            return {name: data for it in volume["projected"]["sources"] for name, data in self.files(it).items()}
        if source := volume.get("configMap"):
            texts = self.api.ask("GET", f"{self.namespace}/configmaps/{source['name']}")["data"]
            return {name: text.encode() for name, text in texts.items()}
        if source := volume.get("secret"):
            data = self.api.ask("GET", f"{self.namespace}/secrets/{source.get('secretName') or source['name']}")["data"]
            items = source.get("items") or [{"key": key, "path": key} for key in data]
            return {it["path"]: base64.b64decode(data[it["key"]]) for it in items if it["key"] in data}
        return {}

    def start(self) -> None:
        """Writes the script `exec`, which runs a command in the container, and runs the container's command."""
        container, env = self.containers[0], {"PATH": "/programs:/usr/bin:/bin"}

        def expand(text: str) -> str:
            text = re.sub(r"^(--[\w-]+=)?(\[::\]|0\.0\.0\.0):", rf"\g<1>{self.address}:", text)
            return re.sub(r"\$\$|\$\((\w+)\)", lambda it: env.get(it[1], it[0]) if it[1] else "$", text)

        fields = {f"metadata.labels['{key}']": value for key, value in self.meta.get("labels", {}).items()}
        for it in container.get("env", []):
            source = it.get("valueFrom")
            env[it["name"]] = fields[source["fieldRef"]["fieldPath"]] if source else expand(it.get("value", ""))
        mounts = [(Path(it), it, True) for it in ("/usr", "/bin", "/lib", "/lib64", "/etc/hosts") if Path(it).exists()]
        mounts += [(Path(it), it, False) for it in ("/dev/null", "/dev/urandom", "/proc")]
        (memory := self.folder / f"shm-{self.meta['uid']}").mkdir(exist_ok=True)
        mounts += [(Path(os.environ["PROGRAMS"]), "/programs", True), (memory, "/dev/shm", False)]
        mounts += [
            (self.volumes[it["name"]], it["mountPath"], "readOnly" in it) for it in container.get("volumeMounts", [])
        ]
        root = self.folder / f"root-{container['name']}"
        steps = [["mount", "-o", "bind,ro", str(root), str(root)]]
        for path, place, is_read_only in mounts:
            target = root / place.lstrip("/")
            (target if path.is_dir() else target.parent).mkdir(parents=True, exist_ok=True)
            target.touch()
            steps.append(["mount", "-o", "rbind,ro" if is_read_only else "rbind", str(path), str(target)])
        steps.append(["exec", "chroot", str(root), "env", "-i", *(f"{name}={value}" for name, value in env.items())])
        (self.folder / "exec").write_text("\n".join(map(shlex.join, steps)) + ' "$@"\n')
        self.process = self.execute([expand(it) for it in container["command"] + container.get("args", [])])
        self.phase = "Running" if len(self.containers) == 1 else "Pending"

    def execute(self, command: list[str]) -> Process:
        # The container's process does not have the id 1 here.
        command = [it.replace("/usr/bin/lock", "/programs/lock").replace("/proc/1/", "/proc/self/") for it in command]
        with (self.folder / f"{self.containers[0]['name']}.log").open("a") as log:
            enter = ["unshare", "--mount", "sh", "-e", str(self.folder / "exec")]
            return subprocess.Popen(enter + command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0)

    def is_ready(self) -> bool:
        if not self.process or self.phase != "Running":
            return False
        if not (probe := self.containers[0].get("readinessProbe")):
            return True
        (port,) = (it["containerPort"] for it in self.containers[0]["ports"] if it["name"] == probe["httpGet"]["port"])
        connection = http.client.HTTPConnection(self.address, port, timeout=probe["timeoutSeconds"])
        with contextlib.closing(connection), contextlib.suppress(OSError):
            connection.request("GET", probe["httpGet"]["path"])
            with connection.getresponse() as answer:
                if answer.status == 200:
                    self.ready_until = time.monotonic() + probe["periodSeconds"] * probe["failureThreshold"]
        return time.monotonic() < self.ready_until

    def report(self) -> None:
        if (state := (self.phase, self.is_ready())) != self.reported:
            now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            name = self.containers[-1]["name"]
            status = {
                "phase": self.phase,
                "podIP": self.address,
                "podIPs": [{"ip": self.address}],
                "conditions": [{"type": "Ready", "status": str(state[1]), "lastTransitionTime": now}],
                "containerStatuses": [{"name": name, "ready": True, "state": {"running": {}}}] if state[1] else [],
            }
            self.api.ask("PATCH", f"{self.url}/status", {"metadata": {"uid": self.meta["uid"]}, "status": status})
            self.reported = state
