"""Which machines fetch a container image before it is pulled, as published names define it.

    strew.image/ghcr.io/org/app:1                all nodes with `--mirror oci`
    strew.image.zone-eu/ghcr.io/org/app:1        those in the zone `eu`, or in `eu/fra`
    strew.image.wave-canary/ghcr.io/org/app:1    those with the label `wave=canary`
    strew.image.wave-0999/ghcr.io/org/app:1      those whose number is 999 or below

No wildcard follows these names. A mirror announces a pattern that describes its machine instead,
such as `strew.image.zone-eu.wave-canary.node-0421:*`. If its zone has levels, a second pattern has
a short hash of each wider zone: `strew.image.in-5d1c0a-e27b94:*`.

The artifact of such a name is a small file with the image's digest (`Prefetch`), a new one for each
push. Its record has the size of the image and no file name, so nodes install nothing. A node has
the file at once, so it reports on the layers under another id.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Annotated, NamedTuple

import msgspec
from blake3 import blake3

from strew.content.digest import ArtifactId, artifact_id_of
from strew.content.image import Image, as_path
from strew.content.reference import NAME_MAX_CHARS, TAG_MAX_CHARS, Name
from strew.errors import DeniedError
from strew.protocol.messages import swarm_key_of
from strew.protocol.releases import applies_to, is_pointer
from strew.protocol.zones import canonical, levels_of
from strew.regexes import regex

PREFIX = "strew.image"

FETCHED_FOR_S = 7 * 86_400.0
"""For this long after its push machines fetch an image and report on it. Higher: new machines fetch
more images that nobody starts; lower: a machine that was off misses more."""

TAGS_KEPT, TAG_KEPT_S = 3, 3600.0
"""A push withdraws the tags of its repository for the same machines, except the last few and the
recent ones, which machines may still be fetching."""

STEPS = 1000
"""A node reports its progress with the layers as if they were this many chunks."""

DELETED = "the cache has deleted layers of it since (raise --mirror-keep, and push it again)"
"""The reason of a failure that is no fault of the machine."""

_LABEL_CHARS_MAX = 20
"""The length limit of a zone or a wave in a name. A member's patterns have 128 characters in
all."""

_WIDER_MAX = 5
"""Wider zones that a mirror announces, the widest ones. More do not fit into these characters."""

_GROUP = r"strew\.image(?:\.zone-(?P<zone>[\w-]+))?(?:\.wave-(?P<wave>[\w-]+))?"
_NAME = regex(rf"{_GROUP}/", re.ASCII)
_PATTERN = regex(rf"{_GROUP}\.node-(?P<number>[0-9]{{4}}):\*", re.ASCII)
_WIDER = regex(r"strew\.image\.in((?:-[0-9a-f]{6})+):\*")
_FILE = regex(r"strew\.image\.[0-9a-f]{32}\.([0-9]{1,18})")
_WORD = r"[A-Za-z0-9](?:[\w-]|\.(?!\.))*"
_PATH = regex(rf"{_WORD}(?:/{_WORD})*", re.ASCII)


class Prefetch(msgspec.Struct, frozen=True):
    """The content of the file: an image as it was written, and what that stood for at the push."""

    image: Annotated[str, msgspec.Meta(max_length=1024)]
    digest: Annotated[str, msgspec.Meta(pattern=r"^[a-z0-9]+:[0-9a-f]+\Z", max_length=135)]


class Group(NamedTuple):
    """The machines that a name is meant for; an empty field limits nothing. `wave` is a label, or
    the highest number of a machine."""

    zone: str = ""
    wave: str = ""

    def __str__(self) -> str:
        fields = {"zone": canonical(self.zone), "wave": self.wave}
        parts = (f".{key}-{_label(text)}" for key, text in fields.items() if text)
        return PREFIX + "".join(parts)

    def name_for(self, image: Image) -> Name:
        """The name under which an image is published for these machines."""
        registry, repository = image.repository
        path = _fitted(f"{as_path(registry)}/{repository}", NAME_MAX_CHARS - len(str(self)) - 1)
        tag = _fitted(image.reference.replace(":", "-"), TAG_MAX_CHARS)
        return Name(f"{self}/{path}", _hashed(tag, TAG_MAX_CHARS) if is_pointer(tag) else tag)

    def patterns_for(self, number: int) -> tuple[str, ...]:
        """What a mirror in this zone and wave announces."""
        own, levels = f"{self}.node-{number:04}:*", levels_of(self.zone)
        wider = ["/".join(levels[:count]) for count in range(1, len(levels))][:_WIDER_MAX]
        marks = "".join(_mark(_label(zone)) for zone in wider)
        return (f"{PREFIX}.in{marks}:*", own) if marks else (own,)


def group_of(reference: str) -> Group | None:
    """The machines that a name is meant for; None if it is not that of an image."""
    found = _NAME.match(reference)
    return Group(found["zone"] or "", found["wave"] or "") if found else None


def is_name_of(image: Image, reference: str) -> bool:
    """Whether this is the name of an image, whichever machines it is meant for."""
    group = group_of(reference)
    return group is not None and str(group.name_for(image)) == reference


def require_name_of(image: Image, reference: str) -> None:
    """Raise DeniedError for any other name: tokens and keys are limited by names."""
    if not is_name_of(image, reference):
        raise DeniedError(f"{reference} is not a name of the image {image}")


def is_image_name(reference: str) -> bool:
    """Whether a name is reserved for images. That is all which begin like one, as the scope of a
    token, such as `strew.image*`, cannot tell them apart."""
    return reference.startswith(PREFIX)


def is_mirror_pattern(pattern: str) -> bool:
    """Whether a pattern describes a machine that fetches images."""
    return (_PATTERN.fullmatch(pattern) or _WIDER.fullmatch(pattern)) is not None


def is_meant(patterns: Iterable[str], reference: str) -> bool:
    """Whether the name of an image is meant for the machine that announces these patterns."""
    name, patterns = _NAME.match(reference), tuple(patterns)
    if name is None:
        return False
    wider = "".join(found[1] for found in map(_WIDER.fullmatch, patterns) if found)
    return any(
        (name["zone"] in (None, machine["zone"]) or _mark(name["zone"]) in wider)
        and applies_to(name["wave"], machine["wave"] or "", int(machine["number"]))
        for machine in map(_PATTERN.fullmatch, patterns)
        if machine is not None
    )


def is_too_old(published_s: float, now_s: float) -> bool:
    """Whether machines no longer fetch an image. Both are unix times."""
    return now_s - published_s > FETCHED_FOR_S


def file_name_for(push: str, size_bytes: int) -> str:
    """The name of the file for an image of this size. `push` tells pushes apart."""
    return f"{PREFIX}.{blake3(push.encode()).hexdigest(16)}.{size_bytes}"


def image_size_in(file_name: str) -> int | None:
    """The size in a name from `file_name_for`; None for any other."""
    found = _FILE.fullmatch(file_name)
    return int(found[1]) if found else None


def layers_id(artifact: ArtifactId) -> ArtifactId:
    """The id under which nodes report on the layers of the image that an artifact names."""
    return _layers_id(swarm_key_of(artifact))


def layers_key(swarm: int) -> int:
    """The same for gossip, which knows only the keys of swarms."""
    return swarm_key_of(_layers_id(swarm))


@lru_cache(maxsize=4096)
def _layers_id(swarm: int) -> ArtifactId:
    return artifact_id_of(f"layers of {swarm}".encode())


def _label(text: str) -> str:
    """A zone or a wave as part of a name; its case does not count."""
    word = text.lower()
    is_plain = re.fullmatch(rf"[\w-]{{1,{_LABEL_CHARS_MAX}}}", word, re.ASCII)
    return word if is_plain else _hashed(word, _LABEL_CHARS_MAX)


def _mark(label: str) -> str:
    """A wider zone in a pattern."""
    return f"-{blake3(label.encode()).hexdigest(3)}"


def _fitted(text: str, chars_max: int) -> str:
    """A text as part of a name, changed only if it must be."""
    return text if len(text) <= chars_max and _PATH.fullmatch(text) else _hashed(text, chars_max)


def _hashed(text: str, chars_max: int) -> str:
    """A word that stands for a text alone, and ends like it."""
    word = re.sub(r"[^\w-]", "-", text, flags=re.ASCII)
    return f"x{blake3(text.encode()).hexdigest(4)}-{word[10 - chars_max :]}"
