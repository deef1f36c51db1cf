"""Finds the node of this machine for `strew mirror` and `strew doctor`, and asks it as a container
runtime does: without a key."""

import http.client
import os
import ssl
from contextlib import closing
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlencode

import msgspec

from strew.api.formats.mirror_values import IMAGE_MIRROR_PATH, ImageMirror
from strew.api.formats.problem import Problem
from strew.cli.inputs.flags import ConfigFlags, FlagGroup, own_configuration
from strew.client.machine import systemd
from strew.client.machine.data_folders import from_this_machine, listening_processes
from strew.content.image import (
    MANIFEST_BYTES_MAX,
    MANIFEST_TYPES,
    is_digest,
    is_registry_url,
    registry_sources,
    registry_urls,
)
from strew.content.reference import Address
from strew.errors import (
    ConfigurationError,
    DeniedError,
    NotFoundError,
    StrewError,
    UnavailableError,
)
from strew.mirrors.runtimes.files import RuntimeFiles
from strew.mirrors.runtimes.runtime import Certificates, Mirror
from strew.security.certificates.refusals import refusal
from strew.security.members.protection import hand_made_for
from strew.settings.config import Configuration, Precedence
from strew.settings.settings import Settings

ASK_WITHIN_S = 3.0
"""The timeout for the node's report. A process on this machine answers in milliseconds."""

REGISTRIES_MAX = 1000
"""The most registries in the report of a node. `strew mirror install` creates a folder for each."""


class NodeAnswer(NamedTuple):
    """The node's answer to a request. `body` is cut off after MANIFEST_BYTES_MAX bytes."""

    status: int
    body: bytes


class LocalMirror:
    """A client of the routes below /v2/ at an address. Raises ConfigurationError if certificates
    are missing."""

    def __init__(self, settings: Settings, address: Address) -> None:
        self.address = address
        self._settings = settings
        self._hand_made = hand_made_for(settings)
        self.report: ImageMirror | None = None
        self.problem: StrewError | None = None
        """Why there is no report, after `look`: UnavailableError if nothing listens, NotFoundError
        if the mirror is off, DeniedError, or ConfigurationError if something else has the port."""

    def look(self) -> None:
        """Ask the node, and set `report` or `problem`."""
        try:
            self.report = self.ask()
        except StrewError as error:
            self.problem = error

    def ask(self, repository: str = "") -> ImageMirror:
        """The node's report. Raises what `problem` describes."""
        answer = self.request(
            f"{IMAGE_MIRROR_PATH}?{urlencode({'repository': repository})}", ASK_WITHIN_S
        )
        try:
            if answer.status == http.client.OK:
                return _report_in(answer.body)
            problem = msgspec.json.decode(answer.body, type=Problem)
        except (msgspec.DecodeError, UnicodeDecodeError):
            raise ConfigurationError(
                f"the program at {self.address} is not a node of strew",
                hint="name the node's address with --listen",
            ) from None
        if answer.status == http.client.NOT_FOUND:
            hint = "start it with --mirror oci"
            raise NotFoundError(f"the node at {self.address} does not serve images", hint=hint)
        kind = DeniedError if answer.status == http.client.FORBIDDEN else UnavailableError
        raise kind(f"the node at {self.address} refuses: {problem.detail}", hint=problem.hint)

    def request(self, below: str, within_s: float) -> NodeAnswer:
        """GET /v2/BELOW. Raises what `problem` describes."""
        if self._hand_made is None:
            connection = http.client.HTTPConnection(*self.address, timeout=within_s)
        else:
            context = self._hand_made.keyring.checking_client
            connection = http.client.HTTPSConnection(
                *self.address, timeout=within_s, context=context
            )
        with closing(connection):
            try:
                connection.request(
                    "GET", f"/v2/{below}", headers={"Accept": ", ".join(MANIFEST_TYPES)}
                )
                reply = connection.getresponse()
                return NodeAnswer(reply.status, reply.read(MANIFEST_BYTES_MAX))
            except (OSError, http.client.HTTPException) as error:
                raise self._failure(error, within_s) from None

    def _failure(self, error: Exception, within_s: float) -> StrewError:
        if isinstance(error, TimeoutError):
            return ConfigurationError(
                f"the program at {self.address} has not answered within {within_s:.0f} s",
                hint="pulls wait for a mirror that hangs: stop that program, or restart the node",
            )
        if isinstance(error, ssl.SSLError) and (refused := refusal(error, str(self.address))):
            return DeniedError(refused.message, hint=refused.hint)
        hint = "start 'strew node --mirror oci', or name its address with --listen"
        return UnavailableError(f"no node answers at {self.address}", hint=hint)

    def for_runtimes(self) -> Mirror:
        """The mirror as runtimes are told of it. Its registries are those of the running node, if
        there is one, and of the settings. Their sources are only compared, and never written."""
        upstreams = self._settings.mirror_upstream
        registries = registry_urls(upstreams)
        registries |= self.report.registries if self.report else {}
        sources = self.report.sources if self.report else registry_sources(upstreams)
        if self._hand_made is None:
            return Mirror(self.address, registries, None, sources)
        files = self._hand_made.files
        paths = (files.ca, files.certificate, files.key)
        return Mirror(self.address, registries, Certificates(*map(Path.absolute, paths)), sources)


def _report_in(body: bytes) -> ImageMirror:
    """Decode a node's report. Raises DecodeError for a report that no node would send: any user can
    take the port of a stopped node, and root makes paths, settings and arguments of commands from
    the report."""
    report = msgspec.json.decode(body, type=ImageMirror)
    if not (
        is_digest(report.check_digest)
        and len(report.registries) <= REGISTRIES_MAX
        and all(is_registry_url(name, url) for name, url in report.registries.items())
    ):
        raise msgspec.ValidationError("invalid registries or digest")
    return report


def node_configuration(root: Path, file: ConfigFlags, *groups: FlagGroup) -> Configuration:
    """The settings of a node. Without a file of this user, that of the systemd unit counts."""
    found = own_configuration("node", file, *groups)
    of_unit = RuntimeFiles(root).real(systemd.UNITS["node"].settings)
    if found.file is None and os.access(of_unit, os.R_OK):
        return own_configuration("node", ConfigFlags(config=str(of_unit)), *groups)
    return found


def looked_at(found: Configuration, *, tries_default: bool = True) -> list[LocalMirror]:
    """The addresses at which the node may be, the most probable first: the one in the settings,
    else those of running processes. It stops at one that serves images."""
    listen = from_this_machine(found.settings.listen)
    is_set = found.origins["listen"].source is not Precedence.DEFAULT and listen.port != 0
    usual = [listen] if listen.port and (is_set or tries_default) else []
    running = [address for _, address in listening_processes()]
    mirrors: list[LocalMirror] = []
    for address in dict.fromkeys(usual if is_set else (*running, *usual)):
        mirrors.append(mirror := LocalMirror(found.settings, address))
        mirror.look()
        if mirror.report is not None:
            break
    return sorted(
        mirrors,
        key=lambda one: (
            one.report is None,
            not isinstance(one.problem, DeniedError),
            one.address not in usual,
        ),
    )
