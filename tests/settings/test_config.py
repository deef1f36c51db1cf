"""Settings: which place wins, and every way to write them wrong."""

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from strew.content.reference import Address
from strew.errors import ConfigurationError, UsageError
from strew.settings.config import (
    CONFIG_FILE_MAX_BYTES,
    Configuration,
    Origin,
    Precedence,
    config_folder,
    default_data_folder,
    load,
    unknown_variables,
)

KEY = "00ff" * 16


@pytest.fixture
def home(tmp_path: Path) -> dict[str, str]:
    """An environment with a home folder and nothing else."""
    (tmp_path / ".config/strew").mkdir(parents=True)
    return {"HOME": str(tmp_path)}


def write(home: dict[str, str], text: str | bytes) -> Path:
    path = Path(home["HOME"], ".config/strew/config.toml")
    path.write_bytes(text.encode() if isinstance(text, str) else text)
    return path


def origin_of(found: Configuration, field: str) -> Origin:
    return found.origins[field]


def test_an_ignored_setting_is_named_only_to_the_process_that_it_is_for(
    home: dict[str, str],
) -> None:
    path = write(home, '[serve]\npublish-token = true\nprofile = ["any", "value"]\n')
    assert load(environ=home, role="node").warning == ""
    assert f"{path}: [serve] publish-token (" in load(environ=home, role="serve").warning
    assert not unknown_variables({"STREW_SIGNED_REQUESTS": "no"}), "that would warn twice"


def test_defaults_stand_where_nothing_is_given(home: dict[str, str]) -> None:
    found = load(environ=home, role="node")
    settings = found.settings
    assert settings.listen == Address("127.0.0.1", 7301)
    assert settings.data == Path(home["HOME"], ".local/share/strew/node")
    assert (settings.upload_slots, settings.download_credit, settings.neighbours) == (3, 3, 40)
    assert settings.rate_up_bytes_per_s is None
    assert settings.join == settings.follow == ()
    assert settings.chunk_stall_s == 5.0
    assert settings.fleet_key is None
    assert all(origin.source is Precedence.DEFAULT for origin in found.origins.values())
    assert found.file is None


def test_roles_do_not_share_a_port_or_a_folder(home: dict[str, str]) -> None:
    node, serve, client = (
        load(environ=home, role=role).settings for role in ("node", "serve", "client")
    )
    assert serve.listen == Address("127.0.0.1", 7300)
    assert client.listen.port == 0
    assert len({node.data, serve.data, client.data}) == 3


def test_flag_beats_environment_beats_file_beats_default(home: dict[str, str]) -> None:
    path = write(home, 'zone = "from-file"\nneighbours = 10\nupload-slots = 4\n')
    environ = home | {"STREW_ZONE": "from-environment", "STREW_NEIGHBOURS": "11"}
    found = load({"zone": "from-flag", "neighbours": None}, environ=environ)
    assert found.settings.zone == "from-flag"
    assert origin_of(found, "zone") == Origin(Precedence.FLAG, "--zone")
    assert found.settings.neighbours == 11
    assert origin_of(found, "neighbours") == Origin(Precedence.ENVIRONMENT, "STREW_NEIGHBOURS")
    assert found.settings.upload_slots == 4
    assert origin_of(found, "upload_slots") == Origin(Precedence.FILE, f"{path}: upload-slots")
    assert found.settings.download_credit == 3
    assert origin_of(found, "download_credit").source is Precedence.DEFAULT


def test_rate_speaks_for_both_ways_at_its_own_place(home: dict[str, str]) -> None:
    environ = home | {"STREW_RATE_UP": "5M", "STREW_RATE": "7M"}
    from_environment = load(environ=environ).settings
    assert from_environment.rate_up_bytes_per_s == 5 << 20
    assert from_environment.rate_down_bytes_per_s == 7 << 20
    from_flag = load({"rate": "1M", "rate-down": "unlimited"}, environ=environ).settings
    assert from_flag.rate_up_bytes_per_s == 1 << 20
    assert from_flag.rate_down_bytes_per_s is None


