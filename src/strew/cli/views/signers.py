"""Signers of names and manifests, as text and as JSON."""

from collections.abc import Collection, Iterable
from typing import Any

import msgspec

from strew.api.client.client import NodeClient
from strew.content.digest import ArtifactId
from strew.errors import IntegrityError, NotFoundError
from strew.protocol.publication import Publication, Signature
from strew.security.members.trusting import Trusting
from strew.security.trust.anchors import KeyId


class ShownSignature(msgspec.Struct, frozen=True):
    """A signature as commands show it. It is `trusted` if it is valid and its key is trusted here;
    otherwise only the key's id is known, which could be forged. `member` says that it was made with
    the fleet key."""

    key: KeyId
    trusted: bool
    member: bool

    def __str__(self) -> str:
        trust = "trusted" if self.trusted else "not trusted by this command"
        return f"{self.key} (the fleet key, {trust})" if self.member else f"{self.key} ({trust})"


def name_signers(publication: Publication | None, trusting: Trusting) -> tuple[ShownSignature, ...]:
    """Signers of a name's record."""
    if publication is None:
        return ()
    return _signers(publication.signatures, trusting.trust.signers(publication), trusting)


def manifest_signers(
    signatures: Iterable[Signature], manifest: bytes, trusting: Trusting
) -> tuple[ShownSignature, ...]:
    """Signers of a manifest."""
    signatures = tuple(signatures)
    return _signers(signatures, trusting.trust.manifest_signers(signatures, manifest), trusting)


async def stored_signatures(client: NodeClient, artifact: ArtifactId) -> tuple[Signature, ...]:
    """The manifest's signatures that the process stores, if any."""
    try:
        return (await client.envelope(artifact)).signatures
    except (NotFoundError, IntegrityError):
        return ()


def shown(signers: Iterable[ShownSignature]) -> str:
    """The signers in one line."""
    return ", ".join(map(str, signers)) or "nobody known here"


def facts_of(signers: Iterable[ShownSignature]) -> list[dict[str, Any]]:
    """The signers for `--json`."""
    return [msgspec.structs.asdict(signer) for signer in signers]


def _signers(
    signatures: Iterable[Signature], good: Collection[KeyId], trusting: Trusting
) -> tuple[ShownSignature, ...]:
    member = trusting.trust.member.id if trusting.trust.member is not None else None
    ids = dict.fromkeys(KeyId(signature.key) for signature in signatures)
    return tuple(ShownSignature(key, key in good, key == member) for key in ids)
