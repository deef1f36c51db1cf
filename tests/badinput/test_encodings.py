"""Every text file that a user saves is read as UTF-8. Any other encoding is refused by the name of
the file, and is not taken for an empty or a missing file."""

import io
from collections.abc import Callable
from pathlib import Path

import pytest

from strew.client.copy.host_files import read_hosts
from strew.client.tickets.ticket import read_reference
from strew.content.image import parse_image
from strew.errors import CallerError, UsageError
from strew.mirrors.runtimes.files import RuntimeFiles
from strew.mirrors.sources.http.authorities import read_authorities
from strew.mirrors.sources.http.netrc import login_for
from strew.mirrors.sources.http.upstream import Allowed, url_from
from strew.mirrors.sources.http.web import headers_in
from strew.mirrors.sources.hub.hub_token import token_of_machine
from strew.mirrors.sources.registry.logins import login_of_machine
from strew.security import vault
from strew.security.certificates.pem import TlsFiles
from strew.security.key_files import read_public_key, read_signing_key
from strew.security.trust.keys import SigningKey
from strew.settings.config import load
from strew.settings.hub import PUBLIC_HUB
from strew.settings.secret import read_database, read_fleet_key, read_token

KEY, TOKEN = "ab" * 32, "0123456789abcdef." + "a" * 43
DATABASE, SIGNING = "postgresql://strew@db/strew", SigningKey(bytes(32))
LOGINS = '{"auths": {"ghcr.io": {"username": "me", "password": "secret"}}}'


def user_of_registry(path: Path) -> str:
    repository = parse_image("ghcr.io/org/app").repository
    return login_of_machine(repository, {"DOCKER_CONFIG": str(path.parent)}).user


def key_of_unit(path: Path) -> str | None:
    environ = {"CREDENTIALS_DIRECTORY": str(path.parent), "HOME": str(path.parent)}
    return load(environ=environ).settings.fleet_key


def zone_in(path: Path) -> str:
    return load(environ={}, config_path=path).settings.zone


FILES: dict[str, tuple[str, Callable[[Path], object], object]] = {
    "config.toml": ('zone = "a"', zone_in, "a"),
    "typed.key": (KEY, lambda path: read_fleet_key(str(path)), KEY),
    "fleet.key": (KEY, key_of_unit, KEY),
    "token": (TOKEN, lambda path: read_token(str(path)), TOKEN),
    "admin.token": (TOKEN, vault.read_token, TOKEN),
    "state.url": (DATABASE, lambda path: read_database(str(path)), DATABASE),
    "release.key": (SIGNING.pem.decode(), lambda p: read_signing_key(p).public, SIGNING.public),
    "release.pub": (SIGNING.public.text, lambda path: read_public_key(str(path)), SIGNING.public),
    "hosts": ("a\nb", lambda path: read_hosts(path, pytest.fail), ["a", "b"]),
    "config.json": (LOGINS, user_of_registry, "me"),
    "hub-token": ("hf_a", lambda _: token_of_machine(PUBLIC_HUB), "hf_a"),
    "ca.crt": ("# café", read_authorities, "# caf\n"),
    "node.pem": ("a", lambda path: TlsFiles(path, path, path).read().chain, b"a\n"),
    "hosts.toml": ("a = 1", lambda path: RuntimeFiles(Path("/")).text(path), "a = 1\r\n"),
}
"""By its name, the text of a file, what reads it, and the result."""

OTHERS = ("utf-16", "utf-16-le", "utf-16-be", "latin-1")


@pytest.fixture(autouse=True)
def _logins(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("HF_TOKEN", "HUGGING_FACE_HUB_TOKEN", "HF_ENDPOINT"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("HF_TOKEN_PATH", str(tmp_path / "hub-token"))
    monkeypatch.setenv("NETRC", str(tmp_path / "netrc"))


def saved(path: Path, text: str, encoding: str) -> Path:
    """Save a text with CRLF. In Latin-1 it gets a character that is not ASCII."""
    end = "\u00a0\n" if encoding == "latin-1" else "\n"
    path.write_text(text + end, encoding, newline="\r\n")
    path.chmod(0o600)
    return path


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("name", FILES)
def test_utf_8_is_read_with_and_without_its_mark(tmp_path: Path, name: str, encoding: str) -> None:
    text, read, result = FILES[name]
    assert read(saved(tmp_path / name, text, encoding)) == result


@pytest.mark.parametrize("encoding", OTHERS)
@pytest.mark.parametrize("name", FILES)
def test_another_encoding_is_refused(tmp_path: Path, name: str, encoding: str) -> None:
    text, read, _ = FILES[name]
    with pytest.raises(CallerError) as refused:
        read(saved(tmp_path / name, text, encoding))
    assert str(refused.value) == f"{tmp_path / name}: not a text file in UTF-8 (save it as UTF-8)"


@pytest.mark.parametrize("encoding", ["utf-8-sig", *OTHERS])
def test_netrc_is_used_or_warned_of(tmp_path: Path, encoding: str) -> None:
    path = saved(tmp_path / "netrc", "machine a.test login me password it", encoding)
    login = login_for(url_from("https://a.test/"), Allowed(["a.test"]))
    if encoding in OTHERS:
        assert not login.header
        assert f"{path}: not a text file in UTF-8 (save it as UTF-8)" in login.warning
    else:
        assert (login.header, login.warning) == ("Basic bWU6aXQ=", "")


@pytest.mark.parametrize("encoding", OTHERS)
def test_standard_input_in_another_encoding_is_refused(encoding: str) -> None:
    with pytest.raises(UsageError, match=r"^standard input: not a text file in UTF-8"):
        read_reference(io.BytesIO("app:1\u00a0\r\n".encode(encoding)))


def test_bytes_of_a_header_that_are_not_utf_8_are_escaped() -> None:
    value = b"caf\xc3\xa9 caf\xe9".decode("utf-8", "surrogateescape")  # as aiohttp reads it
    assert headers_in({"ETag": value}, ["ETag"]) == {"ETag": "café caf%E9"}
