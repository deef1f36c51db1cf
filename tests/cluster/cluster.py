"""A real Kubernetes cluster on this machine.

The host `control` runs etcd, the API server, the controllers, the scheduler, CoreDNS and a registry
whose certificate is signed by the cluster's own CA. It also routes between the machines' pods. Each
machine has a disk, a kubelet and containerd: 1.6 on `m1`, and 2 on `m2`.

There is no kube-proxy. The chart's Services are headless, and `control` itself has the address of
the Service `kubernetes`.

It needs root, Debian, cgroup v1 and micromamba.
"""

import json
import secrets
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from ipaddress import ip_network
from pathlib import Path
from typing import Any, Self

from tests.cluster.hosts import Host, controllers, mount_point
from tests.cluster.images import idle_image
from tests.cluster.programs import Programs
from tests.support.processes import until

REGISTRY = "registry.test:5000"
IDLE_IMAGE = f"{REGISTRY}/idle:1"
DISK_BYTES = 4 << 30
WITHIN_S = 300.0
"""Timeout for anything that the cluster does, also on a busy machine."""

KUBELET_SYSCTLS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}
"""The kubelet would set these for the real machine. It is shown files that have these values."""

CONTAINERD = """
version = 2
[plugins."io.containerd.internal.v1.opt"]
path = "/var/lib/containerd/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{sandbox}"
disable_apparmor = true
restrict_oom_score_adj = true # root may lack CAP_SYS_RESOURCE
cni.bin_dir = "{plugins}"
registry.config_path = "/etc/containerd/certs.d"
"""
"""containerd 2 converts this format when it starts."""

COREFILE = """
cluster.local {{
    errors
    kubernetes {{
        kubeconfig {kubeconfig} test
    }}
}}
test {{
    hosts
}}
"""


@dataclass(frozen=True)
class Network:
    """The addresses of a cluster. In `pods`, {} stands for the number of a machine."""

    hosts: str
    services: str
    pods: str

    @property
    def is_v6(self) -> bool:
        return ":" in self.hosts

    def host(self, number: int) -> str:
        """The address of a machine; number 0 is `control`."""
        return str(ip_network(self.hosts)[10 + number])

    def interface(self, number: int) -> str:
        return f"{self.host(number)}/{ip_network(self.hosts).prefixlen}"

    @property
    def api(self) -> str:
        return str(ip_network(self.services)[1])


IPV4 = Network("10.77.0.0/24", "10.96.0.0/24", "10.244.{}.0/24")
IPV6 = Network("fd77::/64", "fd96::/112", "fd44:{}::/64")


def eventually(true: Callable[[], Any], what: str) -> Any:
    """Poll until `true` gives something. It starts programs, so it is not called often."""
    return until(true, what, WITHIN_S, every_s=0.5)


def flags(**values: object) -> list[str]:
    return [f"--{name.replace('_', '-')}={value}" for name, value in values.items()]


