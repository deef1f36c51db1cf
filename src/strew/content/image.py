"""Container images: their names, their registries, and what their manifests name (OCI Distribution
and Image Specifications 1.1)."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Annotated, NamedTuple

import msgspec
from msgspec.structs import astuple

from strew.content.reference import LATEST, PORT_MAX
from strew.errors import NotFoundError, ProtocolError, UsageError, quoted
from strew.regexes import regex

DOCKER_HUB = "docker.io"
"""The registry of names that have none."""

PUBLIC_REGISTRIES = (
    *(DOCKER_HUB, "gcr.io", "ghcr.io", "mcr.microsoft.com", "nvcr.io", "public.ecr.aws"),
    *("quay.io", "registry.gitlab.com", "registry.k8s.io"),
)
"""A mirror reads from these without the setting `mirror-upstream`."""

REPOSITORY_CHARS_MAX = 255

MANIFEST_TYPES = (
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
)

MANIFEST_BYTES_MAX = 4 << 20
"""The largest manifest of an image, as in registries and runtimes."""

FIELD_CHARS_MAX = 255
"""The maximum length of a media type (RFC 6838, section 4.2), and of each part of a platform."""

NAMED_BYTES_MAX = 1 << 53
"""The sum of the sizes in one manifest. Larger numbers are not exact in JSON."""

PORT_MARK = "__"
"""Replaces the colon before a port where a registry is part of a repository's name."""

PLATFORMS_SHOWN_MAX = 8

NO_PLATFORM = "unknown"
"""The architecture of attestations, which no runtime needs."""

_ARCHITECTURES = {
    "x86_64": ("amd64", ("", "v1")),
    "aarch64": ("arm64", ("v8", "")),
    "arm64": ("arm64", ("v8", "")),
    "armv8l": ("arm", ("v8", "v7", "", "v6", "v5")),
    "armv7l": ("arm", ("v7", "", "v6", "v5")),
    "armv6l": ("arm", ("v6", "v5")),
    "i686": ("386", ("",)),
    "loongarch64": ("loong64", ("",)),
}
"""By the kernel's name: the name in images, and the variants that it runs, the best first."""

_DOCKER_HUB_HOST = "registry-1.docker.io"
_DOCKER_HUB_NAMES = frozenset((_DOCKER_HUB_HOST, "index.docker.io", "registry.hub.docker.com"))
_REGISTRY = regex(
    r"(?P<host>[a-z0-9_][a-z0-9_.-]{0,252}|\[[0-9a-f:.]{2,45}\])(?::(?P<port>[0-9]{1,5}))?"
)
_SOURCE = regex(
    r"(?:(?P<scheme>(?i:https?))://)?(?P<host>[^/]+)(?P<path>(?:/[\w~-][\w.~-]{0,99}){0,16})/*",
    re.ASCII,
)
_PART = r"[a-z0-9]+(?:(?:\.|__?|-+)[a-z0-9]+)*"
_REPOSITORY = regex(rf"{_PART}(?:/{_PART})*")
_TAG = regex(r"[A-Za-z0-9_][A-Za-z0-9._-]{0,127}")
_DIGEST = regex(r"sha256:[0-9a-f]{64}|sha512:[0-9a-f]{128}")


class Repository(NamedTuple):
    """A repository of images. `registry` is HOST or HOST:PORT, as `parse_registry` returns it."""

    registry: str
    name: str

    def __str__(self) -> str:
        return f"{self.registry}/{self.name}"


class Image(NamedTuple):
    """An image in a repository. `reference` is a tag or a digest."""

    repository: Repository
    reference: str

    def __str__(self) -> str:
        return f"{self.repository}{'@' if is_digest(self.reference) else ':'}{self.reference}"


