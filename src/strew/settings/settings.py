"""The declarations of all settings: meaning, unit, default, limits, and the effect of changes.

Each field of `Settings` carries its `Setting`, which gives its environment variable, its key in the
file and its help text. Its flag is listed by hand in strew.cli.inputs.flags. The key is the same
everywhere: `rate-up` in the file, `--rate-up`, `STREW_RATE_UP`. strew.settings.config decides which
source takes precedence."""

import shlex
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Literal, get_args

import msgspec

from strew.content.name_patterns import parse_pattern
from strew.content.reference import NODE_PORT as NODE_PORT
from strew.content.reference import TRACKER_PORT as TRACKER_PORT
from strew.content.reference import Address, parse_address
from strew.content.sizes import DiskShare
from strew.errors import ConfigurationError
from strew.protocol.labels import LABELS_MAX
from strew.protocol.packing import PackMode
from strew.security.access.tokens import parse_token
from strew.security.trust.anchors import Anchor, parse_anchor
from strew.settings.hook import Hook, parse_hook
from strew.settings.networks import BACKGROUND, PACK, SITE_RATE
from strew.settings.quantity import (
    MIB,
    UNLIMITED,
    parse_duration,
    parse_size_or_share,
)
from strew.settings.setting import (
    Setting,
    parse_choice,
    parse_collector,
    parse_count,
    parse_count_or_auto,
    parse_database,
    parse_file,
    parse_folder,
    parse_host,
    parse_hub,
    parse_label,
    parse_listen,
    parse_network,
    parse_repository,
    parse_size_or_none,
    parse_upstream,
    parse_yes_or_no,
    parse_zone,
)
from strew.settings.timetable import Rate, parse_rate_or_timetable

LogFormat = Literal["text", "json"]
LogLevel = Literal["debug", "info", "warning", "error"]
Mirror = Literal["url", "hf", "oci"]
OciPrivate = Literal["skip", "own", "challenge"]
Layout = Literal["flat", "releases"]

JOIN_MAX = 16
"""Maximum number of trackers and nodes to join through; more would only delay the error if none
answers."""

FOLLOW_MAX = 64
"""Maximum number of patterns in an announce."""

TRUST_MAX = 64
"""Maximum number of keys in settings; use `strew key trust` for more."""

HOSTS_MAX = 16

