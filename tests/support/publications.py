"""Records of names for versions that have no content."""

from strew.content.digest import ArtifactId
from strew.protocol.publication import Publication


def artifact(number: int) -> ArtifactId:
    return ArtifactId(f"blake3:{number:08x}{56 * '0'}")


def published(reference: str, number: int, at_s: float, **more: float) -> Publication:
    """A name of version `number`, published at this time."""
    return Publication(
        reference=reference,
        artifact=artifact(number),
        version=int(at_s * 1000),
        size_bytes=1,
        chunk_count=1,
        published_s=at_s,
        name="app",
        **more,  # type: ignore[arg-type]
    )
