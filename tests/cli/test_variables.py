"""A node or a tracker names the variables that it ignores."""

from pathlib import Path

import pytest

from tests.support.processes import Running, environment, until


@pytest.mark.slow
@pytest.mark.parametrize("role", ["node", "serve"])
def test_a_variable_that_is_no_setting_is_named_in_the_log(role: str, tmp_path: Path) -> None:
    variables = {"STREW_RATE_UPP": "secret", "STREW_RATE_UP": "1M", "STREW_EMPTY": ""}
    env = environment(tmp_path) | variables
    process = Running(role, "--listen", "127.0.0.1:0", env=env, cwd=tmp_path)
    try:
        process.event("listening")
        until(lambda: "not a setting" in process.errors, "the warning")
    finally:
        process.stop()
    (line,) = (line for line in process.errors.splitlines() if "not a setting" in line)
    assert "STREW_RATE_UPP" in line and "secret" not in line
