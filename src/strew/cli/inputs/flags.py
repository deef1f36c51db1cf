"""Flags that several commands share, generated from strew.settings.settings.

Each group is a dataclass that a command takes as a keyword parameter, `rates: RateFlags =
RateFlags()`; each of its fields becomes a flag. Values stay text here: strew.settings.config
parses them together with the environment and the file, so that errors read the same for all three.
"""

import os
from collections.abc import Callable
from dataclasses import dataclass, fields
from typing import Annotated, TypeVar, dataclass_transform

from strew.cli.inputs.packaged import with_unit
from strew.cli.inputs.parameters import Heading, Parameter
from strew.cli.inputs.process_list import hide_arguments
from strew.cli.terminal.printer import warn_once
from strew.content.selection import Selection
from strew.errors import UsageError, without_credentials
from strew.settings.config import Configuration, FlagValue, Role, load
from strew.settings.keys import KEYS
from strew.settings.quantity import parse_duration
from strew.settings.settings import TRACKER_PORT
from strew.store.system.folder_format import require_known_format

Text = str | None
Texts = list[str] | None

Value = TypeVar("Value")

_VALUES = {
    "bytes": "SIZE",
    "bytes or %": "SIZE",
    "bytes/s": "RATE",
    "s": "TIME",
    "file or 64 hex digits": "FILE",
    "token or file": "TOKEN",
    "pattern of NAME:TAG": "PATTERN",
    "command": "CMD",
    "ed25519:KEY[=PATTERN]": "KEY",
    "URL or file": "URL",
    "host name": "HOST",
    "host or network": "HOST",
}
"""Placeholder of a value in help texts, by unit. Other settings show the unit itself."""

_OWN_VALUES = {
    "--allow": "RULE",
    "--as": "REFERENCE",
    "--base": "PATH",
    "--ca": "FOLDER",
    "--deadline": "TIME",
    "--digest": "DIGEST",
    "--driver": "NAME",
    "--exclude": "PATTERN",
    "--uses": "N",
    "--expect": "NODES",
    "--file-name": "NAME",
    "--for": "TIME",
    "--from": "HOST:PORT",
    "--host": "HOST",
    "--hosts-dir": "FOLDER",
    "--kubelet": "FOLDER",
    "--include": "PATTERN",
    "--into": "FOLDER",
    "--limit": "SIZE",
    "--max-failed": "SHARE",
    "--name": "NAME",
    "--output": "PATH",
    "--pause": "TIME",
    "--quorum": "SHARE",
    "--recording": "FILE",
    "--remote-strew": "COMMAND",
    "--root": "FOLDER",
    "--rsh": "COMMAND",
    "--scope": "PATTERN",
    "--size": "SIZE",
    "--times": "keep|DATE",
    "--wave": "WAVE",
    "--waves": "WAVE,...",
}
"""Placeholders of the flags that are not settings."""

SETTINGS = Heading("Settings", sort_key=1)
ADVANCED = Heading("Advanced", sort_key=2)
_ADVANCED_KEYS = frozenset(
    {
        "allow-host",
        "chunk-stall",
        "dht-open",
        "download-credit",
        "log-format",
        "log-level",
        "name-life",
        "neighbours",
        "otlp-endpoint",
        "sign-with",
        "plain-payload",
        "upload-slots",
        "keep-owners",
        "mirror-allow",
        "away-for",
        "mirror-keep",
        "hf-upstream",
        "payload-threads",
        "run-timeout",
        "oci-skip",
        "oci-tag-ttl",
    }
)


