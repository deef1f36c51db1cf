"""How the hosts of a copy have ended, and what the user is told about that."""

import re
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from strew.client.copy.roster import HOSTS_NAMED, Host, Hosts
from strew.client.output.listener import Listener
from strew.client.output.merge_lines import deletion_note, dry_run_lines
from strew.client.output.text import counted, first_few, one_line, travelled
from strew.content.manifest import Manifest
from strew.errors import PartialError
from strew.settings.quantity import format_duration, format_size

HOSTS_LISTED: Final = 50
"""Hosts that are named before a text that holds for them all. --json has each host's own."""

PATHS_LISTED: Final = 10
"""Different paths that the result names. Each host may have another home folder."""

ANY_HOST: Final = "HOST"
"""Stands for each host's own name in an error that several have."""


class Sent(NamedTuple):
    """What this machine has sent. All hosts may fail before there is a `manifest`."""

    manifest: Manifest | None
    sent_bytes: int
    saved_bytes: int


def warn_of(hosts: Hosts, out: Listener) -> None:
    """Give the warnings about the hosts, and the reason of each that has failed."""
    noted = _by_text(hosts.machines.values(), lambda host: list(host.notes))
    for text, names in (*noted.items(), *_by_cause(hosts.failed)):
        out.warn(f"{_named(names)}: {one_line(text)}")


def report(hosts: Hosts, sent: Sent, out: Listener, *, is_dry_run: bool) -> int:
    """Give the result of a copy whose hosts have all ended. Returns the exit code."""
    manifest, sent_bytes, saved_bytes = sent
    copied, failed = [host for host in hosts.machines.values() if host.is_done], hosts.failed
    seconds = max((host.after_s for host in copied), default=0.0)
    if is_dry_run:
        for text, names in _by_text(copied, _dry_run_on).items():
            out.line(f"{_named(names)}: {text}")
    elif copied and manifest is not None:
        for text, names in _by_text(copied, _deletion_on).items():
            out.line(f"{_named(names)}: {text}")
        paths = list(_by_text(copied, _path_on).items())
        for path, names in paths[:PATHS_LISTED]:
            out.line(f"{first_few(names, HOSTS_NAMED)}: {path}")
        if others := [name for _, names in paths[PATHS_LISTED:] for name in names]:
            out.line(f"{first_few(others, HOSTS_NAMED)}: other paths, which --json lists")
        out.line(
            f"{manifest.name} ({format_size(manifest.size_bytes)}) is on {len(copied)} of "
            f"{counted(hosts.total, 'host')} after {format_duration(seconds)}; "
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
            f"{len(failed)} of {counted(hosts.total, 'host')} failed: "
            f"{first_few([host.name for host in failed], HOSTS_NAMED)}",
            hint="after the remedy, run the same command again: it sends only what is missing",
        )
    )
    return PartialError.exit_code


def _by_text(hosts: Iterable[Host], texts_of: Callable[[Host], list[str]]) -> dict[str, list[str]]:
    """The names of the hosts for each text, so that what holds for a thousand is said once."""
    names: dict[str, list[str]] = {}
    for host in hosts:
        for text in dict.fromkeys(texts_of(host)):
            names.setdefault(text, []).append(host.name)
    return names


def _by_cause(failed: Iterable[Host]) -> list[tuple[str, list[str]]]:
    """Group failed hosts by their errors. Errors count as one if they differ only in the host that
    they name."""
    causes: dict[tuple[str, bool], list[tuple[str, list[str]]]] = {}
    for text, names in _by_text(failed, lambda host: [host.explanation]).items():
        is_own = len(names) == 1
        cause = _for_any_host(text, names[0]) if is_own else text
        causes.setdefault((cause, is_own), []).append((text, names))
    return [
        alike[0] if len(alike) == 1 else (cause, [names[0] for _, names in alike])
        for (cause, _), alike in causes.items()
    ]


def _for_any_host(text: str, host: str) -> str:
    """Replace the name of a host in an error by ANY_HOST. ssh names a host with or without its
    user, or by the address that its settings give it."""
    name = re.sub(r"^ssh://(.*):\d+$", r"\1", host).rpartition("@")[2].strip("[]")
    text = re.sub(r"\S*[^\s,](?= port \d)|(?<=@)\S+(?=: Permission denied)", ANY_HOST, text)
    return re.sub(rf"(?i)(?<![\w.-]){re.escape(name)}(?![\w-]|\.\w)", ANY_HOST, text)


def _path_on(host: Host) -> list[str]:
    return [one_line(host.outcome.path)] if host.outcome else []


def _named(names: Sequence[str]) -> str:
    return first_few(names, HOSTS_LISTED)


def _dry_run_on(host: Host) -> list[str]:
    """Describe the changes that a host's dry run has found. A host that is the source has none."""
    assert host.outcome is not None
    return ["\n".join(dry_run_lines(host.outcome.path, host.outcome.merged))]


def _deletion_on(host: Host) -> list[str]:
    note = deletion_note(host.outcome.merged) if host.outcome else ""
    return [note] if note else []
