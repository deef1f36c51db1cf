"""The names of images, the machines that they are meant for, and the choice of a platform."""

import pytest

from strew.client.push.images import outdated
from strew.content.digest import artifact_id_of
from strew.content.image import Descriptor, Platform, entries_for, parse_image, platforms_of
from strew.content.name_patterns import parse_pattern
from strew.content.reference import parse_name
from strew.discovery.announce.patterns import follows
from strew.discovery.gossip.protocol import FOLLOWS_CHARS_MAX, encoded_follows
from strew.errors import NotFoundError
from strew.protocol.prefetches import FETCHED_FOR_S, Group, group_of
from strew.protocol.publication import Publication
from strew.protocol.releases import is_pointer

pytestmark = pytest.mark.system

APP = parse_image("ghcr.io/org/app:1")
ODD_GROUP = Group("r.1/" + "*" * 60, "w" * 59)


def test_each_image_has_a_valid_name_of_its_own() -> None:
    texts = (
        *("alpine", "alpine:current", "alpine:current.5", "alpine:_x", "alpine:a..b"),
        *("[::1]:5000/a", "_host.lan/a", "registry:5000/a", "registry:443/a"),
        *(f"h.io/{'a' * 200}", f"h.io/b{'a' * 200}", f"a:{'t' * 128}"),
        *(f"a@sha256:{'0' * 64}", f"a@sha512:{'0' * 128}", f"a@sha512:1{'0' * 127}"),
    )
    for group in (Group(), ODD_GROUP):
        names = {group.name_for(parse_image(text)): parse_image(text) for text in texts}
        assert len(names) == len(texts)
        for name, image in names.items():
            assert parse_name(str(name)) == name
            assert not is_pointer(str(name))
            found = group_of(str(name))
            assert found is not None
            assert found.name_for(image) == name


@pytest.mark.parametrize(
    ("group", "is_meant"),
    [
        (Group(), True),
        (Group("EU", "canary"), True),
        (Group("eu-west"), False),
        (Group("e"), False),
        (Group(wave="late"), False),
        (Group(wave="0421"), True),
        (Group(wave="0420"), False),
        (Group("us", "9999"), False),
    ],
)
def test_only_the_pattern_of_a_mirror_follows_an_image(group: Group, is_meant: bool) -> None:
    name, (pattern,) = str(group.name_for(APP)), Group("eu", "canary").patterns_for(421)
    assert follows(["*", pattern], name) == is_meant
    assert not follows(["*", "strew.image*", name], name)
    assert not follows([pattern], pattern.replace("*", "1"))


@pytest.mark.parametrize("name", ["strew.images/org/app:1", "strew.image.x/a:1", "strew.image:1"])
def test_nobody_follows_a_name_that_only_begins_like_that_of_an_image(name: str) -> None:
    assert not follows(["*", name, *Group().patterns_for(1)], name)


@pytest.mark.parametrize(
    ("group", "is_meant"),
    [
        *((Group(zone), True) for zone in ("", "eu", "EU/Fra", "eu/fra/rack7")),
        *((Group(zone), False) for zone in ("e", "fra", "eu/ams", "eu/fr", "eu/fra/rack7/a")),
        (Group("eu", "canary"), True),
        (Group("eu", "late"), False),
    ],
)
def test_a_zone_includes_the_zones_below_it(group: Group, is_meant: bool) -> None:
    patterns = Group("eu/fra/rack7", "canary").patterns_for(421)
    assert follows(patterns, str(group.name_for(APP))) == is_meant
    assert not any(follows(patterns, pattern.replace("*", "1")) for pattern in patterns)


def test_all_spellings_of_a_zone_are_one_zone() -> None:
    spellings = [Group(zone) for zone in ("eu/fra", "eu/fra/", "/EU//fra")]
    for machine in spellings:
        for group in (*spellings, Group("eu/")):
            assert follows(machine.patterns_for(1), str(group.name_for(APP)))


@pytest.mark.parametrize("group", [ODD_GROUP, Group("/".join(30 * "a"), ODD_GROUP.wave)])
def test_gossip_keeps_the_patterns_of_a_mirror(group: Group) -> None:
    patterns = group.patterns_for(0)
    sent = encoded_follows([*(f"app{number}:*" for number in range(9)), *patterns])
    assert tuple(map(parse_pattern, patterns)) == patterns
    assert follows(sent, str(Group(group.zone.partition("/")[0]).name_for(APP)))
    assert sum(map(len, sent)) <= FOLLOWS_CHARS_MAX
    assert follows(sent, str(group.name_for(APP)))
    assert follows(sent, "app1:1")


def test_images_that_no_machine_fetches_any_more_are_outdated_with_their_other_names() -> None:
    def record(reference: str, content: bytes, published_s: float, name: str = "") -> Publication:
        return Publication(
            reference=reference,
            artifact=artifact_id_of(content),
            version=1,
            size_bytes=1,
            chunk_count=1,
            published_s=published_s,
            name=name,
        )

    pushed = Group().name_for(APP)
    old = [record("given:1", b"old", 0), record("strew.image/a.io/old:1", b"old", 0)]
    kept = [record("file:1", b"file", 0, "file"), record(str(pushed), b"new", FETCHED_FOR_S + 1)]
    assert outdated(old + kept, kept[-1]) == old


def entry(text: str) -> Descriptor:
    return Descriptor(text, platform=Platform(*text.split("/")) if "/" in text else None)


@pytest.mark.parametrize(
    ("machine", "offered", "chosen"),
    [
        ("x86_64", "windows/amd64 linux/amd64/v3 unknown/unknown linux/amd64", "linux/amd64"),
        ("aarch64", "linux/arm/v7 linux/arm64/v8", "linux/arm64/v8"),
        ("armv7l", "linux/arm/v6 linux/arm/v7 linux/arm64", "linux/arm/v7"),
        ("riscv64", "weights linux/riscv64", "linux/riscv64"),
        ("x86_64", "weights unknown/unknown tokenizer", "weights tokenizer"),
    ],
)
def test_a_machine_takes_its_platform_or_all_artifacts(
    machine: str, offered: str, chosen: str
) -> None:
    entries = entries_for(list(map(entry, offered.split())), platforms_of(machine))
    assert [each.digest for each in entries] == chosen.split()


def test_attestations_are_no_platform() -> None:
    with pytest.raises(NotFoundError, match=r"linux/amd64 \(it has linux/arm64/v8\)"):
        entries_for([entry("linux/arm64/v8"), entry("unknown/unknown")], platforms_of("x86_64"))