def setting(key: str, *, default: str = "") -> Parameter:
    """The flag of a setting. `default` is shown if the command's default differs from the
    setting's."""
    setting = KEYS[key]
    chosen = default or setting.default
    about = setting.about
    if about.partition(":")[0] not in setting.unit.split("|"):  # values stay as they are typed
        about = about[0].upper() + about[1:]
    about += f". [default: {chosen}]" if chosen else "."
    return Parameter(
        name=f"--{key}",
        help=about,
        negative="",
        show_default=False,
        metavar=_VALUES.get(
            setting.unit, setting.unit.upper() if setting.unit.isalpha() else setting.unit
        ),
        group=ADVANCED if key.startswith("tls-") or key in _ADVANCED_KEYS else SETTINGS,
    )


def ignored(key: str) -> Parameter:
    """The hidden flag of a key of strew.settings.keys.IGNORED."""
    return Parameter(name=f"--{key}", negative="", show=False)


def flag(name: str, about: str, *, short: str = "") -> Parameter:
    """A flag of one command that is not a setting. It can also be set by STREW_<NAME>."""
    variable = "STREW_" + name.removeprefix("--").upper().replace("-", "_")
    return Parameter(
        name=[name, short] if short else name,
        help=about,
        env_var=variable,
        show_env_var=False,  # `strew --help` mentions it once for all
        negative="",
        show_default=False,
        metavar=_OWN_VALUES.get(name),
        allow_leading_hyphen=short != "",  # `-o -` is standard output
    )


STDIN = "-"

TIMES_FLAG = flag(
    "--times",
    "Modification times: 'keep', or one time for all files, such as 2026-01-31. [default: the time "
    "of arrival]",
)

AWAY_FLAG = flag(
    "--fail-if-away", "Fail with exit code 8 if a machine that follows the name is away."
)

EXPECT_FLAG = flag(
    "--expect", "Fail with exit code 8 if fewer machines than this activate it. [default: 1]"
)

_REFERENCE = Parameter(help="NAME:TAG, blake3:<64 hex digits> or strew://HOST:PORT/NAME:TAG.")
ReferenceArgument = Annotated[str, _REFERENCE]
OptionalReference = Annotated[Text, _REFERENCE]


def read_flag(flag: str, text: str | None, read: Callable[[str], Value], default: Value) -> Value:
    """Parse the value of a flag, or return `default` if it was not given. Raises UsageError, which
    names the flag, if the value is invalid."""
    if text is None:
        return default
    try:
        return read(text)
    except UsageError as error:
        raise UsageError(f"{flag}: {error.message}", hint=error.hint) from None


def deadline_in(text: str | None) -> float | None:
    """The seconds of --deadline. Raises UsageError if it is not a valid duration."""
    return read_flag("--deadline", text, parse_duration, None)


@dataclass_transform(kw_only_default=True, frozen_default=True)
def _settings_group(group: type[Value]) -> type[Value]:
    """Make a class a group of flags. Every command creates all groups, and Python compiles each
    method of a dataclass at that time. So a group gets only `__init__`, and is frozen only for type
    checkers."""
    fields_only = dataclass(kw_only=True, repr=False, eq=False)
    return Parameter(name="*", group=SETTINGS)(fields_only(group))


@Parameter(name="*")
@dataclass(frozen=True, slots=True, kw_only=True)
class SelectionFlags:
    """The flags for commands that can take some files of a folder."""

    include: Annotated[
        Texts,
        flag(
            "--include",
            "Only the files that match, such as '*.safetensors' or 'onnx/'. Can be repeated.",
        ),
    ] = None
    exclude: Annotated[
        Texts,
        flag("--exclude", "Not the files that match, even if they are included. Can be repeated."),
    ] = None

    def selection(self) -> Selection:
        """The files that these flags select. Raises UsageError if a pattern is invalid."""
        return Selection.of(self.include, self.exclude)


ALL_FILES = SelectionFlags()


@_settings_group
class ConfigFlags:
    """The flags for commands that read settings."""

    config: Annotated[
        Text,
        Parameter(name="--config", help="Settings file.", metavar="FILE"),
    ] = None