class Platform(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a manifest of an index runs on."""

    os: str = ""
    architecture: str = ""
    variant: str = ""


class Descriptor(msgspec.Struct, frozen=True, omit_defaults=True, rename="camel"):
    """Names a manifest or a blob. One with `urls` need not be in the registry."""

    digest: str
    size: Annotated[int, msgspec.Meta(ge=0)] | None = None
    media_type: str = ""
    platform: Platform | None = None
    urls: tuple[str, ...] | None = None


class ImageManifest(NamedTuple):
    """An index names `manifests`; the manifest of an image names `blobs`, its configuration
    first."""

    media_type: str = ""
    manifests: tuple[Descriptor, ...] = ()
    blobs: tuple[Descriptor, ...] = ()


class _Written(msgspec.Struct, rename="camel"):
    media_type: str = ""
    manifests: tuple[Descriptor, ...] | None = None
    config: Descriptor | None = None
    layers: tuple[Descriptor, ...] | None = None


def parse_manifest(body: bytes) -> ImageManifest:
    """What a manifest names in its registry; nothing if it has an unknown form. Raises
    ProtocolError if a field is beyond its limit."""
    try:
        written = msgspec.json.decode(body, type=_Written)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return ImageManifest()

    def in_registry(named: Iterable[Descriptor | None]) -> tuple[Descriptor, ...]:
        return tuple(each for each in named if each and is_digest(each.digest) and not each.urls)

    blobs = in_registry((written.config, *(written.layers or ())))
    manifest = ImageManifest(written.media_type, in_registry(written.manifests or ()), blobs)
    _check_limits(manifest)
    return manifest


def _check_limits(manifest: ImageManifest) -> None:
    """Raise ProtocolError if a manifest's texts or sizes are beyond their limits. Descriptors are
    kept in memory, and shown in messages."""
    named = (*manifest.manifests, *manifest.blobs)
    texts = [manifest.media_type, *(each.media_type for each in named)]
    texts += (text for each in named for text in astuple(each.platform or Platform()))
    if max(map(len, texts)) > FIELD_CHARS_MAX:
        raise ProtocolError(
            f"the manifest has a media type or platform of more than {FIELD_CHARS_MAX} characters"
        )
    if sum(each.size or 0 for each in named) > NAMED_BYTES_MAX:
        raise ProtocolError(f"the manifest names more than {NAMED_BYTES_MAX} bytes")


def is_digest(text: str) -> bool:
    """Whether this is ALGORITHM:HEX, with an algorithm that the specification has registered."""
    return _DIGEST.fullmatch(text) is not None


def is_tag(text: str) -> bool:
    """Whether an image can have this tag."""
    return _TAG.fullmatch(text) is not None


def names_registry(part: str) -> bool:
    """Whether the first part of an image's name is its registry, by the rule of all runtimes."""
    return "." in part or ":" in part or part.lower() == "localhost"


def parse_registry(text: str) -> str:
    """HOST or HOST:PORT in one spelling. Raises UsageError for any other text."""
    found = _REGISTRY.fullmatch(text.lower())
    if found is None or not 0 < int(found["port"] or 1) <= PORT_MAX:
        raise UsageError(f"{quoted(text)} names no registry", hint="write HOST or HOST:PORT")
    host, port = found["host"].rstrip("."), int(found["port"] or 443)
    if port != 443:
        return f"{host}:{port}"
    return DOCKER_HUB if host in _DOCKER_HUB_NAMES else host


def repository_at(registry: str, name: str) -> Repository:
    """A repository of a registry from `parse_registry`. Raises UsageError for an invalid name."""
    if len(name) > REPOSITORY_CHARS_MAX or not _REPOSITORY.fullmatch(name):
        raise UsageError(
            f"{quoted(name)} names no repository of images",
            hint="use lower-case letters, digits and . _ - /",
        )
    is_official = registry == DOCKER_HUB and "/" not in name
    return Repository(registry, f"library/{name}" if is_official else name)


def is_image_address(text: str) -> bool:
    """Whether a text is written as the address of an image."""
    return text.lstrip().lower().startswith(("oci://", "docker://"))


def parse_image(text: str) -> Image:
    """[REGISTRY/]NAME[:TAG][@DIGEST], as `docker pull` reads it; oci:// may come first. Raises
    UsageError for any other text."""
    rest = re.sub(r"(?i)^(?:oci|docker)://", "", text.strip())
    rest, at, digest = rest.partition("@")
    if at and not is_digest(digest.lower()):  # not quoted: a password may stand before the @
        raise UsageError("what follows the @ of an image must be sha256: and 64 hexadecimal digits")
    first, slash, name = rest.partition("/")
    registry, name = (first, name) if slash and names_registry(first) else (DOCKER_HUB, rest)
    name, colon, tag = name.partition(":")
    if colon and not is_tag(tag):
        raise UsageError(f"{quoted(tag)} is not a tag", hint="write REGISTRY/NAME:TAG")
    return Image(repository_at(parse_registry(registry), name), digest.lower() or tag or LATEST)


def registry_urls(upstreams: Iterable[str]) -> dict[str, str]:
    """The URLs of the public registries, and of each single host in the setting `mirror-upstream`,
    by their names. Its wildcards and networks are left out."""
    urls = {name: f"https://{name}" for name in PUBLIC_REGISTRIES}
    for text in upstreams:
        if source := source_in(text):
            urls.setdefault(source[0], f"https://{source[0]}")
            continue
        scheme, _, host = text.rpartition("://")
        host = f"[{host[:-4]}]" if ":" in host and host.endswith("/128") else host
        host = host if ":" in host else host.removesuffix("/32")
        if _REGISTRY.fullmatch(host):
            name = parse_registry(host)
            urls[name] = text if scheme else urls.get(name, f"https://{name}")
    return urls | {DOCKER_HUB: f"https://{_DOCKER_HUB_HOST}"}


def parse_source(text: str) -> str:
    """The URL of a mirror or cache in one spelling: that of its API, whose path has the part v2. As
    in containerd, /v2 is added to a path without it. Raises UsageError for any other text."""
    found = _SOURCE.fullmatch(text)
    if found is None or "@" in text:  # not quoted: a password may stand before the @
        raise UsageError(
            "the source of a registry must be a URL without a password or query",
            hint="write such as docker.io=https://cache.example.org",
        )
    scheme, path = (found["scheme"] or "https").lower(), found["path"]
    host = parse_registry(found["host"])
    if scheme == "http":
        host = f"{host}:443" if found["host"].endswith(":443") else host.removesuffix(":80")
    host = _DOCKER_HUB_HOST if host == DOCKER_HUB else host
    return f"{scheme}://{host}{path}{'' if '/v2/' in f'{path}/' else '/v2'}"


def source_in(upstream: str) -> tuple[str, str] | None:
    """The registry and the URL in a value REGISTRY=URL of the setting `mirror-upstream`."""
    registry, equals, url = upstream.partition("=")
    return (registry, url) if equals else None


def registry_sources(upstreams: Iterable[str]) -> dict[str, str]:
    """The mirrors and caches from which registries are read, by the names of these registries."""
    return dict(filter(None, map(source_in, upstreams)))


def is_registry_url(name: str, url: str) -> bool:
    """Whether `registry_urls` could return this entry."""
    host = _DOCKER_HUB_HOST if name == DOCKER_HUB else name
    try:
        return parse_registry(name) == name and url in (f"http://{host}", f"https://{host}")
    except UsageError:
        return False


def as_path(registry: str) -> str:
    """A registry as the first part of a name at a mirror, where clients allow no colon."""
    if ":" not in registry and not names_registry(registry):
        return f"{registry}{PORT_MARK}443"
    return registry.replace(":", PORT_MARK)


def platforms_of(machine: str) -> list[Platform]:
    """What a machine with this `uname -m` runs, the best first. Containers run on Linux also where
    strew does not."""
    architecture, variants = _ARCHITECTURES.get(machine, (machine, ("",)))
    return [Platform("linux", architecture, variant) for variant in variants]


def entries_for(entries: Sequence[Descriptor], platforms: Sequence[Platform]) -> list[Descriptor]:
    """The entries of an index that a machine needs: the best for one of its platforms, or else all
    that are for none, as those of artifacts. Raises NotFoundError if there is neither."""
    for wanted in platforms:
        for entry in entries:
            if entry.platform == wanted:
                return [entry]
    neutral = [entry for entry in entries if not (entry.platform and entry.platform.architecture)]
    if not neutral:
        raise no_platform(platforms, platforms_in(entries))
    return neutral


def platforms_in(entries: Sequence[Descriptor]) -> list[Platform]:
    """The platforms that an index offers."""
    named = (entry.platform for entry in entries if entry.platform is not None)
    return [each for each in named if each.architecture != NO_PLATFORM]


def no_platform(wanted: Sequence[Platform], offered: Sequence[Platform]) -> NotFoundError:
    """The error for an image that is not built for a machine."""
    texts = dict.fromkeys(
        "/".join(filter(None, astuple(each)))[:FIELD_CHARS_MAX] for each in offered
    )
    return NotFoundError(
        f"the image is not built for {wanted[0].os}/{wanted[0].architecture}",
        hint=f"it has {', '.join(list(texts)[:PLATFORMS_SHOWN_MAX]) or 'no platform'}",
    )
