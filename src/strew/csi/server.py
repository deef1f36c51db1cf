"""The gRPC services that the kubelet calls: registration, identity and node.

All are at one socket in the folder that the kubelet watches for plugins, so the driver needs no
registrar beside it.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import grpc

from strew import __version__
from strew.csi.driver import CsiDriver
from strew.csi.messages import MESSAGES
from strew.errors import ConfigurationError, StrewError, UsageError
from strew.logs import Logger

STOP_WITHIN_S = 1.0
"""When the driver stops, calls that still wait for a download are cancelled after this time. The
kubelet repeats them."""

_STATUS = {
    "usage": grpc.StatusCode.INVALID_ARGUMENT,
    "not-found": grpc.StatusCode.NOT_FOUND,
    "denied": grpc.StatusCode.PERMISSION_DENIED,
    "integrity": grpc.StatusCode.FAILED_PRECONDITION,
    "unavailable": grpc.StatusCode.UNAVAILABLE,
    "disk": grpc.StatusCode.RESOURCE_EXHAUSTED,
}

_EMPTY = MESSAGES["Empty"]()

_log = Logger(__name__)


class Services:
    """The methods of a driver that pods know as `name`, on the machine that Kubernetes knows as
    `machine`. `registered` is set when the kubelet has registered it, and `refused` if it does
    not."""

    def __init__(self, driver: CsiDriver, name: str, machine: str) -> None:
        self._driver = driver
        self._name = name
        self._machine = machine
        self.registered = asyncio.Event()
        self.refused: asyncio.Future[StrewError] = asyncio.get_running_loop().create_future()

    def handlers(self) -> list[Any]:
        """The gRPC handlers of the three services. All other methods are answered with
        UNIMPLEMENTED."""
        plugin = MESSAGES["PluginInfo"](
            type="CSIPlugin", name=self._name, supported_versions=["1.0.0"]
        )
        identity = MESSAGES["GetPluginInfoResponse"](name=self._name, vendor_version=__version__)
        services = {
            "pluginregistration.Registration": {
                "GetInfo": _constant(plugin),
                "NotifyRegistrationStatus": _method("RegistrationStatus", self._registered),
            },
            "csi.v1.Identity": {
                "GetPluginInfo": _constant(identity),
                "GetPluginCapabilities": _constant(_EMPTY),
                "Probe": _constant(_EMPTY),
            },
            "csi.v1.Node": {
                "NodeGetInfo": _constant(MESSAGES["NodeGetInfoResponse"](node_id=self._machine)),
                "NodeGetCapabilities": _constant(_EMPTY),
                "NodePublishVolume": _method("NodePublishVolumeRequest", self._publish),
                "NodeUnpublishVolume": _method("NodeUnpublishVolumeRequest", self._unpublish),
            },
        }
        return [grpc.method_handlers_generic_handler(*service) for service in services.items()]

    async def _registered(self, status: Any) -> None:
        if status.plugin_registered:
            _log.info("registered with the kubelet", name=self._name)
            self.registered.set()
        elif not self.refused.done():
            refusal = ConfigurationError(f"the kubelet refuses the driver: {status.error}")
            self.refused.set_result(refusal)

    async def _publish(self, request: Any) -> None:
        if not request.volume_capability.HasField("mount"):
            raise UsageError("a volume of strew is a file system, not a block device")
        attributes = {pair.key: pair.value for pair in request.volume_context}
        await self._driver.publish(
            request.volume_id, request.target_path, attributes, is_read_only=request.readonly
        )

    async def _unpublish(self, request: Any) -> None:
        await self._driver.unpublish(request.volume_id, request.target_path)


def _constant(response: Any) -> Any:
    async def answer(_request: bytes, _context: Any) -> bytes:
        return bytes(response.SerializeToString())

    return grpc.unary_unary_rpc_method_handler(answer)


def _method(request_type: str, work: Callable[[Any], Awaitable[None]]) -> Any:
    """A method with an empty response. Kubernetes shows its errors as events of the pod."""

    async def answer(request: Any, context: Any) -> bytes:
        try:
            await work(request)
        except StrewError as error:
            text = str(error).replace("%", " percent")  # the kubelet takes it for a format
            await context.abort(_STATUS.get(error.code, grpc.StatusCode.INTERNAL), text)
        return b""

    return grpc.unary_unary_rpc_method_handler(answer, MESSAGES[request_type].FromString)


@asynccontextmanager
async def serving(services: Services, socket: Path) -> AsyncIterator[None]:
    """Answer at a Unix socket while the context lasts. gRPC replaces one that a killed driver has
    left, and deletes its own at the end. Raises ConfigurationError if it cannot be made."""
    server = grpc.aio.server(handlers=services.handlers())
    try:
        server.add_insecure_port(f"unix:{socket}")
    except RuntimeError:
        raise ConfigurationError(f"cannot listen at {socket}", hint="check --kubelet") from None
    await server.start()
    try:
        yield
    finally:
        await server.stop(STOP_WITHIN_S)
