"""A real API server and controller manager, with stand-ins for a node. It needs the private network of `run`."""

import contextlib
import json
import os
import secrets
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from collections.abc import Callable
from pathlib import Path

from api import PORT, Api
from kubelet import Kubelet
from network import Network

DEADLINE_SECONDS = 300
SYNC_SECONDS = 0.5
TOOLS = ["etcd", "kube-apiserver", "kube-controller-manager", "kubectl", "helm", "openssl"]
CONTROLLERS = (
    "statefulset,deployment,replicaset,job,cronjob,endpointslice,disruption,garbagecollector,namespace,pvc-protection"
)


def missing() -> list[str]:
    """Returns what this machine lacks for a cluster."""
    programs = [f"{os.environ['PROGRAMS']}/{it}" for it in ("lock-server", "lockctl")]
    lacks = [it for it in TOOLS + programs if not shutil.which(it)]
    return lacks if "HOSTS_FILE" in os.environ else [*lacks, "the right to create namespaces"]


class Cluster:
    def __init__(self, cleanup: contextlib.ExitStack) -> None:
        self.cleanup = cleanup
        self.folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(dir=f"{os.environ['BUILD']}/chart-tests")))
        self.env = {
            "PATH": f"{Path(__file__).resolve().parent}/bin:{os.environ['PROGRAMS']}:{os.environ['PATH']}",
            "HOME": str(self.folder),
            "CLUSTER": str(self.folder),
            "KUBECONFIG": str(self.folder / "kubeconfig"),
            "KUBECTL": str(shutil.which("kubectl")),
        }
        # Kubernetes refuses endpoints in 127.0.0.0/8.
        self.run("ip address replace 10.0.0.1/8 dev lo")
        self.api = self.create_credentials()
        self.start(
            "etcd --data-dir etcd --listen-client-urls http://127.0.0.1:2379"
            " --advertise-client-urls http://127.0.0.1:2379 --listen-peer-urls http://127.0.0.1:2380"
        )
        self.start(
            f"kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1 --secure-port {PORT}"
            " --advertise-address 10.0.0.1 --service-cluster-ip-range 10.96.0.0/16 --token-auth-file tokens"
            " --tls-cert-file api.crt --tls-private-key-file api.key --service-account-issuer test"
            " --service-account-key-file api.crt --service-account-signing-key-file api.key"
            " --disable-admission-plugins ServiceAccount --enable-priority-and-fairness=false"
        )
        self.wait_until("the API server is ready", self.is_ready)
        self.api.ask("POST", "/api/v1/nodes", {"metadata": {"name": "node"}})
        self.start(
            "kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0"
            f" --flex-volume-plugin-dir plugins --controllers {CONTROLLERS}"
        )
        ended = threading.Event()
        node = threading.Thread(target=self.run_node, args=[Kubelet(self.api, self.folder), ended])
        node.start()
        cleanup.callback(node.join)
        cleanup.callback(ended.set)

    def create_credentials(self) -> Api:
        self.run(
            "openssl req -x509 -noenc -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=test"
            " -addext subjectAltName=IP:127.0.0.1 -out api.crt -keyout api.key"
        )
        token = secrets.token_hex()
        (self.folder / "tokens").write_text(f"{token},test,test,system:masters\n")
        server = {"server": f"https://127.0.0.1:{PORT}", "certificate-authority": "api.crt"}
        config = {
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        (self.folder / "kubeconfig").write_text(json.dumps(config))
        return Api(self.folder / "api.crt", token)

    def is_ready(self) -> bool:
        with contextlib.suppress(OSError), self.api.open("GET", "/readyz"):
            return True
        return False

    def run_node(self, kubelet: Kubelet, ended: threading.Event) -> None:
        network = Network(self.api, Path(os.environ["HOSTS_FILE"]))
        while not ended.wait(SYNC_SECONDS):
            try:
                kubelet.sync()
                network.sync()
            except (OSError, KeyError):
                traceback.print_exc()
        network.close()
        for pod in kubelet.pods.values():
            pod.kill()

    def start(self, command: str) -> subprocess.Popen[bytes]:
        """Starts a process that ends with the cluster. Its output goes to PROGRAM.log."""
        words = shlex.split(command)
        with (self.folder / f"{words[0]}.log").open("w") as log:
            process = subprocess.Popen(words, cwd=self.folder, env=self.env, stdout=log, stderr=log)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        return process

    def run(self, script: str, succeeds: bool = True) -> str:
        """Runs shell commands. Returns their output, or their errors if they are expected to fail."""
        try:
            result = subprocess.run(
                ["bash", "-ec", script],
                cwd=self.folder,
                env=self.env,
                capture_output=True,
                text=True,
                timeout=DEADLINE_SECONDS,
            )
        except subprocess.TimeoutExpired as error:
            raise AssertionError(self.logs()) from error
        assert (result.returncode == 0) == succeeds, f"{script}: {result.stdout}{result.stderr}{self.logs()}"
        return result.stdout if succeeds else result.stderr

    def wait_until(self, what: str, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + DEADLINE_SECONDS
        while not condition():
            assert time.monotonic() < deadline, f"not in time: {what}{self.logs()}"
            time.sleep(SYNC_SECONDS)

    def logs(self) -> str:
        files = [*self.folder.glob("*.log"), *self.folder.glob("pods/*/*.log")]
        return "".join(f"\n== {it.relative_to(self.folder)}\n{it.read_text()[-800:]}" for it in files)


def main() -> None:
    if lacks := missing():
        sys.exit(f"the cluster needs {', '.join(lacks)}")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with contextlib.suppress(KeyboardInterrupt), contextlib.ExitStack() as cleanup:
        cluster, pid = Cluster(cleanup), os.environ["NAMESPACES_PID"]
        enter, env = cluster.folder / "enter", shlex.join(f"{name}={value}" for name, value in cluster.env.items())
        enter.write_text(
            f"#!/bin/sh\nexec nsenter --target {pid} --user --mount --net --pid=/proc/{pid}/ns/pid_for_children"
            f' --preserve-credentials env -i --chdir "$PWD" {env} "$@"\n'
        )
        enter.chmod(0o700)
        print(
            "Kubernetes runs in a private network. Run helm, kubectl, lockctl or bash there:\n"
            f"  {enter} COMMAND\n"
            f"To crash a pod and keep it down, create the file {cluster.folder}/down/POD.\n"
            f"The volumes are in {cluster.folder}/volumes. To end the cluster, press Ctrl-C or run:\n"
            f"  {enter} kill {os.getpid()}",
            flush=True,
        )
        threading.Event().wait()


if __name__ == "__main__":
    main()