def test_lists_come_from_repeated_flags_commas_and_toml(home: dict[str, str]) -> None:
    write(home, 'follow = ["app:*", "data:2"]\njoin = "a:1,b:2"\n')
    settings = load({"join": ["c:3", "d:4,c:3"]}, environ=home).settings
    assert settings.follow == ("app:*", "data:2")
    assert settings.join == (Address("c", 3), Address("d", 4))
    assert load(environ=home).settings.join == (Address("a", 1), Address("b", 2))


def test_an_empty_variable_is_not_set(home: dict[str, str]) -> None:
    assert load(environ=home | {"STREW_NEIGHBOURS": ""}).settings.neighbours == 40


@pytest.mark.parametrize(
    ("text", "rule"),
    [
        (b"rate-upp = '1M'", r"unknown key 'rate-upp' \(did you mean 'rate-up'\?\)"),
        (b"xyzzy = 1", r"unknown key 'xyzzy' \('strew config explain' lists"),
        (b"[nodes]\nzone = 'x'", r"unknown section 'nodes' \(there are \[serve\] and \[node\]"),
        (b"[node]\nzon = 'x'", r"unknown key \[node\] 'zon' \(did you mean 'zone'\?\)"),
        (b"[serve]\nneighbours = 1", r"\[serve\] neighbours: .* must be at least"),
        (b"rate-up = '1M'\nrate_up = '2M'", "rate_up: set twice"),
        (b"rate-up = true", "rate-up: true or false is not a valid value"),
        (b"rate-up = ['1M']", "rate-up: a list is not a valid value"),
        (b"zone = 2024-01-01", "a date is not a valid value"),
        (b"follow = [['app:*']]", "follow: a list is not a valid value"),
        (b"neighbours = -3", "not a number from 0 up"),
        (b"chunk-stall = nan", "not a number from 0 up"),
        (b"neighbours = 2.5", "'2.5' is not a whole number"),
        (b"neighbours = 1", "must be at least 2 nodes"),
        (b"neighbours = 100000", "must be at most 256 nodes"),
        (b"rate-up = 1", "must be at least 1K"),
        (b"listen = '0.0.0.0:99999'", "between 0 and 65535"),
        (b"join = 'h:99999'", "between 1 and 65535"),
        (b"zone = 'a'\nzone = 'b'\n", "not valid TOML: the same key is set twice .*line 2"),
        (b"zone = ", "not valid TOML: Invalid value"),
        (b"\x7fELF\x00\x01\xff\xfe", "not a text file in UTF-8"),
        (b"a = " + b"[" * 20_000, "not valid TOML|nested too deeply"),
        (b"#" * (CONFIG_FILE_MAX_BYTES + 1), "is larger than 1048576 bytes"),
        (b"log-level = 'loud'", "'loud' is not one of debug, info, warning, error"),
        (b"zone = 'my rack'", "is not a zone"),
        (b"into = ''", "name of the folder is empty"),
        (b'into = "a\\u0000b"', "NUL"),
        (b"fleet-key = '/nowhere/key'", "key file '/nowhere/key' does not exist"),
    ],
)
def test_each_mistake_in_the_file_is_one_line(home: dict[str, str], text: bytes, rule: str) -> None:
    path = write(home, text)
    with pytest.raises(ConfigurationError) as caught:
        load(environ=home)
    message = str(caught.value)
    assert re.search(rule, message), message
    assert str(path) in message
    assert "\n" not in message
    assert caught.value.exit_code == 9


