"""The keys with which a tracker signs and checks names."""

from strew.content.digest import ArtifactId
from strew.protocol.publication import Publication, Signature
from strew.security.trust.anchors import Anchor
from strew.security.trust.policy import Trust
from strew.security.trust.signing import Signatory
from tests.security.trust.makers import ALICE, BOB, YEAR_S

ALICES = Signatory((ALICE,), YEAR_S)


class Office:
    """The keys of a tracker in memory: signs as Bob, and believes Alice as well."""

    def __init__(self) -> None:
        self.signatory = Signatory((BOB,), YEAR_S)
        self.kept: dict[ArtifactId, tuple[Signature, ...]] = {}
        self._trust = Trust([Anchor(ALICE.public, "app:*")], own=[BOB.public])

    def admits(self, publication: Publication) -> bool:
        return self._trust.admits(publication)

    def witness(
        self, artifact: ArtifactId, manifest: bytes, signatures: tuple[Signature, ...] = ()
    ) -> None:
        self.kept[artifact] = signatures or self.signatory.sign_manifest(manifest)
