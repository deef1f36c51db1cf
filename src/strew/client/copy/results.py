"""How the hosts of a copy have ended, and what the user is told about that."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from strew.client.connection import Reached
from strew.client.download import Downloaded
from strew.client.listener import Listener
from strew.client.text import counted, first_few, one_line, travelled
from strew.content.manifest import Manifest
from strew.errors import PartialError, ProtocolError, StrewError
from strew.settings.quantity import format_duration, format_size
from strew.store.merge.rules import MergeRules

HOSTS_NAMED: Final = 5


class Sent(NamedTuple):
    """What this machine has sent. All hosts may fail before there is a `manifest`."""

    manifest: Manifest | None
    sent_bytes: int
    saved_bytes: int


@dataclass(slots=True)
class Host:
    """How far one host is. It has ended once it has an `outcome` or an `error`."""

    name: str
    done_bytes: int = 0
    outcome: Downloaded | None = None
    error: StrewError | None = None
    after_s: float = 0.0
    notes: tuple[str, ...] = ()
    """Warnings about the host that this machine has, beside those in its `outcome`."""

    def greet(self, ready: Mapping[str, Any], rules: MergeRules) -> None:
        """Take the first event of strew there. Raises ProtocolError if it would ignore a flag."""
        if ready.get("merges"):
            return
        if flag := rules.flag:
            raise ProtocolError(f"strew there is too old for {flag}", hint="update it there")
        self.notes += (
            "strew there is older: it moves a folder aside that it did not install, and deletes "
            "without a count (update it there)",
        )

    def facts(self) -> dict[str, Any]:
        """The fields for --json."""
        if self.outcome is None:
            error = self.error or StrewError("not finished")
            return {
                "host": self.name,
                "code": error.code,
                "message": error.message,
                "hint": error.hint,
            }
        return {
            "host": self.name,
            "path": self.outcome.path,
            "fetched_bytes": self.outcome.fetched_bytes,
            "saved_bytes": self.outcome.saved_bytes,
            "reused_bytes": self.outcome.reused_bytes,
            "seconds": self.after_s,
        }


def reached(hosts: Sequence[Host]) -> Reached:
    """How far the copy is."""
    lacking = [host.name for host in hosts if host.outcome is None]
    have = f"{len(hosts) - len(lacking)} of {counted(len(hosts), 'host')} have it"
    return Reached(have, f"it is missing on {first_few(lacking, HOSTS_NAMED)}")


def report(hosts: Sequence[Host], sent: Sent, out: Listener) -> int:
    """Give the result, and name each host that has failed. Returns the exit code."""
    manifest, sent_bytes, saved_bytes = sent
    copied = [host for host in hosts if host.outcome is not None]
    failed = [host for host in hosts if host.outcome is None]
    for host in hosts:
        for note in (*host.notes, *host.outcome.notes) if host.outcome else [str(host.error)]:
            out.warn(f"{host.name}: {one_line(note)}")
    seconds = max((host.after_s for host in copied), default=0.0)
    if copied and manifest is not None:
        out.line(
            f"{manifest.name} ({format_size(manifest.size_bytes)}) is on {len(copied)} of "
            f"{counted(len(hosts), 'host')} after {format_duration(seconds)}; "
            f"this machine sent {travelled(sent_bytes, saved_bytes)}"
        )
    out.result(
        artifact=manifest.id if manifest is not None else None,
        size_bytes=manifest.size_bytes if manifest is not None else None,
        sent_bytes=sent_bytes,
        saved_bytes=saved_bytes,
        seconds=seconds,
        copied=[host.facts() for host in copied],
        failed=[host.facts() for host in failed],
    )
    if not failed:
        return 0
    out.failure(
        PartialError(
            f"{len(failed)} of {counted(len(hosts), 'host')} failed: "
            f"{first_few([host.name for host in failed], HOSTS_NAMED)}",
            hint="after the remedy, run the same command again: it sends only what is missing",
        )
    )
    return PartialError.exit_code
