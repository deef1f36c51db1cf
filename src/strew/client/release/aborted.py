"""Keeps a job that runs again from undoing a rollback."""

from strew.api.client.client import NodeClient
from strew.client.output.listener import Listener
from strew.client.output.text import one_line
from strew.client.release.history import read_changes
from strew.content.reference import Name
from strew.errors import ConfigurationError
from strew.protocol.history import Activation, History
from strew.protocol.history_changes import author_text


def aborted_in(history: History, version: Name, artifact: str) -> Activation | None:
    """The aborted rollout that an activation of this version would begin again."""
    return next((e for e in _rolled_back(history, version, artifact) if e.aborted), None)


async def refuse_if_aborted(
    client: NodeClient, history: History, version: Name, artifact: str
) -> None:
    """Raises ConfigurationError if the last rollout of a version was aborted."""
    if (entry := aborted_in(history, version, artifact)) is None:
        return
    author = await _author(client, version.name, history, entry)
    raise ConfigurationError(
        f"the rollout of {version} was aborted with 'strew rollback'"
        f"{f' by {author}' if author else ''}, so it is not started again",
        hint=f"release a fix under a new tag, or insist: strew activate --force {version}",
    )


def warn_if_rolled_back(history: History, version: Name, artifact: str, out: Listener) -> None:
    """Say so if a rollback has left the version that is being activated."""
    if _rolled_back(history, version, artifact):
        out.warn(f"{version} was rolled back earlier, and is activated again")


def _rolled_back(history: History, version: Name, artifact: str) -> list[Activation]:
    """The last activations of the tag and of this build, if they were rolled back. They differ
    after a rollback to an earlier build of the same tag."""
    entries = history.last_of("", version.tag), history.last_of(artifact, version.tag)
    return [entry for entry in entries if entry is not None and entry.rolled_back]


async def _author(client: NodeClient, name: str, history: History, left: Activation) -> str:
    """Who has rolled an activation back; empty if that is forgotten. A rollback that was signed
    elsewhere, or was interrupted, is known only by the activation that it has made."""
    targets = history.activations[history.activations.index(left) + 1 :][:1]
    for change in reversed(await read_changes(client, name)):
        if change.action == "rolled back":
            is_it = left.artifact.startswith(change.artifact) and change.version in ("", left.tag)
        else:
            is_it = change.action == "activated" and any(
                target.activated_s == change.at_s and target.artifact.startswith(change.artifact)
                for target in targets
            )
        if is_it:
            return one_line(author_text(change.by))
    return ""
