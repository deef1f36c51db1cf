"""`strew node`: runs the agent of this machine."""

from functools import partial
from typing import TYPE_CHECKING

from strew.agent.data_folder import open_guard, peer_id_in
from strew.agent.roles.node import open_node
from strew.agent.supervision import is_restarting, supervised
from strew.cli.call import command_app
from strew.cli.inputs.flags import (
    ConfigFlags,
    FleetFlags,
    FollowFlags,
    JoinFlags,
    MirrorFlags,
    NodeFlags,
    RateFlags,
    StoreFlags,
)
from strew.cli.inputs.fleet_start import fleet_start
from strew.cli.inputs.second_process import with_free_folder
from strew.cli.inputs.upgrading import finish_as_issuer, finish_as_member
from strew.cli.service import (
    SettingsSource,
    TransferReports,
    hand_over,
    keep_writing,
    start_log,
    stop_or_failure,
)
from strew.cli.signals import EXIT_BY_SIGNAL, hangup_signal, stop_signal
from strew.cli.terminal.output import Output
from strew.cli.views.join_commands import HAND_MADE, dashboard_lines, welcome_lines
from strew.client.fleet.waiting import retrying
from strew.client.machine.data_folders import is_loopback, record_address
from strew.client.machine.running_node import telling_settings
from strew.content.reference import Address
from strew.dashboard import assets as dashboard
from strew.errors import DiskError
from strew.mirrors.service import Mirrors
from strew.security.certificates.files import is_there
from strew.security.certificates.holding import HeldCertificate
from strew.security.commands.joining import join_as_node
from strew.security.key_files import publisher_key
from strew.security.members.hand_made import require_valid_today
from strew.security.members.protection import Protection
from strew.security.members.trusting import open_trusting
from strew.settings.config import AUTHORITY_FILE
from strew.settings.settings import Settings
from strew.store.disk import DiskStore
from strew.tasks import in_thread

if TYPE_CHECKING:
    from strew.security.issuers.custody import Custody

app = command_app(
    "node",
    "Run the node of this machine, until SIGTERM or Ctrl-C. SIGHUP reloads its settings.\n\n"
    "It downloads each version that matches --follow as soon as it is published, installs it "
    "atomically, and uploads it to other nodes. 'strew token new --role join' prints the command "
    "to join a fleet. A node without --join starts a fleet without a tracker.",
)


