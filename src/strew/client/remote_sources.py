"""Imports: the process at --at reads a URL, a bucket or a model."""

import asyncio
import contextlib
import os
import secrets
from typing import Never

from strew.api.client.client import NodeClient
from strew.api.formats.error_codes import error_kind
from strew.api.formats.mirror_values import ImportReport, ImportRequest
from strew.client.deadlines import Reached
from strew.client.output.listener import Listener, TransferListener, TransferState
from strew.client.output.text import one_line
from strew.client.source_addresses import name_in
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import Name
from strew.content.selection import EVERYTHING, Selection
from strew.errors import NotFoundError, ProtocolError, StrewError
from strew.settings.hub import ENDPOINT, hub_in
from strew.tasks import in_thread

HOLD_EVERY_S = 15.0
"""How often a reading is asked for, to keep it going. This must be well within
strew.mirrors.imports.imports.UNWANTED_S."""


class Import:
    """One reading by the process behind `client`, which gives it up if nobody asks for it any more.

    With `name` it is to be published, and read with the credentials of that machine. For a caller
    that `is_patient`, a source that is away is waited for without a limit. `out` is told of each
    outage. Methods raise StrewError."""

    def __init__(
        self,
        client: NodeClient,
        address: str,
        *,
        name: Name | None = None,
        sha256: str = "",
        hf_cache: bool = False,
        file_name: str = "",
        selection: Selection = EVERYTHING,
        is_patient: bool = False,
        out: Listener | None = None,
    ) -> None:
        scheme, _, rest = address.strip().partition("://")
        self.client = client
        self.report = ImportReport()
        """The latest report of the reading."""
        self._name = name
        self._is_patient = is_patient
        self._out = out
        self._shown = file_name or name_in(address)
        self._request = ImportRequest(
            *(secrets.token_hex(16), f"{scheme.lower()}://{rest}", sha256, hf_cache, file_name),
            include=selection.include,
            exclude=selection.exclude,
        )

    @property
    def artifact(self) -> ArtifactId | None:
        """What was read, once the process has all of it."""
        return ArtifactId(self.report.artifact) if self.report.artifact is not None else None

    async def poll(self, progress: TransferListener | None = None) -> None:
        """Get the next report. The process waits a moment for news."""
        report = await self._ask()
        if report.stage == "failed":
            message = f"{self.client.address}: {report.reason}"
            hint = "; ".join(filter(None, (self._other_hub(report), report.hint)))
            raise error_kind(report.code)(message, hint=hint)
        if (report.stage == "done") != (report.artifact is not None):
            raise ProtocolError(f"{self.client.address} did not say what it read")
        if report.outage and not self.report.outage and self._out is not None:
            self._out.warn(f"{self.client.address} waits for the source: {one_line(report.outage)}")
        self.report = report
        if progress is not None:
            note = "waiting for the source" if report.outage else report.stage
            row = TransferState(report.have_bytes, report.size_bytes, note=note, stage="reading")
            progress.update(self._shown, row)

    async def _ask(self) -> ImportReport:
        return await self.client.import_from(self._request, self._name, is_patient=self._is_patient)

    def reached(self) -> Reached:
        """How far the reading has come, for the error at a deadline."""
        if not self.report.outage:
            return Reached()
        return Reached(f"{one_line(self.report.outage)}: the source is still away")

    def warn(self, out: Listener) -> None:
        """Show the warnings of the latest report."""
        for warning in filter(None, (*self.report.warnings, self._other_hub(self.report))):
            out.warn(one_line(warning))

    def _other_hub(self, report: ImportReport) -> str:
        """A warning if a model does not come from the hub that this user's other programs ask."""
        meant = hub_in(os.environ)
        if not self._request.address.startswith("hf://") or meant in (None, report.hub):
            return ""
        return (
            f"{ENDPOINT} is not used, as {self.client.address} reads models from "
            f"{report.hub or 'the hub'}, which its setting hf-upstream names"
        )

    async def finish(self, progress: TransferListener | None = None) -> ArtifactId:
        """Wait until the process has all of the content."""
        while (artifact := self.artifact) is None:
            await self.poll(progress)
        return artifact

    async def provisional(self) -> Manifest | None:
        """The manifest under which the content spreads now, if there is one."""
        if self.report.provisional is None or self.artifact is not None:
            return None
        try:
            raw = await self.client.held_manifest(ArtifactId(self.report.provisional))
        except NotFoundError:
            return None  # the reading has just ended
        return await in_thread(Manifest.parse, raw)

    async def hold(self) -> Never:
        """Have the process go on reading and offering the content, until cancelled."""
        while True:
            await asyncio.sleep(HOLD_EVERY_S)
            with contextlib.suppress(StrewError):  # the download says what it lacks
                await self._ask()
