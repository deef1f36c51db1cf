"""Stands in for a kubelet: it has a mount namespace with the folders of pods, and calls the driver.

The driver has a namespace of its own, and shares only the kubelet's folder, as in its container.
Requests are encoded here by the field numbers of csi.proto, without strew's own classes.
"""

import contextlib
import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import grpc

from strew.store.system.mounts import mounts
from tests.support.machines import Fleet, Machine

NAMESPACE = (
    'mount --bind "$0" "$0"; mount --make-shared "$0"; mkdir "$0/pods" "$0/plugins_registry"; '
    "echo; exec cat"
)


def field(number: int, value: str | bytes | bool) -> bytes:
    """One field of a message in Protocol Buffers."""
    if isinstance(value, bool):
        return bytes((number << 3, value))
    data = value.encode() if isinstance(value, str) else value
    size = (len(data),) if len(data) < 128 else (len(data) & 127 | 128, len(data) >> 7)
    return bytes((number << 3 | 2, *size)) + data


def publish_request(
    volume: str, target: str, attributes: dict[str, str], *, is_read_only: bool = True
) -> bytes:
    capability = field(2, b"") + field(3, field(1, True))
    pairs = (field(8, field(1, key) + field(2, value)) for key, value in attributes.items())
    fields = (field(1, volume), field(4, target), field(5, capability), field(6, is_read_only))
    return b"".join((*fields, *pairs))


class Kubelet:
    """Each pod has one volume, which has the name of the pod."""

    def __init__(self, fleet: Fleet, node: Machine, folder: Path, pid: int) -> None:
        self._fleet, self._node, self._pid = fleet, node, pid
        self.folder = folder
        self.known_as = folder
        """The path of the folder in the kubelet's calls."""
        self.start_driver()

    def start_driver(self) -> None:
        entering = ("nsenter", f"--target={self._pid}", "--mount")
        self.driver = self._fleet.start(
            *("csi", f"--data={self._node.data}", f"--kubelet={self.folder}"),
            *("--allow=shop=model:*", "--allow=*=public:*"),
            wrapped=(*entering, "unshare", "--mount", "--propagation=unchanged"),
        )
        self._socket = self.driver.event("listening")["socket"]

    def call(self, method: str, request: bytes = b"", within_s: float = 60.0) -> bytes:
        """Raises grpc.RpcError. Like the kubelet, it makes a connection for each call."""
        alone = [("grpc.use_local_subchannel_pool", 1)]
        with grpc.insecure_channel(f"unix:{self._socket}", alone) as channel:
            return bytes(channel.unary_unary(method)(request, timeout=within_s))

    def register(self) -> None:
        self.call("/pluginregistration.Registration/NotifyRegistrationStatus", field(1, True))

    def readiness(self) -> str:
        """What the driver has written for its probe."""
        file = self.folder.with_name("strew.readiness")
        return file.read_text().strip() if file.exists() else ""

    def target(self, pod: str) -> str:
        return f"{self.known_as}/pods/{pod}/volumes/mount"

    def attributes(self, pod: str, reference: str, namespace: str = "shop") -> dict[str, str]:
        own = {"pod.uid": pod, "pod.namespace": namespace, "ephemeral": "true"}
        return {"reference": reference} | {f"csi.storage.k8s.io/{k}": v for k, v in own.items()}

    def publish(
        self, pod: str, reference: str, namespace: str = "shop", within_s: float = 60.0
    ) -> None:
        os.makedirs(os.path.dirname(self.target(pod)), exist_ok=True)
        request = publish_request(pod, self.target(pod), self.attributes(pod, reference, namespace))
        self.call("/csi.v1.Node/NodePublishVolume", request, within_s)

    def unpublish(self, pod: str, within_s: float = 60.0) -> None:
        request = field(1, pod) + field(2, self.target(pod))
        self.call("/csi.v1.Node/NodeUnpublishVolume", request, within_s)

    def mounted(self) -> list[str]:
        """The pod of each mount."""
        below = f"{self.folder}/pods/"
        points = (mount.point for mount in mounts(str(self._pid)))
        return sorted(it.removeprefix(below).split("/")[0] for it in points if it.startswith(below))

    def files(self, pod: str) -> Path:
        """The path at which the test reaches a pod's volume."""
        return Path(f"/proc/{self._pid}/root{self.target(pod)}")

    def run(self, pod: str, script: str, user: int = 0) -> subprocess.CompletedProcess[str]:
        """Run commands in a pod's volume."""
        words = ("setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups", "sh", "-ec")
        return subprocess.run([*words, script], cwd=self.files(pod), capture_output=True, text=True)

    def reboot(self) -> None:
        """End the driver, the node and all mounts, and start the first two again."""
        self.driver.kill()
        self._node.running.stop()
        for pod in self.mounted():
            words = ("nsenter", f"--target={self._pid}", "--mount", "umount", self.target(pod))
            subprocess.run(words, check=True)
        self._node.start()
        self.start_driver()


@contextlib.contextmanager
def kubelet_of(fleet: Fleet, node: Machine) -> Iterator[Kubelet]:
    """Its folder has a short path, since it holds a socket."""
    with tempfile.TemporaryDirectory() as folder:
        fleet.env["TMPDIR"] = folder  # for what a killed driver leaves
        os.mkdir(own := f"{folder}/kubelet")
        words = ("unshare", "--mount", "sh", "-ec", NAMESPACE, own)
        with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
            assert holder.stdout is not None and holder.stdout.readline()
            kubelet = Kubelet(fleet, node, Path(own), holder.pid)
            try:
                yield kubelet
            finally:
                kubelet.driver.kill()
