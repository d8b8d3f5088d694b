"""Runs rendered pods as processes, with the commands, variables and files that Kubernetes would give them.

Each pod has a loopback address and a directory for its volumes.
The fixture `private_network` provides the network and /etc/hosts.
"""

import os
import re
import shlex
import subprocess
import time
import urllib.error
import urllib.request
from pathlib import Path

from builds import PROGRAMS
from chart import container, pod_spec

DEADLINE_SECONDS = 120
PATH = os.environ["PATH"]


def get(url, headers=None, context=None):
    """Returns the response's status and body, or 0 and the error."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
    try:
        with opener.open(urllib.request.Request(url, headers=headers or {}), timeout=30) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()
    except OSError as error:
        return 0, str(error)


class Namespace:
    """The secrets, host names and pods of the Kubernetes namespace "team"."""

    def __init__(self, directory, hosts_file):
        self.directory = Path(directory)
        self.secrets, self.addresses, self.processes, self.probes, self.variables = {}, {}, {}, {}, {}
        self.hosts = hosts_file
        self.hosts.write_text("127.0.0.1 localhost\n")

    def close(self):
        for process in self.processes.values():
            process.kill()
            process.wait()

    def run(self, command, env=None, check=True):
        result = subprocess.run(
            shlex.split(command),
            cwd=self.directory,
            env={"PATH": PATH, **(env or {})},
            capture_output=True,
            text=True,
            timeout=2 * DEADLINE_SECONDS,
        )
        assert not check or result.returncode == 0, f"{command}: {result.stdout}{result.stderr}"
        return result

    def follow(self, notes):
        """Runs the commands in the chart's notes, and returns the client variables."""
        for line in map(str.strip, notes.splitlines()):
            if line.startswith("lock-server "):
                self.run(line)
            elif found := re.fullmatch(r"kubectl --namespace team create secret generic (\S+) (.*)", line):
                files = [it.removeprefix("--from-file=").rpartition("=") for it in found[2].split()]
                self.secrets[found[1]] = {key or Path(path).name: self.read(path) for key, _, path in files}
        return dict(re.findall(r"^  (LOCK_\w+)=(.*)", notes, re.MULTILINE))

    def read(self, path):
        return (self.directory / path).read_text()

    def issue(self, spec):
        """Creates the secret of a cert-manager Certificate, signed by the CA in the directory tls."""
        assert (spec["privateKey"]["algorithm"], spec["privateKey"]["encoding"]) == ("ECDSA", "PKCS8")
        if not (self.directory / "tls").exists():
            self.run("lock-server certs tls --client unused")
        usages = {"server auth": "serverAuth", "client auth": "clientAuth"}
        extended = ",".join(usages[it] for it in spec["usages"] if it != "digital signature")
        name = spec["secretName"]
        self.run(
            f"openssl req -x509 -config /dev/null -CA tls/ca.crt -CAkey tls/ca.key -noenc -newkey ec"
            f" -pkeyopt ec_paramgen_curve:P-{spec['privateKey']['size']} -subj /CN={spec['commonName']}"
            f" -days {int(spec['duration'].removesuffix('h')) // 24} -out tls/{name}.crt -keyout tls/{name}.key"
            f" -addext keyUsage=digitalSignature -addext extendedKeyUsage={extended}"
            f" -addext subjectAltName={','.join('DNS:' + it for it in spec['dnsNames'])}"
        )
        files = {"ca.crt": "ca.crt", "tls.crt": f"{name}.crt", "tls.key": f"{name}.key"}
        self.secrets[name] = {key: self.read(f"tls/{file}") for key, file in files.items()}

    def address(self, pod, service=None):
        if pod not in self.addresses:
            self.addresses[pod] = f"127.0.1.{len(self.addresses) + 1}"
            names = f"{pod}.{service} {pod}.{service}.team.svc.cluster.local" if service else pod
            if service:
                fixed = "-member-".join(pod.rsplit("-", 1))
                names += f" {fixed} {fixed}.team.svc.cluster.local"
            with self.hosts.open("a") as hosts:
                print(self.addresses[pod], names, file=hosts)
        return self.addresses[pod]

    def pods(self, objects):
        """Returns each pod's workload and number, keyed by pod name."""
        pods = {}
        for it in objects.values():
            if it["kind"] == "StatefulSet":
                spec = it["spec"]
                assert objects[f"Service/{spec['serviceName']}"]["spec"]["clusterIP"] == "None"
                for number in range(spec["ordinals"]["start"], spec["ordinals"]["start"] + spec["replicas"]):
                    pods[name := f"{it['metadata']['name']}-{number}"] = it, number
                    self.address(name, spec["serviceName"])
            elif it["kind"] == "Deployment":
                pods[it["metadata"]["name"]] = it, None
        return pods

    def files(self, volume, objects):
        if "projected" in volume:
            return {
                path: text for it in volume["projected"]["sources"] for path, text in self.files(it, objects).items()
            }
        if "configMap" in volume:
            return objects[f"ConfigMap/{volume['configMap']['name']}"]["data"]
        source = volume["secret"]
        data = self.secrets[source.get("secretName") or source["name"]]
        return {it["path"]: data[it["key"]] for it in source["items"]} if "items" in source else data

    def mount(self, pod, objects):
        """Creates or updates the volumes of a pod."""
        workload, _ = self.pods(objects)[pod]
        volumes = {it["name"]: self.files(it, objects) for it in pod_spec(workload)["volumes"]}
        volumes |= {it["metadata"]["name"]: {} for it in workload["spec"].get("volumeClaimTemplates", [])}
        for mount in container(workload)["volumeMounts"]:
            directory = self.directory / pod / mount["mountPath"].lstrip("/")
            directory.mkdir(parents=True, exist_ok=True)
            for name, text in volumes[mount["name"]].items():
                (directory / "new").write_text(text)
                (directory / "new").rename(directory / name)

    def start(self, pod, objects):
        self.mount(pod, objects)
        workload, number = self.pods(objects)[pod]
        spec, address, env = container(workload), self.address(pod), {}

        def local(text):
            text = re.sub(r"^(--[\w-]+=)?(\[::\]|0\.0\.0\.0):", rf"\g<1>{address}:", text)
            for mount in spec["volumeMounts"]:
                text = text.replace(mount["mountPath"] + "/", f"{self.directory / pod}{mount['mountPath']}/")
            return re.sub(r"\$\((\w+)\)", lambda name: env[name[1]], text)

        fields = {"metadata.labels['apps.kubernetes.io/pod-index']": str(number)}
        for it in spec["env"]:
            env[it["name"]] = local(it["value"]) if "value" in it else fields[it["valueFrom"]["fieldRef"]["fieldPath"]]
        program, *arguments = spec["command"]
        command = [program.replace("/usr/bin", str(PROGRAMS)), *map(local, arguments)]
        with (self.directory / f"{pod}.log").open("a") as log:
            self.processes[pod] = subprocess.Popen(command, env=env, stdout=log, stderr=log)
        self.variables[pod] = env
        ports = {it["name"]: it["containerPort"] for it in spec["ports"]}
        probes = [probe["httpGet"] for key, probe in spec.items() if key.endswith("Probe")]
        self.probes[pod] = [f"http://{address}:{ports[it['port']]}{it['path']}" for it in probes]

    def stop(self, pod):
        self.processes[pod].terminate()
        self.processes[pod].wait(DEADLINE_SECONDS)
        del self.processes[pod]

    def start_missing(self, objects):
        """Starts the pods that are not running."""
        for it in objects.values():
            if it["kind"] == "Certificate" and it["spec"]["secretName"] not in self.secrets:
                self.issue(it["spec"])
        for pod in self.pods(objects):
            if pod not in self.processes:
                self.start(pod, objects)

    def create(self, objects, *notes):
        """Like `apply`, but also runs the `kubectl exec` commands of the notes, which create the cluster."""
        self.start_missing(objects)
        for pod, command in re.findall(r"^  kubectl --namespace team exec (\S+) -- (.*)", "".join(notes), re.MULTILINE):
            self.run(command, self.variables[pod])
        self.apply(objects)

    def apply(self, objects):
        """Starts the pods that are not running, and waits until all pass their probes."""
        self.start_missing(objects)
        self.wait_until(lambda: all(get(url)[0] == 200 for pod in self.processes for url in self.probes[pod]))

    def roll(self, objects):
        """Replaces the pods one at a time, like a rolling update."""
        self.apply(objects)
        for pod in reversed(self.pods(objects)):
            self.stop(pod)
            self.apply(objects)

    def wait_until(self, condition):
        deadline = time.monotonic() + DEADLINE_SECONDS
        while not condition():
            if time.monotonic() > deadline or any(it.poll() is not None for it in self.processes.values()):
                raise AssertionError("".join(f"\n== {pod}\n{self.read(pod + '.log')}" for pod in self.processes))
            time.sleep(0.1)
