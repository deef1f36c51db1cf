"""The logins that docker, podman and Kubernetes save are found as they would find them."""

import base64
import json
import os
from unittest import mock

import pytest

from strew.content.image import parse_image
from strew.errors import ConfigurationError
from strew.mirrors.sources.login_policy import LoginPolicy
from strew.mirrors.sources.registry import logins
from strew.mirrors.sources.registry.logins import REFRESH_USER, Login, login_in, login_of_machine

ALICE = Login("alice", "pass:word")
HUB = "https://index.docker.io/v1/"


def auth(user="alice", end=""):
    return {"auth": base64.b64encode(f"{user}:pass:word{end}".encode()).decode()}


def found(tmp_path, written, image="ghcr.io/org/app", encoding="utf-8"):
    text = written if isinstance(written, str) else json.dumps(written, indent=1)
    (tmp_path / "config.json").write_text(text, encoding, newline="\r\n")
    return login_of_machine(parse_image(image).repository, {"DOCKER_CONFIG": str(tmp_path)})


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize(
    ("key", "entry", "image"),
    [
        ("ghcr.io", auth(), "ghcr.io/org/app"),
        ("https://GHCR.io/v2/", auth(end="\n"), "ghcr.io/org/app"),
        ("https://index.docker.io/v1/", auth(), "alpine"),
        ("a.corp:5000", {"username": "alice", "password": "pass:word"}, "a.corp:5000/app"),
    ],
)
def test_a_login_is_found_however_it_was_saved(tmp_path, key, entry, image, encoding):
    assert found(tmp_path, {"auths": {key: entry}}, image, encoding) == ALICE


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize(
    ("key", "others"),
    [
        (HUB, {f"{HUB}access-token": auth("access"), f"{HUB}refresh-token": auth("refresh")}),
        (HUB, {"docker.io": auth("other")}),
        ("docker.io", {"https://docker.io": {}, HUB: None, "quay.io": {"username": None}}),
    ],
)
def test_other_entries_do_not_hide_a_login(tmp_path, key, others, order):
    auths = dict([(key, auth() | {"identitytoken": None}), *others.items()][::order])
    written = {"Auths": auths, "credsStore": None, "credHelpers": None}
    assert found(tmp_path, written, "alpine") == ALICE


def test_the_closest_namespace_counts_and_no_other_registry(tmp_path):
    auths = {"ghcr.io": auth("all"), "ghcr.io/org": auth("org"), "a.corp:5000": auth()}
    assert found(tmp_path, {"auths": auths}).user == "org"
    assert found(tmp_path, {"auths": auths}, "ghcr.io/organic/app").user == "all"
    assert found(tmp_path, {"auths": auths}, "a.corp/app") is None


def test_a_service_finds_the_credential_of_its_unit(tmp_path):
    (tmp_path / "registries.json").write_text(json.dumps({"auths": {"ghcr.io": auth()}}))
    environ = {"CREDENTIALS_DIRECTORY": str(tmp_path), "HOME": str(tmp_path)}
    assert login_of_machine(parse_image("ghcr.io/org/app").repository, environ) == ALICE


def test_a_service_takes_a_renewed_login_or_says_that_it_cannot(tmp_path, monkeypatch):
    copy, original = tmp_path / "registries.json", tmp_path / "etc/registries.json"
    copy.write_text(json.dumps({"auths": {"ghcr.io": auth("old")}}))
    os.utime(copy, (0, 0))
    original.parent.mkdir()
    original.write_text(json.dumps({"auths": {"ghcr.io": auth()}}))
    monkeypatch.setattr(logins, "UNIT_LOGINS", original)
    environ = {"CREDENTIALS_DIRECTORY": str(tmp_path), "HOME": str(tmp_path)}
    repository = parse_image("ghcr.io/org/app").repository
    assert login_of_machine(repository, environ) == ALICE
    with mock.patch("os.access", return_value=False), mock.patch.object(logins, "_log") as log:
        assert login_of_machine(repository, environ).user == "old"
    assert "chown strew" in log.warning.call_args.kwargs["hint"]


