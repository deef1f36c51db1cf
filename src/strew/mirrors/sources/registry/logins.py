"""Credentials for registries: those that a program shows, and those that `docker login` and `podman
login` have saved on this machine (containers-auth.json(5))."""

from __future__ import annotations

import base64
import hashlib
import os
import re
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Self

import msgspec

from strew.content.image import DOCKER_HUB, Repository, parse_registry
from strew.errors import ConfigurationError, UsageError
from strew.logs import Logger
from strew.mirrors.sources.login_policy import LoginPolicy
from strew.regexes import regex
from strew.settings.config import CREDENTIALS
from strew.store.system.textfile import decode_text

_log = Logger(__name__)

HELPER_WITHIN_S = 30.0
"""The timeout of a credential helper, which may have to renew a token. Docker sets no limit, but a
pull waits for this."""

REFRESH_USER = "<token>"
"""The user of a login whose secret is an OAuth refresh token, as credential helpers name it."""

UNIT_LOGINS = Path("/etc/strew/registries.json")
"""The file with the logins of strew's services. The systemd units also get a copy of it as a
credential, which is made at their start."""

HOW_TO_NAME = (
    "log in as with 'docker login', and name the file in REGISTRY_AUTH_FILE for that process; "
    f"its service reads {UNIT_LOGINS}"
)

_DOCKER_HUB_KEY = "https://index.docker.io/v1/"
_OAUTH_KEYS = (f"{_DOCKER_HUB_KEY}access-token", f"{_DOCKER_HUB_KEY}refresh-token")
"""The keys that `docker login` in a browser saves beside the login. No registry accepts them."""
_HELPER = regex(r"\w[\w.-]*", re.ASCII)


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
        """A digest that stands for the login in what is remembered."""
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


class _AuthFile(msgspec.Struct):
    auths: dict[str, dict[str, Any] | None] = {}
    credhelpers: dict[str, str | None] = {}
    credsstore: str = ""


class _HelperAnswer(msgspec.Struct):
    username: str = ""
    secret: str = ""


def login_in(header: str) -> Login | None:
    """The login in a header Authorization. A bearer token is none: it may be one of strew."""
    scheme, _, rest = header.strip().partition(" ")
    return Login.decode(rest) if scheme.lower() == "basic" else None


def login_of_machine(
    repository: Repository,
    environ: Mapping[str, str] = os.environ,
    policy: LoginPolicy = LoginPolicy.NAMED,
) -> Login | None:
    """The login of the first file that has one. To be called in a thread. Raises
    ConfigurationError for a file that cannot be read, or a credential helper that fails."""
    if policy is LoginPolicy.ANONYMOUS:
        return None
    for path in _paths(environ, policy):
        if login := _login_in(*_read(path), repository):
            return login
    return None


def _login_in(
    file: _AuthFile, logins: Mapping[str, Login | None], repository: Repository
) -> Login | None:
    """The login that a file gives for a repository. As in docker, a credential helper comes before
    the logins in the file itself."""
    registry, scope = repository.registry, str(repository)
    helpers = {_scope(key): name for key, name in file.credhelpers.items()}
    if helper := helpers.get(registry):
        return _from_helper(helper, registry)
    while scope and logins.get(scope) is None:
        scope = scope.rpartition("/")[0]
    written = logins[scope] if scope else None
    if file.credsstore and registry not in helpers and scope in ("", registry):
        try:
            return _from_helper(file.credsstore, registry) or written
        except ConfigurationError as error:
            # The store is asked about every registry. Its failure must not keep public images away.
            if registry in logins and written is None:
                raise
            _log.warning("a credential helper has failed", reason=str(error))
    return written


def _paths(environ: Mapping[str, str], policy: LoginPolicy) -> Iterator[Path]:
    """The files that may have logins, in order. A variable that is set names the only place."""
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
        yield _file_of_unit(Path(environ[CREDENTIALS], UNIT_LOGINS.name))
    if policy is not LoginPolicy.PERSONAL:
        return
    runtime = environ.get("XDG_RUNTIME_DIR")
    yield Path(
        f"{runtime}/containers" if runtime else f"/run/containers/{os.getuid()}", "auth.json"
    )
    yield Path(environ.get("XDG_CONFIG_HOME") or home / ".config", "containers/auth.json")
    yield home / ".docker/config.json"


def _file_of_unit(copy: Path) -> Path:
    """The file itself if the service may read it, since systemd does not renew its copy."""
    if os.access(UNIT_LOGINS, os.R_OK):
        return UNIT_LOGINS
    with suppress(OSError):
        if UNIT_LOGINS.stat().st_ctime > copy.stat().st_mtime:
            _log.warning(
                "the logins have changed, but this service may not read them and uses the old ones",
                hint=f"run 'chown strew {UNIT_LOGINS}' after each login",
            )
    return copy


def _read(path: Path) -> tuple[_AuthFile, dict[str, Login | None]]:
    """A file, and its logins by scope. Of several entries for one scope, one with a login counts,
    and of these the one whose key docker would write."""
    try:
        text = decode_text(path.read_bytes(), path).strip() if os.path.exists(path) else ""
        file = msgspec.convert(_as_in_go(msgspec.json.decode(text or "{}")), _AuthFile)
        logins: dict[str, Login | None] = {}
        for key in sorted(file.auths, key=lambda key: (key != _DOCKER_HUB_KEY, "://" in key)):
            scope = _scope(key)
            if key not in _OAUTH_KEYS and logins.get(scope) is None:
                logins[scope] = msgspec.convert(_as_in_go(file.auths[key]), _Auth).login()
        return file, logins
    except OSError as error:
        raise ConfigurationError(f"cannot read {str(path)!r}: {error.strerror}") from None
    except msgspec.DecodeError:
        raise ConfigurationError(
            f"{str(path)!r} is not a file of logins", hint="write it with 'docker login'"
        ) from None


def _as_in_go(values: Any) -> Any:
    """An object of JSON as docker reads it: the case of keys does not count, and null is no
    value."""
    if not isinstance(values, dict):
        return {} if values is None else values
    return {key.lower(): value for key, value in values.items() if value is not None}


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
    if shutil.which(program) is None:
        raise ConfigurationError(
            f"the credential helper {program} is missing",
            hint="install it in the PATH of that process",
        )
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
        found = msgspec.convert(_as_in_go(msgspec.json.decode(done.stdout)), _HelperAnswer)
    except subprocess.TimeoutExpired:
        raise ConfigurationError(
            f"{program} gave no login for {registry} within {HELPER_WITHIN_S:g} s", hint=hint
        ) from None
    except (OSError, subprocess.SubprocessError, msgspec.DecodeError, UnicodeDecodeError):
        # its output may have secrets
        raise ConfigurationError(f"{program} gave no login for {registry}", hint=hint) from None
    return Login(found.username, found.secret) if found.secret else None