class Cluster:
    """Runs the cluster while its context lasts. The logs of its services stay in `folder`."""

    def __init__(self, folder: Path, programs: Programs, network: Network) -> None:
        self.folder = folder
        self.network = network
        self.ca = folder / "ca.crt"
        self._programs = programs
        self._kubeconfig = folder / "kubeconfig"
        env = {"PATH": programs.path, "HOME": str(folder), "KUBECONFIG": str(self._kubeconfig)}
        self.control = Host("control", folder, env)
        newer = env | {"PATH": f"{programs.unstable}/usr/bin:{programs.path}"}
        self.machines = [Host("m1", folder, env), Host("m2", folder, newer)]

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            stack.callback(self._delete_disks)
            for host in (self.control, *self.machines):
                stack.enter_context(host)
            self._connect()
            self._make_credentials()
            self._start_control_plane()
            self._start_registry()
            for number, machine in enumerate(self.machines, 1):
                self._mount_file_systems(machine)
                self._start_kubelet(machine, number)
            for machine in self.machines:
                self.wait_for("wait", "--for=condition=Ready", f"node/{machine.name}")
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    # --- for tests -------------------------------------------------------------------------------

    def kubectl(self, *words: object, given: str | bytes = b"") -> str:
        return self.control.run("kubectl", *words, given=given)

    def get(self, *words: object) -> Any:
        """The JSON of `kubectl get`."""
        return json.loads(self.kubectl("get", *words, "--output=json"))

    def create(self, kind: str, name: str, **fields: Any) -> None:
        """Create an object of the core API."""
        manifest = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}
        self.kubectl("create", "--filename=-", given=json.dumps(manifest))

    def wait_for(self, *words: object) -> None:
        """Repeat a command of kubectl until it succeeds."""
        eventually(lambda: self.control.succeeds("kubectl", *words), f"kubectl {words}")

    def upload(self, layout: Path, reference: str) -> None:
        """Push an image to the registry."""
        self.control.run(
            *("skopeo", "--insecure-policy", "copy", "--dest-tls-verify=false"),
            *("--dest-compress-level=1", f"oci:{layout}", f"docker://{reference}"),
        )

    def upload_idle(self, reference: str, content: bytes = b"") -> None:
        """Push an image that does nothing, with `content` in its file /content."""
        folder = self.folder / "images" / secrets.token_hex(4)
        self.upload(idle_image(folder, self._programs.stable / "bin/busybox", content), reference)

    def database(self) -> str:
        """Start PostgreSQL on `control`, and return its URL."""
        programs = max(Path("/usr/lib/postgresql").glob("*/bin"))
        control, address, data = self.control, self.network.host(0), "/run/database"
        nobody = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups")
        control.run("install", "--directory", "--owner=65534", data)
        control.run(*nobody, programs / "initdb", "--no-sync", "--username=strew", data)
        control.write(f"{data}/pg_hba.conf", "host all all all trust\n")
        control.start(
            "database", *nobody, programs / "postgres", "-D", data, "-k", data, "-h", address
        )
        eventually(lambda: control.succeeds(programs / "pg_isready", "-h", address), "PostgreSQL")
        return f"postgresql://strew@{address}/postgres"

    def describe(self) -> str:
        """Pods, events and the ends of all logs, for the report of a test that failed."""
        commands = [("get", "pods,events", "--all-namespaces", "--output=wide")]
        for pod in self.get("pods", "--all-namespaces")["items"]:
            namespace, name = pod["metadata"]["namespace"], pod["metadata"]["name"]
            commands.append(("logs", "-n", namespace, name, "--all-containers", "--tail=40"))
        done = {words: self.control.attempt("kubectl", *words) for words in commands}
        return "\n".join(
            f"{words}\n{(it.stdout + it.stderr).decode()}" for words, it in done.items()
        )

    # --- start and end ---------------------------------------------------------------------------

    def _connect(self) -> None:
        """Connect the machines to a bridge of `control`."""
        control, network = self.control, self.network
        for number, host in enumerate((control, *self.machines)):
            host.write("/etc/resolv.conf", f"nameserver {network.host(0)}\n")
            host.write("/etc/hosts", f"127.0.0.1 localhost\n{network.host(0)} registry.test\n")
            if network.is_v6:
                host.set_sysctl("ipv6/conf/default/accept_dad", 0)
            host.set_sysctl("ipv6/conf/all/forwarding" if network.is_v6 else "ipv4/ip_forward", 1)
            if host is control:
                host.run("ip", "link", "add", "eth0", "type", "bridge")
                host.run("ip", "address", "add", network.api, "dev", "lo")
            else:
                control.plug_in(host, "eth0")
            host.run("ip", "address", "add", network.interface(number), "dev", "eth0")
            host.run("ip", "link", "set", "eth0", "up")
            if host is not control:
                host.run("ip", "route", "add", "default", "via", network.host(0))
                control.run(
                    "ip", "route", "add", network.pods.format(number), "via", network.host(number)
                )

    def _make_credentials(self) -> None:
        """All services show one certificate, which is also the administrator's."""
        folder, network = self.folder, self.network
        new = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "7"]
        self.control.run(
            *(*new, "-subj", "/CN=Test CA", "-keyout", folder / "ca.key", "-out", self.ca),
            *("-addext", "keyUsage=critical,keyCertSign"),
        )
        self._key, self._certificate = folder / "admin.key", folder / "admin.crt"
        self.control.run(
            *(*new, "-subj", "/CN=admin/O=system:masters", "-CA", self.ca),
            *("-CAkey", folder / "ca.key", "-keyout", self._key, "-out", self._certificate),
            *("-addext", "basicConstraints=CA:FALSE"),
            *("-addext", f"subjectAltName=IP:{network.api},DNS:registry.test"),
        )
        server = f"https://[{network.api}]" if network.is_v6 else f"https://{network.api}"
        cluster = {"server": server, "certificate-authority": str(self.ca)}
        user = {"client-certificate": str(self._certificate), "client-key": str(self._key)}
        kubeconfig = {
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": user}],
        }
        self._kubeconfig.touch(0o600)
        self._kubeconfig.write_text(json.dumps(kubeconfig))

    def _start_control_plane(self) -> None:
        control, key, certificate = self.control, self._key, self._certificate
        control.start("etcd", "etcd", "--data-dir=/run/etcd", "--log-level=warn")
        api = flags(
            etcd_servers="http://127.0.0.1:2379",
            bind_address=self.network.api,
            secure_port=443,
            advertise_address=self.network.host(0),
            service_cluster_ip_range=self.network.services,
            tls_cert_file=certificate,
            tls_private_key_file=key,
            client_ca_file=self.ca,
            authorization_mode="RBAC",
            allow_privileged="true",
            service_account_issuer="https://kubernetes.default.svc",
            service_account_key_file=key,
            service_account_signing_key_file=key,
            kubelet_client_certificate=certificate,
            kubelet_client_key=key,
            kubelet_preferred_address_types="InternalIP",
        )
        control.start("api", "kube-apiserver", *api)
        self.wait_for("get", "--raw=/readyz")
        common = flags(kubeconfig=self._kubeconfig, leader_elect="false", secure_port=0)
        own = flags(
            root_ca_file=self.ca,
            service_account_private_key_file=key,
            flex_volume_plugin_dir="/run/flex",
        )
        control.start("controllers", "kube-controller-manager", *common, *own)
        control.start("scheduler", "kube-scheduler", *common)
        corefile = control.write("/run/Corefile", COREFILE.format(kubeconfig=self._kubeconfig))
        control.start("dns", "coredns", "-conf", corefile)
        lookup = ("getent", "hosts", "kubernetes.default.svc.cluster.local")
        eventually(lambda: control.succeeds(*lookup), "an answer of CoreDNS")

    def _start_registry(self) -> None:
        tls = {"certificate": str(self._certificate), "key": str(self._key)}
        settings = {
            "version": "0.1",
            "log": {"level": "warn"},
            "storage": {"filesystem": {"rootdirectory": "/run/registry"}},
            "http": {"addr": REGISTRY, "tls": tls},
        }
        file = self.control.write("/run/registry.yml", json.dumps(settings))
        self.registry_log = self.control.start("registry", "docker-registry", "serve", file)
        self.wait_for("get", "--raw=/v2/", f"--server=https://{REGISTRY}")
        self.upload_idle(IDLE_IMAGE)

    def _mount_file_systems(self, machine: Host) -> None:
        disk = machine.folder / "disk"
        with disk.open("wb") as file:
            file.truncate(DISK_BYTES)
        machine.run("mkfs.ext4", "-q", "-m0", disk)
        machine.run("mount", "-o", "loop,nobarrier", disk, "/var/lib")
        machine.mount("tmpfs", "/var/log")
        machine.mount("sysfs", "/sys", "ro")
        machine.mount("tmpfs", "/sys/fs/cgroup")
        for controller in controllers():
            options = controller.replace("name=", "none,name=")
            machine.mount("cgroup", mount_point(controller), options)
        for name, value in KUBELET_SYSCTLS.items():
            shown = machine.write(f"/run/sysctl/{name}", f"{value}\n")
            machine.run("mount", "--bind", shown, f"/proc/sys/{name}")
        machine.run("mount", "--make-rshared", "/")

    def _start_kubelet(self, machine: Host, number: int) -> None:
        machine.write("/etc/machine-id", secrets.token_hex(16))
        addresses = {"type": "host-local", "subnet": self.network.pods.format(number)}
        bridge = {"type": "bridge", "isDefaultGateway": True, "ipam": addresses}
        pods = {"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]}
        machine.write("/etc/cni/net.d/10-pods.conflist", json.dumps(pods))
        plugins = self._programs.stable / "usr/lib/cni"
        machine.write(
            "/etc/containerd/config.toml", CONTAINERD.format(sandbox=IDLE_IMAGE, plugins=plugins)
        )
        machine.start("containerd", "env", f"SSL_CERT_FILE={self.ca}", "containerd")
        eventually(lambda: machine.succeeds("ctr", "version"), f"containerd on {machine.name}")
        settings = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "authentication": {"x509": {"clientCAFile": str(self.ca)}},
            "clusterDNS": [self.network.host(0)],
            "clusterDomain": "cluster.local",
            "volumePluginDir": "/run/flex",
            "failSwapOn": False,
            "makeIPTablesUtilChains": False,
            "oomScoreAdj": 0,
            # The kubelet's default thresholds, which the chart must keep clear of.
            "evictionHard": {"nodefs.available": "10%", "imagefs.available": "15%"},
        }
        given = flags(
            config=machine.write("/run/kubelet.json", json.dumps(settings)),
            kubeconfig=self._kubeconfig,
            node_ip=self.network.host(number),
            node_labels="topology.kubernetes.io/region=eu,topology.kubernetes.io/zone=fra",
        )
        machine.start("kubelet", "kubelet", *given)

    def _delete_disks(self) -> None:
        for machine in self.machines:
            (machine.folder / "disk").unlink(missing_ok=True)
