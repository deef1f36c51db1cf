"""`strew rm`: withdraws names on all machines."""

import contextlib
from typing import Annotated

from strew.api.client.client import NodeClient
from strew.api.formats.volumes import FleetPods
from strew.cli.call import command_app
from strew.cli.inputs.flags import (
    ClientFlags,
    ConfigFlags,
    SigningFlags,
    configuration,
)
from strew.cli.inputs.parameters import Parameter
from strew.cli.signals import interruptible
from strew.cli.terminal.output import Output
from strew.client.connection import connected_to_signer
from strew.client.fleet.patience import for_restart
from strew.client.fleet.status import names_of_image
from strew.client.fleet.volumes import ask_for_pods, volume_facts, warn_of_pods
from strew.client.naming import own_signatory, withdraw
from strew.client.release.removal import Removal
from strew.content.digest import ArtifactId
from strew.content.image import is_image_address, parse_image
from strew.content.reference import Name, parse_name
from strew.errors import NotFoundError, StrewError, UsageError
from strew.protocol.prefetches import is_image_name
from strew.protocol.publication import Publication
from strew.protocol.releases import is_pointer

NAMES_SHOWN_MAX = 5

app = command_app(
    "rm",
    "Unpublish versions, and delete their files on all machines.\n\n"
    "Files stay if another version has the same artifact, or if they were edited. Machines that "
    "are offline follow when they return. A removed version can be published again. If pods use "
    "a version, the command warns and still removes it; running pods keep their files.",
)


@app.default
async def rm(
    *names: Annotated[
        str, Parameter(name="NAME:TAG", help="Version, from 'strew ls', or oci://IMAGE.")
    ],
    client: ClientFlags = ClientFlags(),
    signing: SigningFlags = SigningFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> int:
    """Withdraw each name. An unknown one does not prevent the others."""
    if not names:
        raise UsageError("no version given", hint="strew rm NAME:TAG; 'strew ls' lists them")
    # parse all before withdrawing any
    images = [parse_image(text) for text in names if is_image_address(text)]
    wanted = list(dict.fromkeys(parse_name(text) for text in names if not is_image_address(text)))
    found = configuration("client", file, client, signing)
    settings = found.settings
    signatory = own_signatory(settings)
    withdrawals: list[Publication] = []
    failures: list[StrewError] = []
    pods: list[FleetPods] | None = None
    affected: list[FleetPods] = []
    async with interruptible(), connected_to_signer(settings, waits=for_restart(out)) as process:
        for image in images:
            try:
                wanted += [
                    name for name in await names_of_image(process, image) if name not in wanted
                ]
            except NotFoundError as error:
                failures.append(error)
        removal = Removal(process, settings, await process.names(), out)
        wanted = removal.in_order(wanted)
        for name in wanted:  # which grows by the other names of images
            try:
                present = await _present(process, name, again=signatory is not None)
                if pods is None:  # first: a limited token cannot read an artifact without a name
                    pods = await ask_for_pods(process, out)
                for record in await removal.prepare(present):
                    withdrawals.append(await withdraw(process, record, signatory))
                    removal.on_removed(record)
                    out.event("taken-back", reference=record.reference, artifact=record.artifact)
                    out.line(record.reference)
                    affected += warn_of_pods(record, pods, out)
                    _warn_of_signers(record, withdrawals[-1], out)
            except StrewError as error:
                failures.append(error)
                continue
            try:
                others = await _other_names(process, present)
            except StrewError as error:
                out.warn(f"{error.message}; the files of {name} may have other names, which stay")
                others = ()
            if any(map(is_image_name, (present.reference, *others))):
                wanted += [other for other in map(parse_name, others) if other not in wanted]
            elif others and not is_pointer(present.reference):
                shown = ", ".join(others[:NAMES_SHOWN_MAX])
                out.note(f"its files stay at the origin, and on machines that follow {shown}")
    for failure in failures:
        out.failure(failure)
    if failures:
        return failures[0].exit_code
    out.result(
        names=[
            {"reference": record.reference, "artifact": record.artifact} for record in withdrawals
        ],
        **volume_facts(affected),
    )
    return 0


async def _present(process: NodeClient, name: Name, *, again: bool) -> Publication:
    """The current record of a name. Raises NotFoundError if there is none. With `again`, a name
    that was withdrawn with another key is accepted, for machines that do not trust that key."""
    try:
        return await process.resolve(name)
    except NotFoundError as unknown:
        if again:
            with contextlib.suppress(NotFoundError):
                return await process.withdraw(name, draft=True)
        raise unknown from None


async def _other_names(process: NodeClient, withdrawn: Publication) -> tuple[str, ...]:
    """The names that an artifact still has."""
    with contextlib.suppress(NotFoundError):
        return (await process.artifact(ArtifactId(withdrawn.artifact))).references
    return ()


def _warn_of_signers(present: Publication, withdrawal: Publication, out: Output) -> None:
    """Warn if another key has signed in place of an earlier one: machines that trust only the
    earlier one ignore the withdrawal. A key that is merely missing may be a fleet key that no
    longer counts."""
    before, now = ({each.key for each in record.signatures} for record in (present, withdrawal))
    if before - now and now - before:
        out.warn(
            f"{present.reference} was signed by key {', '.join(sorted(before - now))}: machines "
            "that trust only that key keep it until you withdraw it with --sign-with and that key"
        )
