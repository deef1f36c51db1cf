"""No setting shows a secret, not in `strew config show` nor in the error of a mistyped one."""

import re
from pathlib import Path

import pytest

from strew.errors import StrewError, UsageError, quoted
from strew.settings.config import load
from strew.settings.keys import SETTINGS, shown

KEY = "0123456789abcdef" * 4
TOKEN = "0123456789abcdef." + "Ab3_-x9" * 6 + "Q"
WORD = "hunter2"
URL = f"postgresql://strew:{WORD}@db.example.org/strew"


def around(text: str) -> list[str]:
    """The same text as people save it."""
    return [text, f" {text}\r\n", f"\ufeff{text}\n", f"'{text}'", f"\u201c{text}\u201d"]


@pytest.mark.parametrize("text", [*around(KEY), *around(KEY.upper())])
def test_a_fleet_key_is_read_as_people_save_it(tmp_path: Path, text: str) -> None:
    file = tmp_path / "fleet.key"
    file.write_text(text)
    for given in (text, str(file)):
        assert load({"fleet-key": given}, environ={}).settings.fleet_key == KEY


@pytest.mark.parametrize("text", around(TOKEN))
def test_a_token_is_read_as_people_save_it(tmp_path: Path, text: str) -> None:
    file = tmp_path / "a.token"
    file.write_text(text)
    for given in (text, str(file)):
        assert load({"token": given}, environ={}).settings.token == TOKEN


@pytest.mark.parametrize("text", around(URL))
def test_a_database_is_read_as_people_save_it(tmp_path: Path, text: str) -> None:
    file = tmp_path / "database.url"
    file.write_text(text)
    for given in (text, str(file)):
        assert load({"state": given}, environ={}).settings.state == URL


@pytest.mark.parametrize("field", SETTINGS)
@pytest.mark.parametrize(
    "text",
    [
        URL,
        URL.replace(":", "", 1),
        URL.replace("//", "/"),
        URL.replace(WORD, f"{WORD}/a"),
        URL.replace(WORD, f"{WORD}@a"),
        URL.replace(WORD, f"{WORD} a"),
        URL.partition("//")[2],
        f"https://strew:{WORD}@collector.example.org:4318",
        f"https://collector.example.org/?password={WORD}",
        f"host=db password={WORD}",
        f"curl -H 'Authorization: Bearer {WORD}' https://example.org",
    ],
)
def test_no_setting_shows_a_password(field: str, text: str) -> None:
    setting = SETTINGS[field]
    try:
        found = load({setting.key: text}, environ={}).settings
    except StrewError as error:
        assert WORD not in str(error)
    else:
        is_url = "//" in text and " a@" not in text
        assert WORD not in shown(setting, getattr(found, field)) or (field == "run" and not is_url)


def test_a_command_with_an_address_is_shown_whole() -> None:
    line = "app:*: mail -s 'new: version' ops@example.org"
    found = load({"run": line}, environ={}).settings
    assert shown(SETTINGS["run"], found.run) == line


@pytest.mark.parametrize("field", ["fleet_key", "token", "join_token", "state"])
@pytest.mark.parametrize(
    "text", ["hunter2", "$hunter2", "~hunter2", "a/hunter2", "/9j4hunter2AAQSkZJRgAB+ABgAAD/a="]
)
def test_no_error_repeats_what_may_be_a_password(field: str, text: str) -> None:
    with pytest.raises(UsageError) as caught:
        load({SETTINGS[field].key: text}, environ={"HOME": "/nowhere"})
    assert WORD not in str(caught.value)


@pytest.mark.parametrize("field", SETTINGS)
@pytest.mark.parametrize(
    "text",
    [KEY[:-1] + "O", KEY[:-1], f"0x{KEY}", TOKEN[:-3], f"-----BEGIN PRIVATE KEY-----\n{KEY}"],
)
def test_no_error_repeats_a_mistyped_key(field: str, text: str) -> None:
    try:
        load({SETTINGS[field].key: text}, environ={})
    except StrewError as error:
        assert not re.search("0123456789|Ab3_-x9", str(error))


def test_the_error_of_a_mistyped_key_says_where() -> None:
    with pytest.raises(UsageError, match="64 hex digits, character 64 is not one"):
        load({"fleet-key": KEY[:-1] + "O"}, environ={})
    with pytest.raises(UsageError, match="64 hex digits, this has 63 characters"):
        load({"fleet-key": KEY[:-1]}, environ={})


@pytest.mark.parametrize("name", ["/etc/strew/fleet.key", "keys/../fleet.key", "fleet.key"])
def test_a_missing_file_is_named(name: str) -> None:
    with pytest.raises(StrewError, match=r"fleet\.key"):
        load({"fleet-key": name if name[0] == "/" else f"./{name}"}, environ={})


@pytest.mark.parametrize(
    "text",
    [
        "app:1.0",
        "hf://org/model@v1.0",
        f"blake3:{KEY}",
        f"app:{KEY[:40]}",
        "http://10.0.0.1:7300/@scope/x",
        "a-long-name-of-a-model-v1.0-2026-01-31.tar.gz",
        "postgresql://strew@db.example.org/strew",
    ],
)
def test_what_is_not_secret_is_quoted_whole(text: str) -> None:
    assert quoted(text) in (repr(text), repr(text[:79] + "…"))
    assert UsageError(text).message == text


@pytest.mark.parametrize("key", ["join", "at", "listen"])
@pytest.mark.parametrize("text", [KEY, KEY[:-1], TOKEN, f"r.{KEY}"])
def test_a_secret_is_not_taken_for_a_host(key: str, text: str) -> None:
    """It would be logged, and sent to the name server, at each attempt to connect."""
    with pytest.raises(UsageError, match="a key or a token") as caught:
        load({key: text}, environ={})
    assert not re.search("0123456789|Ab3_-x9", str(caught.value))


def test_a_generated_host_name_is_not_taken_for_a_secret() -> None:
    host = f"{KEY[:32]}-1234567890.lb.example.org"
    assert load({"join": host}, environ={}).settings.join[0].host == host
