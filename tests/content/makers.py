"""The manifest of one small file."""

from strew.content.chunker import params_for
from strew.content.digest import digest_of
from strew.content.listing import Entry
from strew.content.manifest import Manifest

PARAMS = params_for(0)


def single(content: bytes = b"hello", name: str = "f") -> Manifest:
    lengths = [len(content)] if content else []
    digests = digest_of(content) if content else b""
    entry = Entry(name, "file", 0o644, len(content))
    return Manifest.build(
        name=name,
        is_tree=False,
        mode=0o644,
        entries=[entry],
        params=PARAMS,
        lengths=lengths,
        digests=digests,
    )
