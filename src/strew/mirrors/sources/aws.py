"""Region, endpoint and credentials for S3, from where the AWS tools take them.

The library finds those in variables, web identities and the role of the instance by itself. What
stands in ~/.aws is read here.
"""

from __future__ import annotations

import configparser
import json
import os
import shlex
import shutil
import subprocess
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any, NamedTuple

from strew.errors import ConfigurationError

REGION = "us-east-1"
"""Of a machine that has none configured."""

COMMAND_WITHIN_S = 60.0

_INDIRECT = ("role_arn", "sso_session", "sso_start_url", "login_session")
"""Keys of profiles whose credentials only the `aws` command can get."""


class Profile(NamedTuple):
    """`config` is for the library. `command` prints credentials, if the profile has none itself."""

    name: str
    config: dict[str, str]
    command: tuple[str, ...] = ()

    def credentials(self) -> dict[str, Any]:
        """Run the command, as for `credential_process`. Raises ConfigurationError if it prints
        no credentials."""
        try:
            done = subprocess.run(
                self.command,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                timeout=COMMAND_WITHIN_S,
                check=True,
            )
            found = json.loads(done.stdout)
            expires = found.get("Expiration")
            return {
                "access_key_id": found["AccessKeyId"],
                "secret_access_key": found["SecretAccessKey"],
                "token": found.get("SessionToken"),
                "expires_at": datetime.fromisoformat(expires).astimezone(UTC) if expires else None,
            }
        except (
            *(OSError, subprocess.SubprocessError),
            *(ValueError, KeyError, TypeError, AttributeError),
        ):
            # its output may have secrets
            raise ConfigurationError(
                f"{self.command[0]!a} gave no credentials for the AWS profile {self.name!a}",
                hint="run it as the user of that process to see why",
            ) from None


def profile_in(environ: Mapping[str, str]) -> Profile:
    """The chosen profile, where no variable says otherwise. Raises ConfigurationError if it is
    missing or cannot be used."""
    name = environ.get("AWS_PROFILE") or "default"
    written = _section(environ, name)
    config = {
        "region": environ.get("AWS_REGION")
        or environ.get("AWS_DEFAULT_REGION")
        or written.get("region", REGION),
        "endpoint": environ.get("AWS_ENDPOINT_URL_S3")
        or environ.get("AWS_ENDPOINT_URL")
        or written.get("endpoint_url", ""),
    }
    command: tuple[str, ...] = ()
    is_unsigned = environ.get("AWS_SKIP_SIGNATURE", "").lower() in ("true", "1", "yes", "on")
    if not environ.get("AWS_ACCESS_KEY_ID") and not is_unsigned:
        if not written and name != "default":
            raise ConfigurationError(
                f"the AWS profile {name!a} does not exist on that machine",
                hint="check AWS_PROFILE; AWS_CONFIG_FILE names the file for a service",
            )
        command = _command(name, written, environ)
        if not command:
            config["access_key_id"] = written.get("aws_access_key_id", "")
            config["secret_access_key"] = written.get("aws_secret_access_key", "")
            config["session_token"] = written.get("aws_session_token", "")
    return Profile(name, {key: value for key, value in config.items() if value}, command)


def _command(name: str, written: Mapping[str, str], environ: Mapping[str, str]) -> tuple[str, ...]:
    if indirect := next((key for key in _INDIRECT if key in written), None):
        program = shutil.which("aws", path=environ.get("PATH"))
        if program is None:
            raise ConfigurationError(
                f"the AWS profile {name!a} has {indirect}, which needs the command 'aws'",
                hint="install it on that machine, or set AWS_ACCESS_KEY_ID for that process",
            )
        return (program, "configure", "export-credentials", "--profile", name)
    if "aws_access_key_id" in written:
        return ()
    try:
        return tuple(shlex.split(written.get("credential_process", "")))
    except ValueError as error:
        raise ConfigurationError(f"credential_process of the profile {name!a}: {error}") from None


def _section(environ: Mapping[str, str], name: str) -> dict[str, str]:
    """What both files say about a profile."""
    files = {"AWS_CONFIG_FILE": "config", "AWS_SHARED_CREDENTIALS_FILE": "credentials"}
    written: dict[str, str] = {}
    for variable, usual in files.items():
        path = os.path.expanduser(environ.get(variable) or f"~/.aws/{usual}")
        parser = configparser.RawConfigParser(strict=False)
        try:
            parser.read(path, "utf-8-sig")
        except (configparser.Error, UnicodeDecodeError):
            continue
        for section in (name, f"profile {name}"):
            if parser.has_section(section):
                written |= dict(parser.items(section))
    return written