def test_a_helper_that_hangs_is_named_with_its_time(tmp_path, monkeypatch):
    helper = tmp_path / "docker-credential-test"
    helper.write_text("#!/bin/sh\nexec tail -f /dev/null\n")
    helper.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr(logins, "HELPER_WITHIN_S", 0.05)
    with pytest.raises(ConfigurationError, match=r"within 0\.05 s"):
        found(tmp_path, {"credHelpers": {"ghcr.io": "test"}})


def test_an_identity_token_is_a_refresh_token(tmp_path):
    written = {"auths": {"ghcr.io": auth() | {"identitytoken": "t"}}}
    assert found(tmp_path, written) == Login(REFRESH_USER, "t")


@pytest.mark.parametrize(
    "path", ["run/containers/auth.json", ".config/containers/auth.json", ".docker/config.json"]
)
@pytest.mark.guard("A service lends no login that was not named to it")
def test_a_service_reads_the_usual_files_only_if_they_are_named(tmp_path, path):
    (tmp_path / path).parent.mkdir(parents=True)
    (tmp_path / path).write_text(json.dumps({"auths": {"ghcr.io": auth()}}))
    environ = {"HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path / "run")}
    repository = parse_image("ghcr.io/org/app").repository
    assert login_of_machine(repository, environ, LoginPolicy.PERSONAL) == ALICE
    assert login_of_machine(repository, environ, LoginPolicy.NAMED) is None
    other, named = {"DOCKER_CONFIG": str(tmp_path)}, {"REGISTRY_AUTH_FILE": str(tmp_path / path)}
    assert login_of_machine(repository, environ | other, LoginPolicy.PERSONAL) is None
    assert login_of_machine(repository, named, LoginPolicy.NAMED) == ALICE
    assert login_of_machine(repository, named, LoginPolicy.ANONYMOUS) is None


def test_credential_helpers_are_run(tmp_path, monkeypatch):
    helper = tmp_path / "docker-credential-test"
    helper.write_text(
        '#!/bin/sh\ncase "$(cat)" in\n'
        """ghcr.io) echo '{"Username": "alice", "Secret": "pass:word"}';;\n"""
        "quay.io) echo credentials not found in native keychain; exit 1;;\n"
        "*) echo hunter2; exit 1;;\nesac\n"
    )
    helper.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    helpers = {"credHelpers": dict.fromkeys(("ghcr.io", "quay.io", "gcr.io"), "test")}
    assert found(tmp_path, helpers) == ALICE
    assert found(tmp_path, {"credsStore": "test", "auths": {"ghcr.io": {}}}) == ALICE
    assert found(tmp_path, {"credsStore": "test"}) == ALICE
    assert found(tmp_path, {"credsStore": "test", "auths": {"ghcr.io": auth("stale")}}) == ALICE
    assert (
        found(tmp_path, {"credsStore": "test", "auths": {"quay.io": auth()}}, "quay.io/a") == ALICE
    )
    assert found(tmp_path, {"credsStore": "test", "credHelpers": {"ghcr.io": ""}}) is None
    assert found(tmp_path, {"credsStore": "missing"}) is None
    assert found(tmp_path, helpers, "quay.io/org/app") is None
    with pytest.raises(ConfigurationError, match="docker-credential-test gave no login") as error:
        found(tmp_path, helpers, "gcr.io/org/app")
    assert "hunter2" not in str(error.value)


def test_a_broken_file_is_named_but_not_quoted(tmp_path):
    assert found(tmp_path, "\n") is None
    with pytest.raises(ConfigurationError, match=r"config\.json") as error:
        found(tmp_path, '{"auths": hunter2')
    assert "hunter2" not in str(error.value)


def test_only_basic_credentials_of_a_program_count():
    assert login_in(ALICE.header) == login_in(ALICE.header.replace("Basic", "basic")) == ALICE
    for header in ("", "Basic Og==", "Basic é", "Basic /w==", f"Bearer {auth()['auth']}"):
        assert login_in(header) is None
    assert "word" not in repr(ALICE)