MIRROR_HOSTS_MAX = 256
"""Maximum number of hosts to read from, and of networks that may ask."""


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """All settings of a process, created by strew.settings.config.load."""

    listen: Annotated[
        Address,
        Setting(
            "listen",
            parse_listen,
            "address to listen on (TCP and UDP), for other nodes and HTTP",
            default=f"127.0.0.1:{NODE_PORT}",
            unit="HOST:PORT",
            raising="with an address that other machines can reach, they can download from here; "
            "0.0.0.0 listens on all interfaces",
            lowering="127.0.0.1 is reachable from this machine only; port 0 takes any free port",
        ),
    ]
    at: Annotated[
        tuple[Address, ...],
        Setting(
            "at",
            parse_address,
            "tracker (or node) that a command talks to; of several, the first that answers is used",
            default=f"127.0.0.1:{TRACKER_PORT}",
            unit="HOST:PORT",
            many=JOIN_MAX,
        ),
    ]
    join: Annotated[
        tuple[Address, ...],
        Setting(
            "join",
            parse_address,
            "trackers or nodes through which to join the fleet; the first tracker that answers "
            "is used",
            unit="HOST:PORT",
            many=JOIN_MAX,
        ),
    ]
    data: Annotated[
        Path | None,
        Setting(
            "data",
            parse_folder,
            "data folder: index, keys and cached artifacts",
            default="",  # depends on HOME and role: strew.settings.config.default_data_folder
            unit="folder",
        ),
    ]
    state: Annotated[
        str | None,
        Setting(
            "state",
            parse_database,
            "PostgreSQL database in which 'strew serve' keeps versions, tokens and history, shared "
            "by all trackers of the fleet: its URL, or a file with it; needs the extra: "
            "pip install 'strew[postgres]'",
            unit="URL or file",
            secret=True,
        ),
    ]
    into: Annotated[
        Path | None,
        Setting(
            "into",
            parse_folder,
            "folder in which followed versions are installed; --follow needs it",
            unit="folder",
        ),
    ]
    follow: Annotated[
        tuple[str, ...],
        Setting(
            "follow",
            parse_pattern,
            "versions to download as soon as they are published, such as 'app:*'",
            unit="pattern of NAME:TAG",
            many=FOLLOW_MAX,
            reloads=True,
        ),
    ]
    layout: Annotated[
        Layout,
        Setting(
            "layout",
            parse_choice(get_args(Layout)),
            "flat: a new version replaces the one before; releases: versions are kept beside each "
            "other in NAME/releases/TAG, and NAME/current is a link to the active one",
            default="flat",
            unit="flat|releases",
        ),
    ]
    label: Annotated[
        tuple[str, ...],
        Setting(
            "label",
            parse_label,
            "label of this machine; wave=canary puts it into the wave 'canary' of 'strew activate'",
            unit="KEY=VALUE",
            many=LABELS_MAX,
            reloads=True,
        ),
    ]
    run: Annotated[
        tuple[Hook, ...],
        Setting(
            "run",
            parse_hook,
            "hook: a program to run after a new version was installed; it gets "
            "STREW_NAME, STREW_TAG, STREW_PATH, STREW_ARTIFACT and STREW_PREVIOUS",
            unit="command",
            many=FOLLOW_MAX,
            reloads=True,
        ),
    ]
    run_timeout_s: Annotated[
        float,
        Setting(
            "run-timeout",
            parse_duration,
            "how long the hook of --run may take, after which it is killed and counts as failed",
            default="60s",
            unit="s",
            lowest=1,
            highest=86_400,
            raising="a hook that hangs is noticed later, and 'strew push --wait' waits for it",
            lowering="a hook that starts a large program may be killed too early",
            reloads=True,
        ),
    ]
    fleet_key: Annotated[
        str | None,
        Setting(
            "fleet-key",
            str,  # strew.settings.config reads the file
            "optional root secret, with which machines join and commands publish without a token: "
            "a file with 64 hex digits, or the digits themselves",
            unit="file or 64 hex digits",
            secret=True,
        ),
    ]
    token: Annotated[
        str | None,
        Setting(
            "token",
            parse_token,
            "access token, or a file with it; it is enough for all that its role allows",
            unit="token or file",
            secret=True,
        ),
    ]
    join_token: Annotated[
        str | None,
        Setting(
            "join-token",
            parse_token,
            "token with which this machine joins its fleet at the first start, or a file with it",
            unit="token or file",
            secret=True,
        ),
    ]
    allow_host: Annotated[
        tuple[str, ...],
        Setting(
            "allow-host",
            parse_host,
            "host names of this machine that are accepted in HTTP requests, besides its addresses",
            unit="host name",
            many=HOSTS_MAX,
            raising="allows DNS rebinding attacks: list only names that you control",
        ),
    ]
    plain_payload: Annotated[
        bool,
        Setting(
            "plain-payload",
            parse_yes_or_no,
            "on a trusted network, exchange chunks unencrypted with peers that have this setting "
            "too",
            default="no",
            unit="yes|no",
            raising="saves processor time; whoever reads the network reads the files",
            lowering="chunks are encrypted like everything else",
        ),
    ]
    trust: Annotated[
        tuple[Anchor, ...],
        Setting(
            "trust",
            parse_anchor,
            "public key of a trusted publisher; KEY=PATTERN trusts it for matching names only",
            unit="ed25519:KEY[=PATTERN]",
            many=TRUST_MAX,
            reloads=True,
        ),
    ]
    sign_with: Annotated[
        Path | None,
        Setting(
            "sign-with",
            parse_file,
            "private key to sign published versions with, created by 'strew key new'",
            unit="file",
        ),
    ]
    name_life_s: Annotated[
        float,
        Setting(
            "name-life",
            parse_duration,
            "how long a version signed here is valid for new downloads; a tracker renews its own",
            default="365d",
            unit="s",
            lowest=1,
            highest=10 * 365 * 86400,
            raising="an old record can be replayed to a new node for longer",
            lowering="versions must be published again more often",
        ),
    ]
    tls_ca: Annotated[
        Path | None,
        Setting(
            "tls-ca",
            parse_file,
            "hand-made certificates: CA certificates of this fleet, in PEM",
            unit="file",
        ),
    ]
    tls_cert: Annotated[
        Path | None,
        Setting(
            "tls-cert",
            parse_file,
            "hand-made certificates: this machine's certificate, in PEM; reloaded when it changes",
            unit="file",
        ),
    ]
    tls_key: Annotated[
        Path | None,
        Setting(
            "tls-key",
            parse_file,
            "hand-made certificates: this machine's private key, in PEM, readable by its owner "
            "only (mode 0600)",
            unit="file",
        ),
    ]
    tls_issuer: Annotated[
        Path | None,
        Setting(
            "tls-issuer",
            parse_folder,
            "hand-made certificates: CA folder ('strew key ca') with which this process renews the "
            "certificates of nodes",
            unit="folder",
        ),
    ]
    zone: Annotated[
        str,
        Setting(
            "zone",
            parse_zone,
            "where this machine is, such as eu/fra/rack7; a file crosses each boundary once",
            unit="label",
            raising="smaller zones save more traffic between zones",
            lowering="no zone: sites are found by their round trip",
        ),
    ]
    rate_up_bytes_per_s: Annotated[
        Rate,
        Setting(
            "rate-up",
            parse_rate_or_timetable,
            "upload limit; --rate sets both directions",
            default=UNLIMITED,
            unit="bytes/s",
            lowest=1024,
            raising="other nodes finish sooner; above the real rate of the uplink, latency grows "
            "for all its traffic",
            lowering="leaves capacity for other traffic; the fleet waits for its slowest uplinks",
            reloads=True,
        ),
    ]
    rate_down_bytes_per_s: Annotated[
        Rate,
        Setting(
            "rate-down",
            parse_rate_or_timetable,
            "download limit; --rate sets both directions",
            default=UNLIMITED,
            unit="bytes/s",
            lowest=1024,
            raising="this machine finishes sooner",
            lowering="leaves capacity for other traffic, and may become the bottleneck",
            reloads=True,
        ),
    ]
    site_rate_bytes_per_s: Annotated[Rate, SITE_RATE]
    background: Annotated[bool, BACKGROUND]
    pack: Annotated[PackMode, PACK]
    upload_slots: Annotated[
        int,
        Setting(
            "upload-slots",
            parse_count,
            "simultaneous uploads of requested chunks",
            default="3",
            unit="sends",
            lowest=1,
            highest=64,
            raising="uses a fast or distant link better; each upload gets slower, and chunks "
            "spread later",
            lowering="1 leaves gaps between uploads",
        ),
    ]
    download_credit: Annotated[
        int,
        Setting(
            "download-credit",
            parse_count,
            "chunks requested at the same time; should equal upload-slots",
            default="3",
            unit="chunks",
            lowest=1,
            highest=64,
            raising="more chunks wait at senders that could serve others",
            lowering="the downlink idles between chunks",
        ),
    ]
    payload_threads: Annotated[
        int | None,
        Setting(
            "payload-threads",
            parse_count_or_auto,
            "threads that receive and send chunks; auto: one for each core on fast links, "
            "0: the main thread",
            default="auto",
            unit="threads",
            highest=8,
            raising="uses more cores whatever the rate; ignored with a rate limit",
            lowering="saves memory; with 0, fast links cost more processor time",
        ),
    ]
    neighbours: Annotated[
        int,
        Setting(
            "neighbours",
            parse_count,
            "connected nodes in each swarm",
            default="40",
            unit="nodes",
            lowest=2,
            highest=256,
            raising="more to choose from, more connections and HAVE messages: both grow with it",
            lowering="below 12, rare chunks are found late; below 4, a swarm can split",
        ),
    ]
    store_limit_bytes: Annotated[
        int | None,
        Setting(
            "store-limit",
            parse_size_or_none,
            "disk space for cached artifacts; beyond it, those are deleted that were used longest "
            "ago and are not followed, mounted or published here",
            default=UNLIMITED,
            unit="bytes",
            lowest=MIB,
            raising="keeps more old versions, whose chunks new versions can reuse",
            lowering="uses less disk; new versions are downloaded completely",
        ),
    ]
    keep_free: Annotated[
        int | DiskShare | None,
        Setting(
            "keep-free",
            parse_size_or_share,
            "space that stays free on each disk that strew writes to, such as 20GB or 20%; what "
            "nothing uses is deleted to leave a third more, or without it 5%, at most 5 GiB",
            unit="bytes or %",
            raising="downloads pause and old versions are deleted earlier",
            lowering="strew can take space that other programs need",
        ),
    ]
    keep_owners: Annotated[
        bool,
        Setting(
            "keep-owners",
            parse_yes_or_no,
            "give installed files the owners, set-uid bits, capabilities and extended attributes "
            "that were published with 'strew push --keep-owners'; needs root",
            default="no",
            unit="yes|no",
            raising="whoever may publish can install programs that run as root",
            lowering="files belong to the user that runs strew",
        ),
    ]
    keep: Annotated[
        int | None,
        Setting(
            "keep",
            parse_count,
            "versions of each NAME to keep; older ones are deleted, with their installed files",
            unit="versions",
            lowest=1,
            highest=10_000,
            raising="more versions for a rollback, and more disk space",
            lowering="uses less disk; a deleted version must be pushed again",
            reloads=True,
        ),
    ]
    keep_for_s: Annotated[
        float | None,
        Setting(
            "keep-for",
            parse_duration,
            "how long a version is kept after a newer one of its NAME was published",
            unit="s",
            lowest=1,
            highest=10 * 365 * 86400,
            raising="more versions for a rollback, and more disk space",
            lowering="uses less disk; a deleted version must be pushed again",
            reloads=True,
        ),
    ]
    chunk_stall_s: Annotated[
        float,
        Setting(
            "chunk-stall",
            parse_duration,
            "timeout of a chunk, after which it is requested from another node",
            default="5s",
            unit="s",
            lowest=0.5,
            highest=600,
            raising="tolerates slow links; chunks requested from a dead node are delayed longer",
            lowering="reacts faster to dead nodes; slow ones time out too, which wastes their "
            "traffic",
        ),
    ]
    away_for_s: Annotated[
        float,
        Setting(
            "away-for",
            parse_duration,
            "how long a machine that no longer answers is remembered and reported as away",
            default="7d",
            unit="s",
            lowest=1,
            highest=365 * 86400,
            raising="machines that were off for longer are still reported; so are removed ones",
            lowering="removed machines are forgotten sooner, and so are broken ones",
        ),
    ]
    dht_open: Annotated[
        bool,
        Setting(
            "dht-open",
            parse_yes_or_no,
            "open the distributed hash table to BitTorrent clients (BEP 5); set it equally on "
            "all nodes",
            default="no",
            unit="yes|no",
            raising="anyone who can reach the UDP port can look up and announce artifacts",
            lowering="only nodes of the fleet can use it",
        ),
    ]
    log_format: Annotated[
        LogFormat,
        Setting(
            "log-format",
            parse_choice(get_args(LogFormat)),
            "log lines on stderr for people or for programs",
            default="text",
            unit="text|json",
            reloads=True,
        ),
    ]
    log_level: Annotated[
        LogLevel,
        Setting(
            "log-level",
            parse_choice(get_args(LogLevel), {"warn": "warning"}),
            "minimum severity of log lines",
            default="info",
            unit="debug|info|warning|error",
            raising="fewer log lines",
            lowering="debug writes several lines per chunk and slows a fast transfer",
            reloads=True,
        ),
    ]
    otlp_endpoint: Annotated[
        str | None,
        Setting(
            "otlp-endpoint",
            parse_collector,
            "OpenTelemetry collector (OTLP over HTTP) to send a span to for each transfer; needs "
            "the extra: pip install 'strew[otel]'",
            unit="URL",
        ),
    ]

    mirror: Annotated[
        tuple[Mirror, ...],
        Setting(
            "mirror",
            parse_choice(get_args(Mirror)),
            "how other programs on this machine can download through the fleet: url serves "
            "http://127.0.0.1:7301/url/https://HOST/PATH, hf serves Hugging Face clients that have "
            "HF_ENDPOINT=http://127.0.0.1:7301/hf, oci serves container runtimes "
            "('strew mirror install')",
            unit="url|hf|oci",
            many=len(get_args(Mirror)),
        ),
    ]
    mirror_upstream: Annotated[
        tuple[str, ...],
        Setting(
            "mirror-upstream",
            parse_upstream,
            "host that --mirror url and 'strew push ADDRESS' may read from, redirects included; "
            "*.HOST for all below it, an address or network for hosts that are not on the "
            "internet; for --mirror oci a registry besides the public ones: HOST, HOST:PORT, or "
            "http://HOST:PORT without TLS; REGISTRY=URL reads a registry from a mirror or cache",
            unit="host or network",
            many=MIRROR_HOSTS_MAX,
            raising="programs on this machine reach more through it",
        ),
    ]
    mirror_allow: Annotated[
        tuple[str, ...],
        Setting(
            "mirror-allow",
            parse_network,
            "network whose machines may use --mirror, besides this machine",
            unit="network",
            many=MIRROR_HOSTS_MAX,
            raising="these machines can read without a token what --mirror-upstream allows",
        ),
    ]
    hf_upstream: Annotated[
        str,
        Setting(
            "hf-upstream",
            parse_hub,
            "Hugging Face hub that models are read from; HF_ENDPOINT replaces the default",
            default="https://huggingface.co",
            unit="URL",
        ),
    ]
    oci_private: Annotated[
        OciPrivate,
        Setting(
            "oci-private",
            parse_choice(get_args(OciPrivate)),
            "what --mirror oci does with private images: skip leaves them to the runtime; own "
            "gives every program what the credentials of this node can read; challenge asks the "
            "program for its credentials, and has the registry check them",
            default="skip",
            unit="skip|own|challenge",
        ),
    ]
    oci_skip: Annotated[
        tuple[str, ...],
        Setting(
            "oci-skip",
            parse_repository,
            "repository that --mirror oci leaves to its registry, such as strew's own image",
            unit="repository",
            many=MIRROR_HOSTS_MAX,
        ),
    ]
    oci_tag_ttl_s: Annotated[
        float,
        Setting(
            "oci-tag-ttl",
            parse_duration,
            "how long --mirror oci answers with the digest of a tag before it asks the registry "
            "again",
            default="30s",
            unit="s",
            raising="a tag that was moved is noticed later",
            lowering="the registry gets more requests",
        ),
    ]
    mirror_keep_bytes: Annotated[
        int | None,
        Setting(
            "mirror-keep",
            parse_size_or_none,
            "disk space for what came through --mirror; beyond it, what was not read for longest "
            "is deleted",
            default="200G",
            unit="bytes",
            lowest=MIB,
            raising="less is read from the source again",
            lowering="uses less disk; larger files are refused",
        ),
    ]

    @property
    def data_folder(self) -> Path:
        """The data folder. Raises ConfigurationError if neither a setting nor a home folder defines
        it."""
        if self.data is None:
            raise ConfigurationError(
                "no data folder: there is no home folder",
                hint="give --data DIR or set STREW_DATA",
            )
        return self.data

    @property
    def followed_folder(self) -> Path | None:
        """The folder for followed names; None if no name is followed. Raises ConfigurationError if
        it is not set. It has no default, because a publisher chooses the file names in it."""
        if self.follow and self.into is None:
            hint = "give --into DIR, or set 'into' or STREW_INTO"
            with suppress(FileNotFoundError):  # the working folder was deleted
                hint += f"; to use the working folder: --into {shlex.quote(str(Path.cwd()))}"
            raise ConfigurationError("a node that follows names needs --into", hint=hint)
        return self.into if self.follow else None
