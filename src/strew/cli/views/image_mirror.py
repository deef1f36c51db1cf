"""What `strew status` and `strew doctor` say about a mirror of images that does little."""

IDLE_MIRRORS = {
    "unused": (
        "no runtime has pulled through the mirror since its start",
        "run 'sudo strew doctor' there",
    ),
    "private": (
        "many pulls go past the fleet, as their images need a login",
        "see --oci-private",
    ),
    "failed": (
        "many pulls go past the fleet, as the mirror cannot get their images",
        "see the node's log, or run 'sudo strew doctor --image IMAGE' there",
    ),
}
"""Cause and remedy by the state in strew.agent.observe.image_pulls."""
