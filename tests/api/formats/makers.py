"""The names of a rollout, and the reports of its machines."""

from strew.api.formats.values import NodeReport
from strew.protocol.messages import PeerId
from strew.protocol.publication import Publication
from strew.protocol.releases import Deployment, Release, ReleaseState, number_of
from tests.discovery.announce.makers import artifact_id

PEERS = sorted((PeerId(f"{number:032x}") for number in range(20)), key=number_of)
"""The first ones belong to the smallest share."""


def named(tag: str, version: str, place: int, *, expires_s: float = 0.0) -> Publication:
    return Publication(
        reference=f"app:{tag}",
        artifact=artifact_id(version),
        version=place,
        size_bytes=1,
        chunk_count=1,
        published_s=float(place),
        name="app",
        expires_s=expires_s,
    )


def node(
    peer: PeerId, version: str, state: ReleaseState = "done", *, wave: str = "", layout: str = ""
) -> NodeReport:
    release = Release(
        name="app", tag=version, artifact=artifact_id(version), version=9, state=state, line="why"
    )
    return NodeReport(
        id=peer,
        host="10.0.0.1",
        port=7301,
        zone="",
        follows=("app:*",),
        holdings=0,
        complete=0,
        fetching=0,
        up_s=0.0,
        heard_s=0.0,
        lease_s=0.0,
        deployment=Deployment(
            layout=layout or "releases",
            labels=(f"wave={wave}",) if wave else (),
            releases=(release,),
        ),
    )