def test_a_section_is_for_one_process_and_wins_there(home: dict[str, str]) -> None:
    write(home, 'zone = "a"\nlisten = "0.0.0.0:1"\n[node]\nlisten = ":7401"\n[serve]\nzone = "b"\n')
    node, serve, client = (
        load(environ=home, role=role).settings for role in ("node", "serve", "client")
    )
    assert (node.zone, serve.zone, client.zone) == ("a", "b", "a")
    assert (node.listen.port, serve.listen.port, client.listen.port) == (7401, 1, 1)
    write(home, '[node]\nlisten = "10.0.0.5"\n')
    assert load(environ=home, role="node").settings.listen == Address("10.0.0.5", 7301)
    assert load(environ=home, role="serve").settings.listen == Address("127.0.0.1", 7300)


def test_a_secret_of_another_process_is_not_asked_for(home: dict[str, str]) -> None:
    write(home, '[serve]\nfleet-key = "/nowhere/key"\n')
    assert load(environ=home, role="client").settings.fleet_key is None
    with pytest.raises(ConfigurationError, match="/nowhere/key"):
        load(environ=home, role="serve")


@pytest.mark.parametrize(
    ("text", "field", "value"),
    [
        ("dht-open = true", "dht_open", True),
        ('dht-open = "off"', "dht_open", False),
        ("rate_up = 5000000", "rate_up_bytes_per_s", 5_000_000),
        ("chunk-stall = 2.5", "chunk_stall_s", 2.5),
        ("zone = 12", "zone", "12"),
        ("listen = 7401", "listen", Address("0.0.0.0", 7401)),
        ('log-level = "INFO"', "log_level", "info"),
        ('log-level = "warn"', "log_level", "warning"),
        ('join = "a b:7400"', "join", (Address("a", 7300), Address("b", 7400))),
    ],
)
def test_values_may_be_written_as_toml_has_them(
    home: dict[str, str], text: str, field: str, value: object
) -> None:
    write(home, text)
    assert getattr(load(environ=home, role="node").settings, field) == value


SAVED = {
    "as it is": lambda text: text.encode(),
    "with a mark": lambda text: b"\xef\xbb\xbf" + text.encode(),
    "lines of Windows": lambda text: text.replace("\n", "\r\n").encode(),
}


@pytest.mark.parametrize("saved", SAVED.values(), ids=SAVED)
def test_files_are_read_as_editors_and_shells_save_them(
    home: dict[str, str], tmp_path: Path, saved: Callable[[str], bytes]
) -> None:
    token = "0123456789abcdef." + "a" * 43
    (tmp_path / "key").write_bytes(saved(f"{KEY}\n"))
    (tmp_path / "token").write_bytes(saved(f"{token}\n"))
    write(home, saved(f'fleet-key = "{tmp_path}/key"\ntoken = "{tmp_path}/token"\nzone = "a"\n'))
    settings = load(environ=home).settings
    assert (settings.fleet_key, settings.token, settings.zone) == (KEY, token, "a")


