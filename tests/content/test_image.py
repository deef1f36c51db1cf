"""Names of images as people and runtimes write them, and what manifests name."""

import json

import pytest

from strew.content.image import as_path, parse_image, parse_manifest, registry_urls
from strew.errors import UsageError
from strew.settings.setting import parse_upstream

DIGEST = "sha256:" + "ab" * 32


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("alpine", "docker.io/library/alpine:latest"),
        ("alpine:3.20", "docker.io/library/alpine:3.20"),
        ("oci://org/app:V1", "docker.io/org/app:V1"),
        (" OCI://Index.Docker.IO/alpine:3\r\n", "docker.io/library/alpine:3"),
        ("docker://registry-1.docker.io:443/org/app", "docker.io/org/app:latest"),
        ("localhost/app", "localhost/app:latest"),
        ("registry:5000/a/b/c:1", "registry:5000/a/b/c:1"),
        ("[::1]:5000/app:1", "[::1]:5000/app:1"),
        (f"ghcr.io/org/app:1@{DIGEST.upper()}", f"ghcr.io/org/app@{DIGEST}"),
    ],
)
def test_an_image_has_one_spelling(typed, meant):
    assert str(parse_image(typed)) == meant


@pytest.mark.parametrize(
    "typed",
    [
        *("", "oci://", "ghcr.io/", "ghcr.io/Org/app", "ghcr.io/org/../app", "app:", "app:-1"),
        *("app@sha256:ab", "app@md5:" + "a" * 32, "host:99999/app", "app:1?x", "a" * 256),
        "oci://user:hunter2@ghcr.io/org/app:1",
    ],
)
def test_other_names_are_refused(typed):
    with pytest.raises(UsageError) as refused:
        parse_image(typed)
    assert "hunter2" not in str(refused.value)


@pytest.mark.parametrize(
    ("typed", "name", "url", "in_path"),
    [
        ("Registry.Corp", "registry.corp", "https://registry.corp", "registry.corp"),
        ("https://registry.corp/", "registry.corp", "https://registry.corp", "registry.corp"),
        ("registry.corp:443", "registry.corp", "https://registry.corp", "registry.corp"),
        ("a.corp:5050", "a.corp:5050", "https://a.corp:5050", "a.corp__5050"),
        ("HTTP://10.0.0.5:5000/", "10.0.0.5:5000", "http://10.0.0.5:5000", "10.0.0.5__5000"),
        ("http://a.corp", "a.corp", "http://a.corp", "a.corp"),
        ("10.0.0.5", "10.0.0.5", "https://10.0.0.5", "10.0.0.5"),
        ("harbor", "harbor", "https://harbor", "harbor__443"),
    ],
)
def test_a_listed_host_is_a_registry(typed, name, url, in_path):
    urls = registry_urls([parse_upstream(typed)])
    assert {key: urls[key] for key in urls.keys() - registry_urls(()).keys()} == {name: url}
    assert as_path(name) == in_path


def test_wildcards_and_networks_name_no_registry():
    listed = [parse_upstream(text) for text in ("*.corp", "10.0.0.0/8", "fd00::/32", "docker.io")]
    assert registry_urls(listed) == registry_urls(())
    assert registry_urls(())["docker.io"] == "https://registry-1.docker.io"


def test_a_manifest_names_only_what_is_in_its_registry():
    layers = [
        {"digest": DIGEST, "size": 7},
        {"digest": DIGEST, "size": 8, "urls": ["https://elsewhere.invalid/layer"]},
        {"digest": "sha256:../../other", "size": 9},
    ]
    body = json.dumps({"config": {"digest": DIGEST, "size": 2}, "layers": layers}).encode()
    assert [blob.size for blob in parse_manifest(body).blobs] == [2, 7]


@pytest.mark.parametrize(
    "body", [b"", b"[]", b'{"layers": 1}', b"\xff", b'{"a":' * 100_000], ids=len
)
def test_a_manifest_of_unknown_form_names_nothing(body):
    assert parse_manifest(body) == ("", (), ())
