"""`strew serve`: tracker and origin in one process, on one port."""

from __future__ import annotations

import asyncio
import shlex
import signal
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from strew.agent.data_folder import TRACKER_FILE, open_guard, open_tracker, peer_id_in
from strew.agent.fleet.tracker_copies import TrackerCopies
from strew.agent.roles.tracker import TrackerProcess, open_tracker_process
from strew.agent.supervision import is_restarting, supervised
from strew.api.formats.values import ProbeRequest
from strew.cli.call import command_app
from strew.cli.inputs.flags import (
    ConfigFlags,
    FleetFlags,
    JoinFlags,
    MirrorFlags,
    RateFlags,
    ServeFlags,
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
from strew.cli.views.access import PLAIN_PAYLOAD
from strew.cli.views.join_commands import (
    HAND_MADE,
    dashboard_address,
    dashboard_lines,
    join_command,
    token_command,
    welcome_lines,
)
from strew.client.fleet.waiting import retrying
from strew.client.machine.data_folders import is_local, is_loopback, record_address
from strew.content.reference import Address
from strew.dashboard import assets as dashboard
from strew.errors import StrewError
from strew.mirrors.coordination.roles import TRACKER
from strew.mirrors.service import Mirrors
from strew.net.sockets.hosts import first_host
from strew.security.access.links import SESSION
from strew.security.certificates.holders import CertificateHolders
from strew.security.commands.joining import join_as_tracker
from strew.security.issuers.custody import Custody, make_authority, require_secrets
from strew.security.key_files import PUBLISHER_FILE, publisher_key
from strew.security.members.hand_made import require_valid_today
from strew.security.members.issuers import issuers_in
from strew.security.members.protection import Protection
from strew.security.members.trusting import Trusting, fleet_key_of, open_trusting
from strew.settings.config import AUTHORITY_FILE
from strew.settings.settings import Settings
from strew.store.disk import DiskStore
from strew.tasks import in_detached_thread, in_thread, next_beat

if TYPE_CHECKING:  # slow to import, and the driver is an extra
    from strew.tracker.postgres.database import Database

app = command_app(
    "serve",
    "Run a fleet's tracker and origin, until SIGTERM or Ctrl-C. SIGHUP reloads its settings.\n\n"
    "Listens on loopback only, unless --listen gives another address, such as 0.0.0.0:7300. The "
    "first start makes the fleet's authority and signing key in the data folder.",
)

ASK_WITHIN_S = 2.0
"""How long the start waits for the other trackers to say which keys they trust."""

FELLOWS_EVERY_S = 2.0
"""How often the only tracker of a fleet looks whether another one has joined."""


@app.default
async def serve(
    *,
    fleet: FleetFlags = FleetFlags(),
    process: ServeFlags = ServeFlags(),
    join: JoinFlags = JoinFlags(),
    store: StoreFlags = StoreFlags(),
    rates: RateFlags = RateFlags(),
    mirrors: MirrorFlags = MirrorFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> int:
    """Run tracker and origin, and print how to join."""
    keep_writing(out)
    groups = (file, rates, store, fleet, join, process, mirrors)
    with hangup_signal() as hangup:
        return await _serve(SettingsSource("serve", groups, hangup), out)


async def _serve(source: SettingsSource, out: Output) -> int:
    """Open the data folder and the keys, and run until a signal comes. Returns the exit code."""
    found = with_free_folder(source.first)
    start_log(found)
    require_valid_today(found.settings)
    others = await in_detached_thread(others_to_join, found.settings)
    settings = msgspec.structs.replace(found.settings, join=others)
    folder = settings.data_folder
    disk = await in_thread(DiskStore, folder, keep_free=settings.keep_free)
    try:
        kept = await finish_as_member(settings)
        await retrying(partial(join_as_tracker, settings), fleet_start(settings, out))
        async with _database(settings) as database:
            await in_thread(_share_secrets, settings, database)
            await finish_as_issuer(settings, found, database)
            reports = TransferReports(out)
            with open_trusting(settings, folder, publishes=True) as trusting:
                trusting.trust.kept = kept
                number, address = await _run(
                    source, settings, disk, database, trusting, reports, out
                )
    finally:
        await in_thread(disk.close)
    if is_restarting():
        return 0
    out.note("stopped")
    out.result(host=address.host, port=address.port, transfers=reports.done)
    return EXIT_BY_SIGNAL[number]


async def _run(
    source: SettingsSource,
    settings: Settings,
    disk: DiskStore,
    database: Database | None,
    trusting: Trusting,
    reports: TransferReports,
    out: Output,
) -> tuple[signal.Signals, Address]:
    """Run until a signal comes. Returns the signal and the address of this process."""
    folder = settings.data_folder
    host = first_host(settings.listen, ())
    served = Mirrors(settings, TRACKER)
    custody = await in_thread(_custody, settings, database)
    issuer, protection = custody.issuer, Protection.of_member(settings, trusting, custody.holding)
    async with (
        open_guard(settings, database, issuer.pins if issuer is not None else (b"",)) as guard,
        open_tracker(
            folder,
            protection.keyring,
            guard,
            trusting,
            database=database,
            host=host,
            away_for_s=settings.away_for_s,
        ) as tracker,
        open_tracker_process(
            settings,
            disk,
            protection,
            tracker,
            custody,
            on_transfer=reports.on_transfer,
            pages={
                **dashboard.handlers(protection.keyring),
                **served.handlers(),
            },
        ) as agent,
        served.running(agent),
        source.reloading(agent),
    ):
        address = Address(*agent.address)
        if database is not None and not tracker.state.last_version():
            _warn_of_names_left(settings, out)
        await _warn_of_other_signers(agent, out)
        is_one_of_several = bool(settings.join) or database is not None
        agent.driver.keep("copies", partial(_keep_copies, agent, is_one_of_several))
        with stop_signal() as stopped:  # before anything is printed that others react to
            record_address(settings, address)
            _print_welcome(settings, address, agent, out)
            async with supervised(f"tracker and origin at {address}"):
                number = await stop_or_failure(stopped, agent)
        await hand_over(agent, out)
    return number, address


async def _keep_copies(agent: TrackerProcess, is_one_of_several: bool) -> None:
    """Keep what is published at other trackers, from the moment that the fleet has one. A tracker
    that is restored from a backup gets its own later versions back in the same way."""
    names, tracker = agent.names, agent.tracker
    while not (is_one_of_several or tracker.has_lost or issuers_in(names, agent.identity.node)):
        await next_beat(FELLOWS_EVERY_S)
    tracker.takes_over = True
    await TrackerCopies(names, agent.store, agent.artifacts, agent.retention).run()


def others_to_join(settings: Settings) -> tuple[Address, ...]:
    """The addresses to join without that of this process, which a common settings file has."""
    own = settings.listen.port
    return tuple(seed for seed in settings.join if seed.port != own or not _is_here(seed))


def _is_here(address: Address) -> bool:
    """Whether an address belongs to this machine, or all addresses of a name do."""
    if is_local(address):
        return True
    try:
        found = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):
        return False
    return all(
        is_local(Address(str(socket_address[0]), address.port)) for *_, socket_address in found
    )


@asynccontextmanager
async def _database(settings: Settings) -> AsyncIterator[Database | None]:
    """The database of --state; None if the state is in the data folder."""
    if settings.state is None:
        yield None
        return
    from strew.tracker.postgres.database import Database

    database = Database(settings.state)
    try:
        yield database
    finally:
        await in_thread(database.close)


def _warn_of_names_left(settings: Settings, out: Output) -> None:
    """Warn if the database is empty, because the names that this tracker knew without it are not
    used."""
    if (settings.data_folder / TRACKER_FILE).exists():
        out.warn(
            "the database has no names, but the data folder may: stop this process, then "
            f"'strew state copy {shlex.quote(str(settings.data_folder))} URL'"
        )


async def _warn_of_other_signers(agent: TrackerProcess, out: Output) -> None:
    """Warn if a tracker of --join does not trust this one's signing key. Its nodes have their
    trusted keys from it, and so would refuse this tracker's versions once it is down."""
    trust = agent.trusting.trust
    if trust.trusts_members:  # trackers with the fleet key learn each other's keys
        return
    with suppress(TimeoutError):
        async with asyncio.timeout(ASK_WITHIN_S):
            for address in agent.settings.join:
                try:
                    report = await agent.clients.at(address).probe(ProbeRequest())
                except StrewError:
                    continue
                if report.signer and trust.own[0].id not in report.trusts:
                    out.warn(
                        f"tracker {address} signs with another key: nodes that trust only that "
                        f"key refuse what is pushed here (let this tracker join with an empty "
                        "data folder and the token of 'strew token new --role join --tracker')"
                    )
                    return


def _custody(settings: Settings, database: Database | None) -> Custody:
    """The authority of this tracker. Raises ConfigurationError or DiskError."""
    folder = settings.data_folder
    if database is None:
        return Custody(settings, peer_id_in(folder), CertificateHolders(folder))
    from strew.tracker.postgres.shared_files import SharedHolders, agree_on_authority

    agree = partial(agree_on_authority, database, folder)
    return Custody(settings, peer_id_in(folder), SharedHolders(folder, database), agree)


def _share_secrets(settings: Settings, database: Database | None) -> None:
    """Check the secrets of the data folder. Trackers on one database have the same ones."""
    if database is None:
        require_secrets(settings)
        return
    from strew.tracker.postgres.shared_files import share_keys

    folder, key = settings.data_folder, fleet_key_of(settings)
    makers: dict[str, Callable[[], object]] = {}
    if settings.sign_with is None:
        makers[PUBLISHER_FILE] = partial(publisher_key, folder)
    if settings.tls_cert is None and settings.tls_issuer is None:
        makers[AUTHORITY_FILE] = partial(make_authority, folder, key)
    share_keys(database, folder, peer_id_in(folder), makers, key)


def _print_welcome(
    settings: Settings, address: Address, agent: TrackerProcess, out: Output
) -> None:
    """Print how to join and publish."""
    own = agent.trusting.signatory.keys[0].text
    join = token_command(settings, address)
    if settings.tls_cert is not None or (
        settings.fleet_key is not None and agent.protection.key_counts
    ):
        join = join_command(address, agent.trusting)
    page = dashboard_lines(settings, address, agent.gate.dashboard_token())
    out.event(
        "listening",
        host=address.host,
        port=address.port,
        node=agent.identity.node,
        join=join,
        publisher=own,
        dashboard=dashboard_address(settings, address, agent.gate.dashboard_token(SESSION)),
    )
    data = shlex.quote(str(settings.data_folder))
    out.line(f"tracker and origin at {address}, data in {data}")
    out.line()
    out.lines(welcome_lines(settings, address, agent.trusting))
    out.line(f"  versions are signed with {own}")
    out.line("  to watch:")
    out.lines(f"    {line}" for line in page)
    if settings.tls_cert is not None:
        out.note(HAND_MADE)
    out.line()
    if agent.protection.key_counts:
        out.note("whoever has the fleet key can add machines and publish; 'strew lock' ends that")
    if settings.plain_payload:
        out.note("; ".join(PLAIN_PAYLOAD))
    if is_loopback(address):
        out.note(f"only this machine can join; --listen 0.0.0.0:{address.port} lets others")
