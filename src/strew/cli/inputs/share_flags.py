"""The argument and the flags that `strew share` and `strew cp` have in common."""

import sys
from dataclasses import dataclass
from functools import partial
from typing import Annotated

from strew.cli.inputs.flags import STDIN, TIMES_FLAG, SelectionFlags, Text, flag, read_flag
from strew.cli.inputs.parameters import Parameter
from strew.client.push.request import Push, is_path, times_of
from strew.client.share_request import ANY_PORT, Share
from strew.client.source_addresses import is_address
from strew.errors import UsageError, quoted
from strew.settings.quantity import parse_size
from strew.settings.setting import parse_listen
from strew.store.ingest.scanning import KeptAttributes

SOURCE = Parameter(
    help="PATH of a file or folder, - for standard input, an address (https://, s3://, gs://, "
    "az://, hf://), or the id (blake3:...) of an artifact, with the flags by which "
    "'strew get' reaches it, such as --at.",
    allow_leading_hyphen=True,
)

_LISTEN = Parameter(  # not by `setting`: that one is the port of this machine's node
    name="--listen",
    help="Address or port (TCP and UDP) to share it on, such as :7311. [default: any free port on "
    "all interfaces]",
    metavar="HOST:PORT",
)
_PLAIN = Parameter(  # not by `flag`: no variable may turn encryption off unnoticed
    name="--no-tls",
    help="Do not encrypt the contents of the files. That is faster on links beyond a few Gbit/s.",
    negative="",
    show_default=False,
)


@Parameter(name="*")
@dataclass(frozen=True, slots=True, kw_only=True)
class ShareFlags(SelectionFlags):
    """How a source is read, and how it is offered."""

    times: Annotated[str, TIMES_FLAG] = ""
    follow_links: Annotated[
        bool, flag("--follow-links", "Copy what symbolic links lead to, instead of the links.")
    ] = False
    any_name: Annotated[
        bool,
        flag(
            "--any-name",
            "Also copy file names with control characters or bytes that are not UTF-8.",
        ),
    ] = False
    listen: Annotated[Text, _LISTEN] = None
    no_tls: Annotated[bool, _PLAIN] = False
    file_name: Annotated[
        Text, flag("--file-name", "Name for standard input, or for what is at an address.")
    ] = None
    base: Annotated[
        Text, flag("--base", "Path of the version that the others have, to send a patch against.")
    ] = None
    digest: Annotated[
        Text, flag("--digest", "Expected sha256:HEX of an https:// file or of standard input.")
    ] = None
    size: Annotated[Text, flag("--size", "Expected size of standard input.")] = None
    hf_cache: Annotated[
        bool, flag("--hf-cache", "Arrange a model (hf://) as Hugging Face's clients keep it.")
    ] = False

    def share(self, source: str, *, keeps_owners: bool = False, archive: bool = False) -> Share:
        """What these flags ask for. Raises UsageError if they do not fit the source."""
        is_input = source == STDIN
        if source.startswith("-") and not is_input:
            raise UsageError(
                f"unknown flag {quoted(source)}", hint="use ./-NAME for a file with this name"
            )
        if self.size is not None and has_files(source):
            raise UsageError("--size is for standard input")
        kept = KeptAttributes(
            *(times_of(self.times), keeps_owners, self.follow_links, self.any_name),
            selection=self.selection(),
        )
        push = Push(
            source=sys.stdin.buffer if is_input else source,
            digest=self.digest,
            size_bytes=read_flag("--size", self.size, parse_size, None),
            hf_cache=self.hf_cache,
            file_name=None if is_input else self.file_name,
            kept=kept.archived() if archive else kept,
            base=self.base,
        )
        return Share(
            push=push,
            input_name=self.file_name,
            listen=read_flag("--listen", self.listen, partial(parse_listen, port=0), ANY_PORT),
            encrypts=not self.no_tls,
        )

    def idle_for(self, source: str) -> list[str]:
        """The given flags that do nothing for this kind of source."""
        idle = {
            "--times": self.times and is_address(source),
            "--any-name": self.any_name and is_address(source),
            "--follow-links": self.follow_links and not has_files(source),
        }
        return list(filter(idle.get, idle))


def has_files(source: str) -> bool:
    """Whether a source is a file or a folder of this machine."""
    return source != STDIN and is_path(source)


AS_IT_IS = ShareFlags()
