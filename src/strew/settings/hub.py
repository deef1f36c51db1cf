"""The hub that Hugging Face's own clients use on this machine. Their token belongs to that hub."""

from collections.abc import Mapping
from typing import Final
from urllib.parse import urlsplit

from strew.errors import UsageError
from strew.settings.setting import parse_hub
from strew.settings.settings import NODE_PORT, TRACKER_PORT

ENDPOINT: Final = "HF_ENDPOINT"

PUBLIC_HUB: Final = "https://huggingface.co"

_THIS_MACHINE: Final = ("127.0.0.1", "::1", "localhost")


def endpoint_in(environ: Mapping[str, str]) -> str:
    """The value of HF_ENDPOINT, without the quotes that Docker's --env-file keeps."""
    return environ.get(ENDPOINT, "").strip().strip("\"'").rstrip("/")


def hub_in(environ: Mapping[str, str]) -> str | None:
    """The hub that HF_ENDPOINT names. None if it is not set, is invalid, or is strew's mirror."""
    try:
        hub = parse_hub(endpoint_in(environ))
    except UsageError:
        return None
    return None if is_own_mirror(hub) else hub


def is_own_mirror(hub: str) -> bool:
    """Whether a valid URL has the form of a node's hub mirror. A node that read from there would
    ask itself."""
    url = urlsplit(hub)
    is_node = url.hostname in _THIS_MACHINE or url.port in (NODE_PORT, TRACKER_PORT)
    return url.path == "/hf" and (url.scheme == "http" or is_node)


def is_same_server(first: str, second: str) -> bool:
    """Whether two valid URLs have the same scheme, host and port."""
    return _server_of(first) == _server_of(second)


def _server_of(hub: str) -> tuple[str, str | None, int]:
    url = urlsplit(hub)
    return url.scheme, url.hostname, url.port or (443 if url.scheme == "https" else 80)
