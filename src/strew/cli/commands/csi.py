"""`strew csi`: runs the driver with which pods mount versions."""

import asyncio
import re
import socket
from pathlib import Path
from typing import Annotated

from strew.cli.call import command_app
from strew.cli.inputs.flags import ConfigFlags, DataFlags, Text, Texts, flag, own_configuration
from strew.cli.signals import EXIT_BY_SIGNAL, stop_signal
from strew.cli.terminal.logs import configure_logs
from strew.cli.terminal.output import Output
from strew.content.name_patterns import parse_pattern
from strew.csi.driver import CsiDriver
from strew.csi.readiness import DriverReadiness, require_machine
from strew.errors import ConfigurationError, UsageError, quoted
from strew.tasks import in_thread, running

app = command_app(
    "csi",
    "Run the driver with which Kubernetes pods mount versions, until SIGTERM or Ctrl-C.\n\n"
    "It needs root, and the node that has the same data folder. The Helm chart starts it on each "
    "machine if volumes.enabled is true.",
)

_LABEL = "[a-z0-9]([a-z0-9.-]{0,61}[a-z0-9])?"
"""What Kubernetes allows as the name of a driver, and of a namespace."""


@app.default
async def csi(
    *,
    allow: Annotated[
        Texts,
        flag(
            "--allow",
            "NAMESPACE=PATTERN, such as shop='llm:*': what the pods of a namespace may mount. The "
            "namespace * stands for all. Can be repeated.",
        ),
    ] = None,
    driver: Annotated[
        Text, flag("--driver", "Its name in a pod's volume. [default: strew]")
    ] = None,
    kubelet: Annotated[
        Text, flag("--kubelet", "The kubelet's folder. [default: /var/lib/kubelet]")
    ] = None,
    store: DataFlags = DataFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> int:
    """Serve the kubelet until a signal comes."""
    found = own_configuration("node", file, store)
    configure_logs(found)
    name, folder = driver or "strew", Path.cwd() / (kubelet or "/var/lib/kubelet")
    if not re.fullmatch(_LABEL, name):
        raise UsageError(f"--driver {quoted(name)}: use up to 63 small letters, digits, . and -")
    mounter = CsiDriver(found.settings.data_folder, folder, _allowed(allow or []))
    try:
        from strew.csi.server import Services, serving
    except ModuleNotFoundError as error:
        if (error.name or "").partition(".")[0] not in ("grpc", "google"):
            raise
        raise ConfigurationError(
            "'strew csi' needs grpcio and protobuf, which are not installed",
            hint="use strew's image, or install strew by pip with the extra csi",
        ) from None
    await in_thread(require_machine, folder)
    services, path = Services(mounter, name, socket.gethostname()), _socket_in(folder, name)
    readiness = DriverReadiness(name, folder, path, found.settings.data_folder, services.registered)
    keepers = {
        "sweep": mounter.keep_sweeping,
        "user namespaces": mounter.keep_user_namespaces,
        "readiness": readiness.keep,
    }
    with stop_signal() as stopped:
        async with serving(services, path), running(keepers):
            out.event("listening", socket=str(path))
            await asyncio.wait((stopped, services.refused), return_when=asyncio.FIRST_COMPLETED)
    if not stopped.done():
        raise services.refused.result()
    out.result(socket=str(path))
    return EXIT_BY_SIGNAL[stopped.result()]


def _allowed(rules: list[str]) -> dict[str, tuple[str, ...]]:
    """The patterns of each namespace. Raises UsageError."""
    allowed: dict[str, tuple[str, ...]] = {}
    for rule in rules:
        namespace, _, pattern = rule.partition("=")
        if not pattern or not re.fullmatch(rf"\*|{_LABEL}", namespace):
            raise UsageError(f"--allow {quoted(rule)}: write NAMESPACE=PATTERN")
        allowed[namespace] = (*allowed.get(namespace, ()), parse_pattern(pattern))
    return allowed


def _socket_in(kubelet: Path, name: str) -> Path:
    return kubelet / "plugins_registry" / f"{name}.sock"
