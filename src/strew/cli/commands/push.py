"""`strew push`: publishes a file or a folder."""

import sys
from dataclasses import dataclass
from typing import Annotated

from strew.cli.call import command_app
from strew.cli.inputs.flags import (
    AWAY_FLAG,
    STDIN,
    TIMES_FLAG,
    ClientFlags,
    ConfigFlags,
    RateFlags,
    SelectionFlags,
    SigningFlags,
    Text,
    configuration,
    deadline_in,
    flag,
    read_flag,
)
from strew.cli.inputs.parameters import Parameter
from strew.cli.signals import interruptible
from strew.cli.terminal.logs import configure_logs
from strew.cli.terminal.output import Output
from strew.client.deadlines import deadline
from strew.client.push.push import run_push
from strew.client.push.request import Push, is_path, times_of
from strew.errors import UsageError, quoted
from strew.settings.quantity import parse_size
from strew.store.ingest.scanning import KeptAttributes

_DIGEST = flag("--digest", "Expected digest of an https:// file or of standard input: sha256:HEX.")
_SIZE = flag(
    "--size",
    "Expected size of standard input; exit code 4 if it ends early. With 0, an empty source of any "
    "kind may replace a version that has content.",
)
_HF_CACHE = flag("--hf-cache", "Publish a model (hf://) in the layout of Hugging Face's cache.")
_FILE_NAME = flag("--file-name", "Name on the machines for the file or folder at an address.")
_ZONE = Parameter(  # not by `flag`: STREW_ZONE is the zone of this machine
    name="--zone", help="Fetch an image (oci://) only in this zone.", metavar="ZONE"
)
_BACKGROUND = Parameter(  # not by `flag`: STREW_BACKGROUND is the setting of this machine
    name="--background",
    help="Yield to other traffic between sites, and to other pushes, on all machines.",
    negative="",
    show_default=False,
)
_BASE = flag(
    "--base",
    "The version that the origin has, to upload only a patch against it. [default: a copy of the "
    "last push of NAME, if that was packed]",
)
_WAVE = flag("--wave", "Fetch an image only on this wave: a label such as canary, or 10%.")

app = command_app(
    "push",
    "Publish a file or a folder.\n\n"
    "It is uploaded to the tracker (--at; in a fleet without one, to any node), which distributes "
    "it meanwhile. Nodes that follow NAME:TAG install it once it is complete. This machine is not "
    "needed after the upload. "
    "The tracker reads addresses (https://, s3://BUCKET/PREFIX/, gs://, az://, "
    "hf://ORG/MODEL@REVISION) itself, with the logins that are named to it.\n\n"
    "A container image (oci://REGISTRY/NAME:TAG) needs no NAME:TAG. Nodes with --mirror oci fetch "
    "its layers, so that a later pull finds them there.",
)


@Parameter(name="*")
@dataclass(frozen=True, slots=True, kw_only=True)
class FileFlags(SelectionFlags):
    """Which files are published, and what of them."""

    times: Annotated[str, TIMES_FLAG] = ""
    keep_owners: Annotated[
        bool,
        flag(
            "--keep-owners",
            "Keep owners, set-uid bits, capabilities and extended attributes, for nodes that run "
            "as root with --keep-owners.",
        ),
    ] = False
    follow_links: Annotated[
        bool, flag("--follow-links", "Publish the targets of symbolic links instead of the links.")
    ] = False
    any_name: Annotated[
        bool,
        flag(
            "--any-name",
            "Also publish file names with control characters or bytes that are not UTF-8.",
        ),
    ] = False

    def kept(self) -> KeptAttributes:
        """These flags as the store takes them. Raises UsageError if one is invalid."""
        return KeptAttributes(
            *(times_of(self.times), self.keep_owners, self.follow_links, self.any_name),
            selection=self.selection(),
        )

    def idle_for(self, source: str) -> list[str]:
        """The given flags that do nothing, as the source is an address or a stored artifact."""
        given = {"--follow-links": self.follow_links, "--any-name": self.any_name}
        return [] if is_path(source) else list(filter(given.get, given))


@Parameter(name="*")
@dataclass(frozen=True, slots=True, kw_only=True)
class WaitFlags:
    """What the command waits for."""

    wait: Annotated[
        bool,
        flag(
            "--wait",
            "Wait until all nodes that follow the name have it; exit code 8 if one fails, or if "
            "there is none.",
        ),
    ] = False
    expect: Annotated[
        int | None,
        flag(
            "--expect",
            "Wait until this many nodes have it, even if others fail; exit code 8 if too few do. "
            "0 is like --wait, but succeeds if there is none.",
        ),
    ] = None
    fail_if_away: Annotated[bool, AWAY_FLAG] = False


@app.default
async def push(
    source: Annotated[
        str,
        Parameter(
            help="PATH of a file or folder, - for standard input, an address, or the id "
            "(blake3:...) of a stored artifact.",
            allow_leading_hyphen=True,
        ),
    ],
    name: Annotated[
        str | None,
        Parameter(
            name="NAME:TAG",
            help="Name and tag to publish it under. [default: file name of PATH, and tag 'latest']",
        ),
    ] = None,
    /,
    *,
    waiting: WaitFlags = WaitFlags(),
    stage: Annotated[
        bool,
        flag(
            "--stage",
            "Only put it on the machines, for 'strew activate'; exit code 9 if one of them would "
            "install it at once.",
        ),
    ] = False,
    background: Annotated[bool, _BACKGROUND] = False,
    base: Annotated[Text, _BASE] = None,
    digest: Annotated[Text, _DIGEST] = None,
    size: Annotated[Text, _SIZE] = None,
    hf_cache: Annotated[bool, _HF_CACHE] = False,
    file_name: Annotated[Text, _FILE_NAME] = None,
    zone: Annotated[Text, _ZONE] = None,
    wave: Annotated[Text, _WAVE] = None,
    within: Annotated[Text, flag("--deadline", "Give up after this long, such as 10m.")] = None,
    files: FileFlags = FileFlags(),
    signing: SigningFlags = SigningFlags(),
    client: ClientFlags = ClientFlags(),
    rates: RateFlags = RateFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> int:
    """Publish a path, or give another name to a stored artifact."""
    if source.startswith("-") and source != STDIN:
        raise UsageError(
            f"unknown flag {quoted(source)}", hint="use ./-NAME for a file with this name"
        )
    request = Push(
        source=sys.stdin.buffer if source == STDIN else source,
        name=name,
        wait=waiting.wait,
        expect=waiting.expect,
        fail_if_away=waiting.fail_if_away,
        stage=stage,
        background=background,
        digest=digest,
        size_bytes=read_flag("--size", size, parse_size, None),
        hf_cache=hf_cache,
        file_name=file_name,
        kept=files.kept(),
        zone=zone,
        wave=wave,
        base=base,
    )
    if idle := files.idle_for(source):
        out.warn(f"not used for this kind of source: {', '.join(idle)}")
    found = configuration("client", file, client, rates, signing, transfers=True)
    configure_logs(found, quiet=True)
    async with interruptible(), deadline(deadline_in(within)) as limit:
        return await run_push(request, found.settings, out, limit)
