"""Parses the address of a source (a URL, a bucket or a model), and the flags that go with it."""

import os
import re
from urllib.parse import unquote

from strew.content.paths import broken_name_rule, display_name
from strew.content.reference import BUCKET_SCHEMES, SOURCE_SCHEMES, unknown_scheme
from strew.errors import UsageError, quoted


def is_address(text: str) -> bool:
    """Whether the text is an address for the process at --at to read, rather than a path."""
    return _scheme_of(text) in SOURCE_SCHEMES


def check_scheme(source: str) -> None:
    """Raise UsageError if a source is an address of a kind that strew does not read."""
    if (scheme := _scheme_of(source)) and not is_address(source) and not os.path.lexists(source):
        raise unknown_scheme(scheme)


def _scheme_of(text: str) -> str:
    found = re.match(r"([a-z][a-z0-9+.-]*)://", text.lower())
    return found[1] if found else ""


def unversioned(address: str) -> str:
    """An address without the revision of a model, and without the query of a URL."""
    scheme, _, rest = address.strip().partition("://")
    if scheme.lower() == "hf":
        rest = re.sub(r"@(refs/(pr|convert)/)?[^/]*", "", rest, count=1)
    elif scheme.lower() not in BUCKET_SCHEMES:
        rest = unquote(re.split("[?#]", rest)[0])
    return f"{scheme.lower()}://{rest.rstrip('/')}"


def name_in(address: str) -> str:
    """The last part of an address."""
    return display_name(unversioned(address).rpartition("/")[2])


def file_name_in(text: str | None, source: str) -> str:
    """The name of --file-name; empty without it. Raises UsageError."""
    if text is None:
        return ""
    if not is_address(source):
        raise UsageError("--file-name is for addresses, such as https://")
    if rule := broken_name_rule(text):
        raise UsageError(f"--file-name {quoted(text)}: {rule}")
    return text


def digest_in(text: str) -> str:
    """The digest of --digest. Raises UsageError."""
    found = text.strip().lower().removeprefix("sha256:")
    if len(found) != 64 or not set(found) <= set("0123456789abcdef"):
        raise UsageError(f"--digest {quoted(text)}: not sha256: and 64 hexadecimal digits")
    return found
