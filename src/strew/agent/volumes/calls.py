"""What the CSI driver asks the node of its machine, at a Unix socket (strew.agent.control). Each
connection has one call, which is a line of JSON, and one answer."""

import asyncio
from pathlib import Path
from typing import Annotated

import msgspec

from strew.agent import control
from strew.api.formats.error_codes import error_kind
from strew.errors import UnavailableError, UsageError
from strew.tasks import in_thread

SOCKET_NAME_FILE = "volumes.name"

ANSWER_WITHIN_S = 30.0

Id = Annotated[str, msgspec.Meta(pattern=r"^[A-Za-z0-9][A-Za-z0-9_-]{0,99}\Z")]
"""The id of a volume or a pod. It becomes part of a file name."""


class NodeAwayError(UnavailableError):
    """The node has not answered, so it may know nothing of the call."""


class Take(msgspec.Struct, frozen=True, tag=True):
    """Hold a version for a volume. One of the `allowed` patterns must match its name. The trackers
    are not asked again for a call that `is_repeated` within seconds."""

    volume: Id
    pod: Id
    reference: str
    allowed: tuple[str, ...]
    is_repeated: bool = False
    target: str = ""
    """Where the volume is mounted, below the folder of its pod. The node only keeps it for
    `ListPods`."""


class Release(msgspec.Struct, frozen=True, tag=True):
    """Release a volume that is no longer mounted or waited for. An unknown volume is ignored."""

    volume: Id


class ListPods(msgspec.Struct, frozen=True, tag=True):
    """Ask which volumes hold a version, or wait for one."""


Call = Take | Release | ListPods


class Answer(msgspec.Struct, frozen=True):
    """The result of a call, or its error if there is a `code`."""

    artifact: str = ""
    """What a volume has taken. Its files are in `folder.files_of`."""
    pods: dict[str, str] = {}
    """The pod of each volume that has taken a version."""
    targets: dict[str, str] = {}
    """The target of each volume in `pods`, where it is known."""
    waiting: dict[str, str] = {}
    """The pod of each volume that waits."""
    code: str = ""
    problem: str = ""
    hint: str = ""


def decode_call(line: bytes) -> Call:
    """Decode a call. Raises UsageError if it is not valid."""
    try:
        call: Call = msgspec.json.decode(line, type=Call)
    except msgspec.DecodeError as error:
        raise UsageError(f"invalid call for a volume: {error}") from None
    return call


async def ask_node(data_folder: Path, call: Call) -> Answer:
    """Call the node that has this data folder. Raises its error, or NodeAwayError if it does not
    answer."""
    try:
        file = data_folder / SOCKET_NAME_FILE
        name, owner = await in_thread(lambda: (file.read_bytes(), file.stat().st_uid))
        async with asyncio.timeout(ANSWER_WITHIN_S):
            reader, writer = await asyncio.open_unix_connection("\0" + name.decode())
            try:
                # While the node is away, any user of this machine can listen at its name.
                if control.user_at(writer.get_extra_info("socket")) not in (0, owner):
                    raise PermissionError
                writer.write(msgspec.json.encode(call) + b"\n")
                answer = msgspec.json.decode(await reader.read(), type=Answer)
            finally:
                writer.close()
    except (OSError, ValueError, msgspec.DecodeError):
        raise NodeAwayError(
            "the node of this machine does not answer", hint="it may be starting; see its log"
        ) from None
    if answer.code:
        raise error_kind(answer.code)(answer.problem, hint=answer.hint)
    return answer
