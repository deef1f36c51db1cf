"""The driver's gRPC server, without the right to mount."""

import os
import tempfile
from pathlib import Path

import pytest

grpc = pytest.importorskip("grpc")

from strew import __version__  # noqa: E402
from strew.csi.driver import CsiDriver  # noqa: E402
from strew.csi.server import Services, serving  # noqa: E402
from tests.csi.kubelet import field, publish_request  # noqa: E402

REGISTRATION = "/pluginregistration.Registration/"
PUBLISH = "/csi.v1.Node/NodePublishVolume"

POD = {
    "csi.storage.k8s.io/ephemeral": "true",
    "csi.storage.k8s.io/pod.uid": "1",
    "csi.storage.k8s.io/pod.namespace": "shop",
}
GOOD = POD | {"reference": "model:1"}
TARGET = "/kubelet/pods/1/mount"

ANSWERS = {
    f"{REGISTRATION}GetInfo": field(1, "CSIPlugin") + field(2, "strew") + field(4, "1.0.0"),
    "/csi.v1.Identity/GetPluginInfo": field(1, "strew") + field(2, __version__),
    "/csi.v1.Identity/GetPluginCapabilities": b"",
    "/csi.v1.Identity/Probe": b"",
    "/csi.v1.Node/NodeGetCapabilities": b"",
    "/csi.v1.Node/NodeGetInfo": field(1, "m1"),
}

INVALID = {
    "not a block device": field(1, "v") + field(4, TARGET) + field(5, field(1, b"")),
    "readOnly: true": publish_request("v", TARGET, GOOD, is_read_only=False),
    "'5 percent'": publish_request("v", TARGET, GOOD | {"5%": ""}),
    "names no version": publish_request("v", TARGET, POD),
    "unknown attribute 'tag'": publish_request("v", TARGET, GOOD | {"tag": "1"}),
    "not an inline volume": publish_request("v", TARGET, {"reference": "model:1"}),
    "needs an id": publish_request("", TARGET, GOOD),
    "not '/etc'": publish_request("v", "/etc", GOOD),
    "a path below": publish_request("v", "/kubelet/pods/../x", GOOD),
}


async def test_calls_are_answered_or_refused_with_their_reason(tmp_path: Path) -> None:
    driver = CsiDriver(tmp_path, Path("/kubelet"), {"shop": ("model:*",)})
    services = Services(driver, "strew", "m1")
    with tempfile.TemporaryDirectory() as short:
        socket = Path(short, "strew.sock")
        async with (
            serving(services, socket),
            grpc.aio.insecure_channel(f"unix:{socket}") as channel,
        ):

            async def refusal(method: str, request: bytes) -> str:
                with pytest.raises(grpc.RpcError) as raised:
                    await channel.unary_unary(method)(request)
                return f"{raised.value.code().name} {raised.value.details()}"

            for method, answer in ANSWERS.items():
                assert await channel.unary_unary(method)(b"") == answer
            for reason, request in INVALID.items():
                said = await refusal(PUBLISH, request)
                assert said.startswith("INVALID_ARGUMENT") and reason in said
            other = publish_request("v", TARGET, GOOD | {"csi.storage.k8s.io/pod.namespace": "lab"})
            assert "PERMISSION_DENIED the namespace 'lab'" in await refusal(PUBLISH, other)
            assert "UNIMPLEMENTED" in await refusal("/csi.v1.Node/NodeStageVolume", b"")

            await channel.unary_unary(f"{REGISTRATION}NotifyRegistrationStatus")(field(2, "why"))
            assert "why" in str(services.refused.result())
        assert not os.listdir(short), "so the kubelet learns that the driver is gone"