@_settings_group
class RateFlags:
    """The flags for commands that transfer data."""

    rate: Annotated[Text, setting("rate")] = None
    rate_up: Annotated[Text, setting("rate-up")] = None
    rate_down: Annotated[Text, setting("rate-down")] = None
    pack: Annotated[Text, setting("pack")] = None


@_settings_group
class SiteFlags:
    """The flags for processes that take part in swarms. `strew push` has a --background of its
    own."""

    site_rate: Annotated[Text, setting("site-rate")] = None
    background: Annotated[bool | None, setting("background")] = None


@_settings_group
class TlsFlags:
    """The flags for hand-made certificates."""

    profile: Annotated[Text, ignored("profile")] = None
    tls_ca: Annotated[Text, setting("tls-ca")] = None
    tls_cert: Annotated[Text, setting("tls-cert")] = None
    tls_key: Annotated[Text, setting("tls-key")] = None


@_settings_group
class ClientFlags(TlsFlags):
    """The flags for clients of a tracker or a node."""

    at: Annotated[Texts, setting("at")] = None
    token: Annotated[Text, setting("token")] = None
    fleet_key: Annotated[Text, setting("fleet-key")] = None
    trust: Annotated[Texts, setting("trust")] = None


@_settings_group
class SigningFlags:
    """The flags for commands that sign names."""

    sign_with: Annotated[Text, setting("sign-with")] = None
    name_life: Annotated[Text, setting("name-life")] = None


@_settings_group
class TokenFlags(TlsFlags):
    """The flags for commands that manage tokens."""

    at: Annotated[Texts, setting("at")] = None
    token: Annotated[Text, setting("token")] = None


@_settings_group
class FleetFlags(TlsFlags):
    """The flags for the keys and the trust of `strew node` and `strew serve`."""

    fleet_key: Annotated[Text, setting("fleet-key")] = None
    trust: Annotated[Texts, setting("trust")] = None
    sign_with: Annotated[Text, setting("sign-with")] = None
    name_life: Annotated[Text, setting("name-life")] = None
    zone: Annotated[Text, setting("zone")] = None


@_settings_group
class JoinFlags:
    """The flags for members that join others."""

    join: Annotated[Texts, setting("join")] = None


@_settings_group
class FollowFlags:
    """The flags for nodes that download published names."""

    follow: Annotated[Texts, setting("follow")] = None
    into: Annotated[Text, setting("into")] = None
    layout: Annotated[Text, setting("layout")] = None
    label: Annotated[Texts, setting("label")] = None
    run: Annotated[Texts, setting("run")] = None
    run_timeout: Annotated[Text, setting("run-timeout")] = None
    keep_owners: Annotated[bool | None, setting("keep-owners")] = None


@_settings_group
class DataFlags:
    """The flags for commands that only need the data folder."""

    data: Annotated[Text, setting("data")] = None


@_settings_group
class DiskFlags(DataFlags):
    """The flags for commands that write artifacts to disks."""

    keep_free: Annotated[Text, setting("keep-free")] = None


@_settings_group
class StoreFlags(DiskFlags):
    """The flags for processes that manage a store."""

    store_limit: Annotated[Text, setting("store-limit")] = None
    keep: Annotated[Text, setting("keep")] = None
    keep_for: Annotated[Text, setting("keep-for")] = None


@_settings_group
class ProcessFlags(SiteFlags):
    """The flags for processes that run until they are stopped."""

    listen: Annotated[Text, setting("listen")] = None
    allow_host: Annotated[Texts, setting("allow-host")] = None
    publish_token: Annotated[bool | None, ignored("publish-token")] = None
    signed_requests: Annotated[bool | None, ignored("signed-requests")] = None
    plain_payload: Annotated[bool | None, setting("plain-payload")] = None
    upload_slots: Annotated[Text, setting("upload-slots")] = None
    neighbours: Annotated[Text, setting("neighbours")] = None
    payload_threads: Annotated[Text, setting("payload-threads")] = None
    dht_open: Annotated[bool | None, setting("dht-open")] = None
    away_for: Annotated[Text, setting("away-for")] = None
    log_format: Annotated[Text, setting("log-format")] = None
    log_level: Annotated[Text, setting("log-level")] = None
    otlp_endpoint: Annotated[Text, setting("otlp-endpoint")] = None