def test_a_home_is_found_wherever_a_path_stands(
    home: dict[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "fleet.key").write_text(KEY)
    (tmp_path / "my.toml").write_text('zone = "mine"')
    for start in ("~", "$HOME", "${HOME}"):
        path = f"{start}/fleet.key"
        write(home, f'fleet-key = "{path}"\ninto = "{start}/app"\n')
        from_file = load(environ=home).settings
        assert (from_file.fleet_key, from_file.into) == (KEY, tmp_path / "app")
        assert load({"fleet-key": path}, environ={}).settings.fleet_key == KEY
        assert load(environ={"STREW_FLEET_KEY": path}).settings.fleet_key == KEY
        assert load(environ={}, config_path=f"{start}/my.toml").settings.zone == "mine"
    with pytest.raises(UsageError, match="--into: '\\$NOWHERE/x': NOWHERE is not set"):
        load({"into": "$NOWHERE/x"}, environ={})
    assert load({"into": "a$b/c"}, environ={}).settings.into == Path("a$b/c")


def test_a_variable_may_come_with_quotes_or_a_line_end_of_windows(home: dict[str, str]) -> None:
    environ = home | {"STREW_ZONE": '"rack-1"', "STREW_AT": "10.0.0.5\r"}
    settings = load(environ=environ).settings
    assert (settings.zone, settings.at) == ("rack-1", (Address("10.0.0.5", 7300),))


def test_a_mistake_in_the_file_is_reported_even_if_a_flag_overrides_it(
    home: dict[str, str],
) -> None:
    write(home, "neighbours = 1")
    with pytest.raises(ConfigurationError, match="must be at least"):
        load({"neighbours": "8"}, environ=home)


def test_the_place_of_a_mistake_is_named(home: dict[str, str]) -> None:
    with pytest.raises(UsageError, match=r"^--rate: '10 potatoes': 'potatoes' is not a unit"):
        load({"rate": "10 potatoes"}, environ=home)
    with pytest.raises(ConfigurationError, match=r"^STREW_RATE: '10 potatoes'"):
        load(environ=home | {"STREW_RATE": "10 potatoes"})


def test_a_named_file_must_exist(home: dict[str, str], tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match="--config: there is no file"):
        load(environ=home, config_path=tmp_path / "none.toml")
    with pytest.raises(ConfigurationError, match="STREW_CONFIG: there is no file"):
        load(environ=home | {"STREW_CONFIG": "/nowhere.toml"})
    with pytest.raises(ConfigurationError, match="is not a file"):
        load(environ=home, config_path=tmp_path)


def test_the_named_file_is_read_instead(home: dict[str, str], tmp_path: Path) -> None:
    write(home, "zone = 'usual'")
    other = tmp_path / "other.toml"
    other.write_text("zone = 'other'")
    assert load(environ=home | {"STREW_CONFIG": str(other)}).settings.zone == "other"
    assert load(environ=home, config_path=other).file == other


def test_it_works_without_a_home() -> None:
    found = load(environ={})
    assert found.settings.data is None
    with pytest.raises(ConfigurationError, match="give --data DIR or set STREW_DATA"):
        _ = found.settings.data_folder
    assert config_folder({"HOME": "relative"}) is None
    assert load({"data": "/srv/x"}, environ={}).settings.data_folder == Path("/srv/x")


def test_xdg_folders_are_honoured_when_absolute() -> None:
    environ = {"HOME": "/h", "XDG_CONFIG_HOME": "/c", "XDG_DATA_HOME": "relative"}
    assert config_folder(environ) == Path("/c/strew")
    assert default_data_folder(environ, "node") == Path("/h/.local/share/strew/node")


def test_a_key_in_the_usual_place_is_found(home: dict[str, str]) -> None:
    path = Path(home["HOME"], ".config/strew/fleet.key")
    path.write_text(KEY)
    found = load(environ=home)
    assert found.settings.fleet_key == KEY
    assert origin_of(found, "fleet_key") == Origin(Precedence.DEFAULT, str(path))


def test_systemd_may_pass_the_key_as_a_credential(home: dict[str, str], tmp_path: Path) -> None:
    environ = home | {"CREDENTIALS_DIRECTORY": str(tmp_path)}
    assert load(environ=environ).settings.fleet_key is None
    credential = tmp_path / "fleet.key"
    credential.write_text("\n")
    assert load(environ=environ).settings.fleet_key is None, "the machine joins by token"
    credential.write_text(KEY)
    assert load(environ=environ).settings.fleet_key == KEY
    other = "11" * 32
    assert load(environ=environ | {"STREW_FLEET_KEY": other}).settings.fleet_key == other


@pytest.mark.parametrize("content", [b"", b"00ff", b"zz" * 32, b"\xff" * 64, b"0" * 5000])
def test_a_wrong_key_file_is_refused_without_showing_it(
    home: dict[str, str], tmp_path: Path, content: bytes
) -> None:
    file = tmp_path / "key"
    file.write_bytes(content)
    with pytest.raises(UsageError, match="--fleet-key: ") as caught:
        load({"fleet-key": str(file)}, environ=home)
    assert not content or content.decode("ascii", "replace") not in str(caught.value)
