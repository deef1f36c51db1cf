"""The ways on which the file gets into the fleet. Each is a command, and the place where it runs.

A command is a template with these fields:

    {file}      path of the file
    {stored}    id of the file, which the origin has in its store
    {at}        HOST:PORT of the origin
    {source}    URL of the source outside the fleet (source_server.py)
    {mirror}    URL of the node on the command's machine
    {registry}  how the names of the source's images begin: through the way's mirror, if it has one
    {into}      folder in which a machine's copy must appear
    {data}      data folder for the command
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from strew_experiments.demo.source import NAME
from strew_experiments.lab.image import ARCHITECTURE, EARLIER_TAG, TAG

REFERENCE = "lab:input"

OWNER = "lab"
"""The source's bucket, its folder, and the owner of its model."""

MODEL = "model"
"""The source's model: a folder with the file in SHARDS parts."""

SHARDS = 4

IMAGE = "image"
"""The source's container image (image.py)."""

CURL = ("curl", "--disable", "--silent", "--show-error", "--fail", "--noproxy", "*")


@dataclass(frozen=True, slots=True)
class Way:
    """One way into the fleet. `start` says in words what starts the clock.

    A command that runs on `all` machines is a download, and a machine is done when its command
    ends. Any other is a push, and a machine is done when its node has installed the file. `node`
    is machine 1. `outside` is a machine that reaches nothing but the origin's port, and accepts
    no connections.
    """

    name: str
    start: str
    runs_on: Literal["origin", "node", "outside", "all"]
    command: tuple[str, ...]
    output: str = NAME
    """The copy in {into}: a file, a folder with its parts, or IMAGE."""
    has_source: bool = False
    """Whether the file comes from the source, which has a machine and a link of its own."""
    mirror: str = ""
    """The mirror that each node offers."""
    before: tuple[str, ...] = ()
    """A command that runs on all machines before the clock starts."""

    @property
    def is_push(self) -> bool:
        return self.runs_on != "all"

    @property
    def has_outside(self) -> bool:
        """Whether it needs a machine that is not in the fleet."""
        return self.has_source or self.runs_on == "outside"

    @property
    def copies(self) -> int:
        """Copies on each machine: a download can leave another one in the node's store."""
        return 1 if self.is_push else 2 + bool(self.before)


def _push(what: str, reference: str = REFERENCE) -> tuple[str, ...]:
    return ("strew", "push", what, reference, "--at", "{at}")


def _pull(tag: str, destination: str) -> tuple[str, ...]:
    """skopeo gets 6 layers at once for an `oci:` folder, and one at a time for `dir:`."""
    words = ("skopeo", "--insecure-policy", "--override-arch", ARCHITECTURE, "copy", "--quiet")
    flags = ("--src-tls-verify=false", "--src-no-creds", "--dest-oci-accept-uncompressed-layers")
    return (*words, *flags, f"docker://{{registry}}/{OWNER}/{IMAGE}:{tag}", destination)


_PULL = _pull(TAG, f"oci:{{into}}/{IMAGE}")
_URL = f"{{source}}/{OWNER}/{NAME}"
_MODEL = f"hf://{OWNER}/{MODEL}"
_SHARDS = f"{{mirror}}/hf/{OWNER}/{MODEL}/resolve/main/part-[1-{SHARDS}].bin"
_SAVE = ("--no-buffer", "--remote-name-all", "--create-dirs", "--output-dir")

PUBLISHED = Way("published", "the publication", "origin", _push("{stored}"))
"""The only way whose clock does not start with the command, and that other programs have too. As
with them, the origin has the file before."""

STORE = _push("{file}", "stored:input")
"""Gives the origin the file, under a name that no node follows."""

WAYS = {
    way.name: way
    for way in (
        PUBLISHED,
        Way("push-origin", "'strew push' on the origin's machine", "origin", _push("{file}")),
        Way("push-node", "'strew push' on the machine of node 1", "node", _push("{file}")),
        Way(
            "push-outside",
            "'strew push' on a machine that reaches only the origin",
            "outside",
            _push("{file}"),
        ),
        Way("push-url", "'strew push http://...'", "origin", _push(_URL), has_source=True),
        Way(
            "push-s3",
            "'strew push s3://...'",
            "origin",
            _push(f"s3://{OWNER}/{NAME}"),
            has_source=True,
        ),
        Way("push-hf", "'strew push hf://...'", "origin", _push(_MODEL), MODEL, has_source=True),
        Way(
            "get-hf",
            "'strew get hf://...' on all machines",
            "all",
            ("strew", "get", _MODEL, "--at", "{at}", "--data", "{data}", "--output", "{into}/"),
            MODEL,
            has_source=True,
        ),
        Way(
            "mirror-url",
            "curl on all machines, each through its node's mirror",
            "all",
            (*CURL, *_SAVE, "{into}", f"{{mirror}}/url/{_URL}"),
            has_source=True,
            mirror="url",
        ),
        Way(
            "mirror-hf",
            f"curl for a model's {SHARDS} files on all machines, each through its node's mirror",
            "all",
            (*CURL, "--parallel", "--parallel-immediate", *_SAVE, f"{{into}}/{MODEL}", _SHARDS),
            MODEL,
            has_source=True,
            mirror="hf",
        ),
        Way(
            "mirror-oci",
            "skopeo for an image on all machines, each through its node's mirror",
            "all",
            _PULL,
            IMAGE,
            has_source=True,
            mirror="oci",
        ),
        Way(
            "serial-oci",
            "skopeo for an image, layer by layer, on all machines, each through its node's mirror",
            "all",
            _pull(TAG, f"dir:{{into}}/{IMAGE}"),
            IMAGE,
            has_source=True,
            mirror="oci",
        ),
        Way(
            "update-oci",
            "skopeo for an image on all machines, whose nodes have all of it but the last layer",
            "all",
            _PULL,
            IMAGE,
            has_source=True,
            mirror="oci",
            before=_pull(EARLIER_TAG, "oci:{data}"),
        ),
        Way(
            "direct-oci",
            "skopeo for an image on all machines, without a mirror",
            "all",
            _PULL,
            IMAGE,
            has_source=True,
        ),
    )
}