@_settings_group
class NodeFlags(ProcessFlags):
    """The flags for `strew node`."""

    join_token: Annotated[Text, setting("join-token")] = None
    download_credit: Annotated[Text, setting("download-credit")] = None
    chunk_stall: Annotated[Text, setting("chunk-stall")] = None


@_settings_group
class MirrorFlags:
    """The flags for processes through which other programs download."""

    mirror: Annotated[Texts, setting("mirror")] = None
    mirror_upstream: Annotated[Texts, setting("mirror-upstream")] = None
    mirror_allow: Annotated[Texts, setting("mirror-allow")] = None
    mirror_keep: Annotated[Text, setting("mirror-keep")] = None
    hf_upstream: Annotated[Text, setting("hf-upstream")] = None
    oci_private: Annotated[Text, setting("oci-private")] = None
    oci_skip: Annotated[Texts, setting("oci-skip")] = None
    oci_tag_ttl: Annotated[Text, setting("oci-tag-ttl")] = None


@_settings_group
class MirrorInstallFlags:
    """The flags for `strew mirror install`: the settings of the node that runtimes must know."""

    listen: Annotated[Text, setting("listen")] = None
    mirror_upstream: Annotated[Texts, setting("mirror-upstream")] = None
    mirror_allow: Annotated[Texts, setting("mirror-allow")] = None


@_settings_group
class ServeFlags(ProcessFlags):
    """The flags for `strew serve`."""

    listen: Annotated[Text, setting("listen", default=f"127.0.0.1:{TRACKER_PORT}")] = None
    join_token: Annotated[Text, setting("join-token")] = None
    state: Annotated[Text, setting("state")] = None
    tls_issuer: Annotated[Text, setting("tls-issuer")] = None


FlagGroup = (
    ConfigFlags
    | RateFlags
    | TlsFlags
    | JoinFlags
    | SigningFlags
    | FollowFlags
    | DataFlags
    | SiteFlags
    | MirrorFlags
    | MirrorInstallFlags
)


def configuration(
    role: Role, *groups: FlagGroup, transfers: bool = False, as_running: bool = False
) -> Configuration:
    """The settings of a command. On a packaged machine it takes those of the service; see
    strew.cli.inputs.packaged, also for `transfers` and `as_running`."""
    own = own_configuration(role, *groups)
    return of_known_format(with_unit(own, role, transfers=transfers, as_running=as_running))


def of_known_format(found: Configuration) -> Configuration:
    """The same settings. Raises DiskError if their data folder is from a newer strew."""
    if found.settings.data is not None:
        require_known_format(found.settings.data)
    return found


def own_configuration(role: Role, *groups: FlagGroup) -> Configuration:
    """Load all settings, with the flags of these groups; see strew.settings.config.load."""
    given: dict[str, FlagValue] = {}
    config_path: str | None = None
    for group in groups:
        for field in fields(group):
            value = getattr(group, field.name)
            if field.name == "config":
                config_path = value
            elif value is not None:
                text = "yes" if value is True else value
                given[field.name.replace("_", "-")] = text
    found = load(given, config_path=config_path, role=role)
    if found.warning:
        warn_once(found.warning)
    texts = ((key, text) for key, text in given.items() if isinstance(text, str))
    hide_arguments(text for key, text in texts if _is_secret(key, text))
    return found


def _is_secret(key: str, text: str) -> bool:
    """Whether a flag has a secret itself, and not the name of a file with it."""
    if key in KEYS and KEYS[key].secret:
        return not os.path.lexists(text)
    return without_credentials(text) != text