@app.default
async def node(
    *,
    join: JoinFlags = JoinFlags(),
    fleet: FleetFlags = FleetFlags(),
    follow: FollowFlags = FollowFlags(),
    store: StoreFlags = StoreFlags(),
    rates: RateFlags = RateFlags(),
    agent_flags: NodeFlags = NodeFlags(),
    mirrors: MirrorFlags = MirrorFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> int:
    """Join a fleet, and install the names that it follows."""
    keep_writing(out)
    groups = (file, rates, join, fleet, follow, store, agent_flags, mirrors)
    with hangup_signal() as hangup:
        return await _run(SettingsSource("node", groups, hangup), out)


async def _run(source: SettingsSource, out: Output) -> int:
    """Run until a signal comes. Returns the exit code."""
    found = with_free_folder(source.first)
    start_log(found)
    require_valid_today(found.settings)
    settings = found.settings
    disk = await in_thread(
        DiskStore,
        settings.data_folder,
        keeps_owners=settings.keep_owners,
        keep_free=settings.keep_free,
    )
    try:
        _prepare_folder(disk, out, settings)
        _warn_of_loopback(settings, out)
        if found.deleted_token:
            out.note(f"starting without the join token: {found.deleted_token!r} does not exist")
        # after the folder is locked and writable, because a join token can be used only once
        kept = await finish_as_member(settings)
        await finish_as_issuer(settings, found)
        await retrying(partial(join_as_node, settings), fleet_start(settings, out))
        reports = TransferReports(out)
        served = Mirrors(settings)
        custody = await in_thread(_custody, settings)
        issuer = custody.issuer if custody is not None else None
        with open_trusting(settings, settings.data_folder, publishes=bool(issuer)) as trusting:
            trusting.trust.kept = kept
            protection = Protection.of_member(
                settings, trusting, custody.holding if custody else None
            )
            async with (
                open_guard(settings, pins=issuer.pins if issuer is not None else (b"",)) as guard,
                open_node(
                    settings,
                    disk,
                    protection,
                    guard,
                    seeds=settings.join,
                    custody=custody,
                    on_transfer=reports.on_transfer,
                    pages={**dashboard.handlers(protection.keyring), **served.handlers()},
                ) as agent,
                served.running(agent),
                source.reloading(agent, partial(_prepare_folder, disk, out)),
                telling_settings(lambda: agent.settings, Address(*agent.address)),
            ):
                address = Address(*agent.address)
                with stop_signal() as stopped:  # before anything is printed that others react to
                    name = agent.identity.node
                    record_address(settings, address)
                    out.event("listening", host=address.host, port=address.port, node=name)
                    welcome = _welcome(settings, address)
                    out.note(welcome)
                    if custody is not None and not settings.join:
                        out.lines(welcome_lines(settings, address, agent.trusting))
                        page = dashboard_lines(settings, address, agent.gate.dashboard_token())
                        out.lines(f"  {line}" for line in page)
                        if settings.tls_cert is not None:
                            out.note(HAND_MADE)
                    async with supervised(welcome):
                        number = await stop_or_failure(stopped, agent)
                await hand_over(agent, out)
    finally:
        await in_thread(disk.close)
    if is_restarting():
        return 0
    out.note("stopped")
    out.result(node=name, port=address.port, transfers=reports.done)
    return EXIT_BY_SIGNAL[number]


def _custody(settings: Settings) -> "Custody | None":
    """The authority of a first node, which keeps it if it later joins through other nodes. None for
    any other node. Raises ConfigurationError or DiskError."""
    folder = settings.data_folder
    if settings.join and not is_there(folder / AUTHORITY_FILE):
        return None
    from strew.security.certificates.holders import CertificateHolders
    from strew.security.issuers.custody import Custody, require_secrets  # other nodes do without

    require_secrets(settings)
    if not is_there(folder / AUTHORITY_FILE) and HeldCertificate(folder).has_enrolled:
        return None  # it is a member of a fleet, and only lacks --join
    if settings.tls_cert is None and settings.sign_with is None:
        publisher_key(folder)  # first: an issuer without it counts as damaged
    return Custody(settings, peer_id_in(folder), CertificateHolders(folder))


def _prepare_folder(disk: DiskStore, out: Output, settings: Settings) -> None:
    """Create the folder for installed artifacts. If its disk is not mounted, the node waits for it
    instead of filling the disk below. Raises DiskError if the folder cannot be created."""
    if (into := settings.followed_folder) is None:
        return
    if problem := disk.disk_problem(into.absolute()):
        out.warn(f"cannot install into {str(into)!r} yet: {problem}")
        return
    try:
        into.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise DiskError(
            f"cannot create folder {str(into)!r}: {error.strerror}",
            hint="choose another with --into",
        ) from None


def _warn_of_loopback(settings: Settings, out: Output) -> None:
    """Warn if the other machines of the fleet cannot reach this node."""
    if is_loopback(settings.listen) and not all(map(is_loopback, settings.join)):
        out.warn(
            f"other machines cannot download from {settings.listen}: "
            f"give --listen 0.0.0.0:{settings.listen.port}, or an address of this machine"
        )


def _welcome(settings: Settings, address: Address) -> str:
    joins = ", ".join(map(str, settings.join))
    follows = ", ".join(settings.follow)
    how = f"joining {joins}" if joins else "first node of a new fleet"
    what = f"following {follows} into {settings.into}" if follows else "following nothing"
    return f"node at {address}, {how}, {what}"
