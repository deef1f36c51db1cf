"""This machine's token for a Hugging Face hub. It is sent only to the hub that it was given for."""

import importlib.util
import os
from collections.abc import Callable
from functools import lru_cache
from pathlib import Path

from strew.errors import ConfigurationError, UsageError
from strew.logs import Logger
from strew.mirrors.sources.login_policy import LoginPolicy
from strew.settings.hub import ENDPOINT, PUBLIC_HUB, endpoint_in, is_own_mirror, is_same_server
from strew.settings.setting import parse_hub
from strew.store.system.textfile import decode_text
from strew.tasks import in_detached_thread

_PUBLIC_PREFIX = "hf_"
"""How the tokens of the public hub begin."""

_log = Logger(__name__)


async def renewed_token(hub: str, policy: LoginPolicy) -> str:
    """Like `token_of_machine`, after huggingface_hub has renewed a login that expires."""
    return await in_detached_thread(token_of_machine, hub, policy, _login_by_library)


def token_of_machine(
    hub: str, policy: LoginPolicy = LoginPolicy.NAMED, saved_login: Callable[[], str] | None = None
) -> str:
    """The token that Hugging Face's own client would use here, if it belongs to `hub` and `policy`
    allows it. HF_HOME names no login: it is set to move the cache.

    Raises ConfigurationError if HF_ENDPOINT is invalid and no setting names another hub, as the
    public hub is then not the one that was meant, and if the saved login is not in UTF-8."""
    if policy is LoginPolicy.ANONYMOUS:
        return ""
    is_public = is_same_server(hub, PUBLIC_HUB)
    given = os.environ.get("HF_TOKEN") or os.environ.get("HUGGING_FACE_HUB_TOKEN", "")
    may_read = policy is LoginPolicy.PERSONAL or os.environ.get("HF_TOKEN_PATH")
    token = "".join((given or ((saved_login or _saved_login)() if may_read else "")).split())
    if not (endpoint := endpoint_in(os.environ)):
        return token if given or is_public else ""  # the login was made at the public hub
    try:
        endpoint = parse_hub(endpoint)
    except UsageError as error:
        if is_public:
            raise ConfigurationError(f"{ENDPOINT}: {error.message}", hint=error.hint) from None
        return ""
    if is_own_mirror(endpoint):  # its node may read from another hub than this process does
        return token if not is_public or token.startswith(_PUBLIC_PREFIX) else ""
    return token if is_same_server(endpoint, hub) else ""


def _login_by_library() -> str:
    """The saved login, as huggingface_hub gives it if that is installed."""
    saved = _saved_login()  # first, as the library does not check the encoding
    has_profile = bool(os.environ.get("HF_PROFILE"))
    if not (has_profile or os.path.exists(_login_path().with_name("stored_tokens"))):
        return saved
    if importlib.util.find_spec("huggingface_hub") is None:
        if has_profile:
            _warn_once(_login_path(), "HF_PROFILE needs the library huggingface_hub")
        return saved
    try:
        token: str | None = importlib.import_module("huggingface_hub").get_token()
    except Exception as error:
        if has_profile:
            raise ConfigurationError(
                f"huggingface_hub gave no token: {error}", hint="check HF_PROFILE"
            ) from None
        _warn_once(_login_path(), str(error))
        return saved
    return (token or "").removeprefix("\ufeff")


def _login_path() -> Path:
    cache = os.environ.get("XDG_CACHE_HOME") or "~/.cache"
    home = os.environ.get("HF_HOME") or f"{cache}/huggingface"
    return Path(os.path.expanduser(os.environ.get("HF_TOKEN_PATH") or f"{home}/token"))


def _saved_login() -> str:
    """The content of the file that `hf auth login` writes."""
    path = _login_path()
    try:
        return decode_text(path.read_bytes(), path)
    except OSError as error:
        if os.path.exists(path):  # a service may be kept out of all home folders
            _warn_once(path, error.strerror)
    return ""


@lru_cache(maxsize=1)
def _warn_once(path: Path, reason: str | None) -> None:
    _log.warning("cannot read the token for the hub", file=str(path), reason=reason)
