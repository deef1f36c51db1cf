"""Checks again and again whether the driver can mount for the kubelet.

The result is a line in the file `NAME.readiness` of the temporary folder: `ready`, or what is
wrong. The chart's probe prints it, and so needs no Python."""

import asyncio
import contextlib
import os
import tempfile
from pathlib import Path
from typing import Never

from strew.csi import mounts
from strew.errors import ConfigurationError
from strew.logs import Logger
from strew.store.system.mounts import mount_of
from strew.store.system.posix import reason_of, write_whole
from strew.tasks import in_thread

CHECK_EVERY_S = 10.0
"""The interval of the checks. If a result is a minute old, the probe assumes that the driver
hangs."""

READY = "ready"

_KUBELET_HINT = "give --kubelet, or volumes.kubeletDir in the values of strew's chart"

_log = Logger(__name__)


def require_machine(kubelet: Path) -> None:
    """Raises ConfigurationError unless this process can mount, and has a kubelet's folder."""
    if not all((kubelet / name).is_dir() for name in ("pods", "plugins_registry")):
        raise ConfigurationError(f"{kubelet} is not a kubelet's folder", hint=_KUBELET_HINT)
    try:
        mounts.try_mounting()
    except OSError as error:
        raise ConfigurationError(
            f"this process cannot mount: {reason_of(error)}",
            hint="run it as root, in a privileged container with a writable /tmp",
        ) from None


class DriverReadiness:
    """Keeps the file of the driver `name` current. `registered` is set when a kubelet has found the
    driver's `socket`, which shows that `kubelet` is its folder."""

    def __init__(
        self, name: str, kubelet: Path, socket: Path, data_folder: Path, registered: asyncio.Event
    ) -> None:
        self._file = Path(tempfile.gettempdir(), f"{name}.readiness")
        self._kubelet = kubelet
        self._socket = socket
        self._data_folder = data_folder
        self._registered = registered

    async def keep(self) -> Never:
        """Check and write the result, until cancelled. Raises OSError if it cannot be written."""
        logged = READY
        await self._save("the driver is starting")
        try:
            while True:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(CHECK_EVERY_S):
                        await self._registered.wait()
                is_registered = self._registered.is_set()
                try:
                    await in_thread(self._check, is_registered)
                    result = READY
                except ConfigurationError as error:
                    result = f"{error.message}: {error.hint}"
                await self._save(result)
                if result not in (logged, READY):
                    _log.warning("the driver is not ready", reason=result)
                logged = result
                if is_registered:
                    await asyncio.sleep(CHECK_EVERY_S)
        finally:
            self._file.unlink(missing_ok=True)

    async def _save(self, result: str) -> None:
        await in_thread(write_whole, self._file, f"{result}\n".encode(), durable=False)

    def _check(self, is_registered: bool) -> None:
        """Raises ConfigurationError if a pod would not get its volume."""
        require_machine(self._kubelet)
        pods = os.path.realpath(self._kubelet / "pods")
        if (mount := mount_of(pods)) is None or not mount.is_shared:
            raise ConfigurationError(
                f"mounts in {pods} do not reach the kubelet",
                hint="run 'mount --make-rshared /' on the machine, and restart this pod",
            )
        if not os.access(pods, os.W_OK):
            raise ConfigurationError(f"{pods} is read-only", hint="check the machine's disk")
        if not os.access(self._data_folder, os.R_OK):
            raise ConfigurationError(
                f"cannot read the data folder {self._data_folder}", hint="restart this pod"
            )
        if not self._socket.exists():
            raise ConfigurationError(
                f"the driver's socket {self._socket} was deleted", hint="restart this pod"
            )
        if not is_registered:
            raise ConfigurationError(
                f"no kubelet has found the driver in {self._kubelet}", hint=_KUBELET_HINT
            )
