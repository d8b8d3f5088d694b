"""A host with all parts of Kubernetes: the control plane, a kubelet with containerd, kube-proxy and CoreDNS."""

import functools
import json
import secrets
import tomllib

import images
from hosts import CACHE, CHECKOUT, Host, local

TOOLS = CACHE / "kubernetes/bin"
FLAGS = (*images.FLAGS, f"--bind-ro={TOOLS.parent}:/opt/kubernetes")
NUMBER = 20
ADDRESS = f"10.0.0.{NUMBER}"
IMAGE = "registry.example.com/plumeria"
FORMER_IMAGE = "registry.example.com/former"
CONFIG = "--kubeconfig /root/.kube/config"

# The pods use the bridge that Debian's Podman package defines in /etc/cni/net.d.
CONTAINERD = """version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "registry.example.com/sandbox:latest"
disable_cgroup = true
disable_apparmor = true
disable_hugetlb_controller = true
restrict_oom_score_adj = true
cni.bin_dir = "/usr/lib/cni"
containerd.runtimes.runc.runtime_type = "io.containerd.runc.v2"
containerd.runtimes.runc.options = {BinaryName = "/usr/bin/crun", NoNewKeyring = true}
"""
KUBELET = {
    "kind": "KubeletConfiguration",
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "featureGates": {"KubeletInUserNamespace": True, "KubeletCrashLoopBackOffMax": True},
    "crashLoopBackOff": {"maxContainerRestartPeriod": "5s"},
    "cgroupsPerQOS": False,
    "enforceNodeAllocatable": [],
    "failSwapOn": False,
    "localStorageCapacityIsolation": False,
    "evictionHard": {"memory.available": "1Mi"},
    "imageGCHighThresholdPercent": 100,
    "clusterDNS": [ADDRESS],
    "clusterDomain": "cluster.local",
    "resolvConf": "",
    "authentication": {"x509": {"clientCAFile": "/root/api.crt"}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
}
COREFILE = """cluster.local {
    kubernetes cluster.local {
        kubeconfig /root/.kube/config
        ttl 30
    }
    cache 30
}
"""
SERVICES = [
    "etcd --data-dir etcd --unsafe-no-fsync",
    f"kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address {ADDRESS} --token-auth-file tokens"
    " --service-cluster-ip-range 10.96.0.0/16 --tls-cert-file api.crt --tls-private-key-file api.key"
    " --service-account-issuer test --service-account-key-file api.crt --service-account-signing-key-file api.key"
    " --kubelet-client-certificate api.crt --kubelet-client-key api.key --enable-priority-and-fairness=false",
    f"kube-controller-manager {CONFIG} --leader-elect=false --secure-port 0 --root-ca-file api.crt",
    # If the scheduler misses the moment when a pod's claim is bound, it waits five minutes by default.
    f"kube-scheduler {CONFIG} --leader-elect=false --secure-port 0 --pod-max-in-unschedulable-pods-duration 5s",
    f"kubelet {CONFIG} --config kubelet.json --node-ip {ADDRESS}",
    f"kube-proxy {CONFIG} --masquerade-all --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0"
    " --conntrack-tcp-timeout-close-wait 0",
    "coredns -conf Corefile",
]


@functools.cache
def shared() -> Host | str:
    """Returns the node shared by all tests, or the reason why this machine cannot run one."""
    if not (TOOLS / "kubelet").exists():
        return "no micromamba"
    host = Host(NUMBER, *FLAGS)
    host.boot()
    if refusal := images.set_up_podman(host):
        return refusal
    start(host)
    return host


def start(host: Host) -> None:
    """Starts Kubernetes on a host that has Podman, with images of this checkout and of the previous version."""
    token = secrets.token_hex()
    server = {"server": "https://127.0.0.1:6443", "certificate-authority": "/root/api.crt"}
    kubeconfig = {
        "clusters": [{"name": "test", "cluster": server}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    key = local("openssl genpkey -algorithm ec -pkeyopt ec_paramgen_curve:P-256")
    certificate = local(f"openssl req -x509 -subj /CN=test -addext subjectAltName=IP:127.0.0.1 -key <(echo '{key}')")
    for path, text in {
        "api.key": key,
        "api.crt": certificate,
        "/etc/containerd/config.toml": CONTAINERD,
        ".kube/config": json.dumps(kubeconfig),
        "tokens": f"{token},test,test,system:masters\n",
        "kubelet.json": json.dumps(KUBELET),
        "Corefile": COREFILE,
        "sandbox/Containerfile": f'FROM {images.DEBIAN}\nENTRYPOINT ["sleep", "infinity"]\n',
        "former/Containerfile": f"FROM {IMAGE}\nCOPY usr/bin /usr/bin\n",
    }.items():
        host.write(path, text)
    host.export("PATH=$PATH:/opt/kubernetes/bin")
    host.run("ip route add default dev host0; systemctl start containerd")
    for command in SERVICES:
        unit = command.split()[0]
        host.run(
            f"systemd-run --unit {unit} --same-dir -p Restart=always -p RestartSec=3 /opt/kubernetes/bin/{command}"
        )

    version = tomllib.loads((CHECKOUT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    host.run(f"""
        (cd /checkout; podman build --layers=false -f contrib/container/Containerfile -t {IMAGE} -t {IMAGE}:{version} .)
        dpkg-deb --extract /packages/former/*.deb former
        podman build -t {FORMER_IMAGE}:former former
        podman build -t registry.example.com/sandbox sandbox
        podman save --multi-image-archive {IMAGE}:{version} {FORMER_IMAGE}:former registry.example.com/sandbox |
            ctr --namespace k8s.io images import -
    """)
    host.eventually(f"kubectl wait --for=condition=Ready node/{host.name}")


def add_volumes(host: Host, prefix: str, count: int) -> None:
    """Adds empty local volumes. The volume NAME is in the directory /srv/NAME."""
    names = [f"{prefix}-{number}" for number in range(count)]
    term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    volumes = [
        {
            "apiVersion": "v1",
            "kind": "PersistentVolume",
            "metadata": {"name": name},
            "spec": {
                "capacity": {"storage": "10Gi"},
                "accessModes": ["ReadWriteOnce"],
                "local": {"path": f"/srv/{name}"},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
            },
        }
        for name in names
    ]
    host.write("volumes.json", json.dumps({"apiVersion": "v1", "kind": "List", "items": volumes}))
    host.run(f"kubectl create -f volumes.json; cd /srv; mkdir {' '.join(names)}")
