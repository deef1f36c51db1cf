"""Credentials for registries: those that a program shows, and those that `docker login` and `podman
login` have saved on this machine (containers-auth.json(5))."""

from __future__ import annotations

import base64
import hashlib
import os
import re
import subprocess
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Self

import msgspec

from strew.content.image import DOCKER_HUB, Repository, parse_registry
from strew.errors import ConfigurationError, UsageError
from strew.settings.config import CREDENTIALS
from strew.store.system.textfile import decode_text

HELPER_WITHIN_S = 5.0

REFRESH_USER = "<token>"
"""The user of a login whose secret is an OAuth refresh token, as credential helpers name it."""

UNIT_LOGINS_FILE = "registries.json"
"""A credential of the systemd units."""

_DOCKER_HUB_KEY = "https://index.docker.io/v1/"
_HELPER = re.compile(r"\w[\w.-]*", re.ASCII)


@dataclass(frozen=True, slots=True)
class Login:
    """A user of a registry."""

    user: str
    secret: str = field(repr=False)

    @classmethod
    def decode(cls, text: str) -> Self | None:
        """USER:SECRET in base64. None if it is not that, or has no secret."""
        try:
            user, _, secret = base64.b64decode(text).decode().partition(":")
        except ValueError:
            return None
        secret = secret.rstrip("\r\n")  # of `echo user:secret | base64`
        return cls(user, secret) if secret else None

    @property
    def header(self) -> str:
        """The value of Authorization."""
        return "Basic " + base64.b64encode(f"{self.user}:{self.secret}".encode()).decode()

    @property
    def digest(self) -> bytes:
        """Stands for it in what is remembered."""
        return hashlib.sha256(self.header.encode()).digest()


class _Auth(msgspec.Struct):
    auth: str = ""
    username: str = ""
    password: str = ""
    identitytoken: str = ""

    def login(self) -> Login | None:
        if self.identitytoken:
            return Login(REFRESH_USER, self.identitytoken)
        if self.password:
            return Login(self.username, self.password)
        return Login.decode(self.auth)


class _AuthFile(msgspec.Struct, rename="camel"):
    auths: dict[str, _Auth] | None = None
    cred_helpers: dict[str, str] | None = None
    creds_store: str = ""


class _HelperAnswer(msgspec.Struct, rename="pascal"):
    username: str = ""
    secret: str = ""


def login_in(header: str) -> Login | None:
    """The login in a header Authorization. A bearer token is none: it may be one of strew."""
    scheme, _, rest = header.strip().partition(" ")
    return Login.decode(rest) if scheme.lower() == "basic" else None


def login_of_machine(
    repository: Repository, environ: Mapping[str, str] = os.environ
) -> Login | None:
    """The login of the first file that has one. To be called in a thread. ConfigurationError."""
    for path in _paths(environ):
        found = _read(path)
        helpers = {_scope(key): name for key, name in (found.cred_helpers or {}).items()}
        if helper := helpers.get(repository.registry):
            return _from_helper(helper, repository.registry)
        logins = {_scope(key): auth.login() for key, auth in (found.auths or {}).items()}
        scope = str(repository)
        while scope and logins.get(scope) is None:
            scope = scope.rpartition("/")[0]
        if scope:
            return logins[scope]
        if found.creds_store and repository.registry in logins:
            return _from_helper(found.creds_store, repository.registry)
    return None


def _paths(environ: Mapping[str, str]) -> Iterator[Path]:
    """A variable that is set names the only place."""
    home = Path(environ.get("HOME") or os.path.expanduser("~"))
    file, folder = environ.get("REGISTRY_AUTH_FILE"), environ.get("DOCKER_CONFIG")
    if file:
        yield Path(file)
    if folder:
        yield Path(folder, "config.json")
        yield Path(folder, ".dockerconfigjson")  # a Secret of Kubernetes, mounted as it is
    if file or folder:
        return
    if CREDENTIALS in environ:
        yield Path(environ[CREDENTIALS], UNIT_LOGINS_FILE)
    runtime = environ.get("XDG_RUNTIME_DIR")
    yield Path(
        f"{runtime}/containers" if runtime else f"/run/containers/{os.getuid()}", "auth.json"
    )
    yield Path(environ.get("XDG_CONFIG_HOME") or home / ".config", "containers/auth.json")
    yield home / ".docker/config.json"


def _read(path: Path) -> _AuthFile:
    try:
        if not os.path.exists(path):
            return _AuthFile()
        return msgspec.json.decode(decode_text(path.read_bytes()).strip() or "{}", type=_AuthFile)
    except OSError as error:
        raise ConfigurationError(f"cannot read {str(path)!r}: {error.strerror}") from None
    except (msgspec.DecodeError, UnicodeDecodeError):
        raise ConfigurationError(
            f"{str(path)!r} is not a file of logins", hint="write it with 'docker login'"
        ) from None


def _scope(key: str) -> str:
    """REGISTRY or REGISTRY/NAMESPACE. The path of a URL, such as /v1/, is no namespace."""
    scheme, _, rest = key.rpartition("://")
    host, _, namespace = rest.strip("/").partition("/")
    try:
        registry = parse_registry(host)
    except UsageError:
        return ""
    return f"{registry}/{namespace}" if namespace and not scheme else registry


def _from_helper(name: str, registry: str) -> Login | None:
    program = f"docker-credential-{name}"
    hint = f"run '{program} get' as the user of that process to see why"
    if not _HELPER.fullmatch(name):
        raise ConfigurationError(f"{name[:100]!a} is not the name of a credential helper")
    server = _DOCKER_HUB_KEY if registry == DOCKER_HUB else registry
    try:
        done = subprocess.run(
            (program, "get"),
            input=server.encode(),
            capture_output=True,
            timeout=HELPER_WITHIN_S,
            check=False,
        )
        if done.returncode and b"credentials not found" in done.stdout:
            return None
        done.check_returncode()
        found = msgspec.json.decode(done.stdout, type=_HelperAnswer)
    except (OSError, subprocess.SubprocessError, msgspec.DecodeError, UnicodeDecodeError):
        # its output may have secrets
        raise ConfigurationError(f"{program} gave no login for {registry}", hint=hint) from None
    return Login(found.username, found.secret) if found.secret else None
