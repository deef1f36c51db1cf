"""The description of a setting, and parsers for values other than quantities.

Parsers take the text of a flag, a variable or the file, and raise UsageError.
"""

import contextlib
import ipaddress
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import msgspec

from strew.content.image import parse_image, parse_registry, parse_source, source_in
from strew.content.reference import NODE_PORT, Address, parse_address
from strew.errors import UsageError, may_be_key, quoted
from strew.protocol.labels import LabelText
from strew.regexes import regex
from strew.settings.quantity import UNLIMITED, exact_size, parse_size
from strew.settings.timetable import Timetable
from strew.store.system.textfile import expanded

ZONE_MAX_CHARS = 64

AUTO = "auto"
"""The value of a setting that the process chooses by itself."""

HOST_MAX_CHARS = 253
"""The limit of DNS (RFC 1035, section 2.3.4)."""

_HOST_NAME = regex(r"[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*\.?", re.ASCII)

EVERY_CARD = "0.0.0.0"

_PORT = regex(r":([^:,\]]*)(?=,|\Z)")
"""The port of each host in HOST:PORT,[IPV6]:PORT."""

_YES = ("yes", "true", "on", "1")
_NO = ("no", "false", "off", "0")

VALUE_MAX_CHARS = 4096
"""PATH_MAX of Linux; no value is longer."""


class Setting(msgspec.Struct, frozen=True):
    """The description of a setting.

    `parse` reads its text and raises UsageError. `default` is text in the same form; empty means
    none. `lowest` and `highest` are inclusive limits in `unit`. `raising` and `lowering` describe
    the effect of a change. `many`: maximum number of values, given as repeated flags, separated by
    commas, or as a list in the file. `reloads`: a running process takes a new value over
    (strew.agent.member.MemberProcess.apply)."""

    key: str
    parse: Callable[[str], Any]
    about: str
    default: str = ""
    unit: str = ""
    lowest: float | None = None
    highest: float | None = None
    raising: str = ""
    lowering: str = ""
    many: int = 0
    secret: bool = False
    reloads: bool = False

    @property
    def flag(self) -> str:
        return f"--{self.key}"

    @property
    def variable(self) -> str:
        return variable_for(self.key)

    def read(self, text: str) -> Any:
        """Parse a text and check the limits. Raises UsageError."""
        if len(text) > VALUE_MAX_CHARS:
            raise UsageError(f"longer than {VALUE_MAX_CHARS} characters")
        if "\0" in text:
            raise UsageError("contains a NUL character")
        # paths can begin or end with a space; lines of files from Windows end in \r
        value = self.parse(text.strip("\r\n" if self.unit in ("file", "folder") else None))
        for number in value.rates if isinstance(value, Timetable) else (value,):
            if isinstance(number, int | float):
                self._check_limits(number, text)
        return value

    def _check_limits(self, value: float, text: str) -> None:
        if self.lowest is not None and value < self.lowest:
            raise UsageError(
                f"{quoted(text)} must be at least {self.limit_text(self.lowest)}",
                hint=self.example,
            )
        if self.highest is not None and value > self.highest:
            raise UsageError(
                f"{quoted(text)} must be at most {self.limit_text(self.highest)}",
                hint=self.example,
            )

    @property
    def example(self) -> str:
        """A hint for values out of range."""
        is_size = self.unit in ("bytes", "bytes/s")
        return "for example 100M; M is MiB, which is more than MB" if is_size else ""

    def limit_text(self, limit: float) -> str:
        """A limit as text."""
        if self.unit in ("bytes", "bytes/s"):
            return exact_size(int(limit))
        return f"{limit:.10g} {self.unit}".rstrip()


def variable_for(key: str) -> str:
    """The environment variable of a key."""
    return "STREW_" + key.upper().replace("-", "_")


def parse_count(text: str) -> int:
    """A non-negative integer."""
    if not (text.isascii() and text.isdigit()):
        raise UsageError(f"{quoted(text)} is not a whole number")
    return int(text)


def parse_count_or_auto(text: str) -> int | None:
    """A non-negative integer, or `auto`, which is None."""
    return None if text.strip().lower() == AUTO else parse_count(text)


def parse_host(text: str) -> str:
    """A host name; also accepts a URL or an address with a port."""
    text = re.sub(r"^[a-z]+://|:[0-9]+$", "", text.rstrip("/"), flags=re.IGNORECASE)
    if len(text) > HOST_MAX_CHARS or not _HOST_NAME.fullmatch(text):
        raise UsageError(f"{quoted(text)} is not a host name", hint="for example strew.example.org")
    return text.lower()


def parse_network(text: str) -> str:
    """An IP address, or a network such as 10.0.0.0/8."""
    try:
        return str(ipaddress.ip_network(text.strip("[]"), strict=False))
    except ValueError:
        raise UsageError(
            f"{quoted(text)} is not a network", hint="for example 10.0.0.0/8"
        ) from None


def parse_upstream(text: str) -> str:
    """A host name, `*.` and a host name, or a network as `parse_network`. A host with a port, or
    without TLS, is returned as a URL: that matters for a registry. REGISTRY=URL names the mirror or
    cache from which a registry is read."""
    if source := source_in(text):
        url = parse_source(source[1].strip())
        return f"{parse_registry(source[0].strip())}={url}"
    with contextlib.suppress(UsageError):
        return parse_network(text)
    found = re.fullmatch(r"(?:(https?)://)?([^/*@]+)/*", text.lower())
    if found is not None and (found[1] == "http" or re.search(r":[0-9]+$", found[2])):
        return f"{found[1] or 'https'}://{parse_registry(found[2])}"
    below = text.startswith("*.")
    return "*." * below + parse_host(text.removeprefix("*.")).rstrip(".")


def parse_repository(text: str) -> str:
    """REGISTRY/NAME of an image; its tag does not count."""
    return str(parse_image(text).repository)


def parse_listen(text: str, port: int = NODE_PORT) -> Address:
    """HOST:PORT; port 0 means any free one. The default host is all interfaces."""
    return parse_address(text, port=port, host=EVERY_CARD, port_min=0)


def parse_folder(text: str) -> Path:

    if not text:
        raise UsageError("the name of the folder is empty")
    return expanded(text)


def parse_file(text: str) -> Path:

    if not text:
        raise UsageError("the name of the file is empty")
    path = None if "-----BEGIN" in text else expanded(text)
    if path is None or (may_be_key(text) and not path.exists()):
        raise UsageError(
            f"{quoted(text)} is not a file",
            hint="save the key in a file of mode 0600, and name that",
        )
    return path


def parse_zone(text: str) -> str:

    if len(text) > ZONE_MAX_CHARS or not text.isprintable() or not text.isascii() or " " in text:
        raise UsageError(
            f"{quoted(text)} is not a zone",
            hint=f"up to {ZONE_MAX_CHARS} ASCII characters without spaces, such as eu/fra/rack7",
        )
    return text


def parse_label(text: str) -> str:
    """KEY=VALUE; letter case does not count."""
    try:
        return msgspec.convert(text.lower(), LabelText)
    except msgspec.ValidationError:
        raise UsageError(
            f"{quoted(text)} is not a label", hint="write KEY=VALUE, such as wave=canary"
        ) from None


def parse_collector(text: str) -> str:
    """The base URL of an OpenTelemetry collector, without the path that OTLP adds."""
    if not _is_base_url(text):
        raise UsageError(
            f"{quoted(text)} is not the address of a collector",
            hint="for example http://collector.example.org:4318",
        )
    return text


def parse_database(text: str) -> str:
    """The URL of a PostgreSQL database. It may have a password, so no error repeats it."""
    scheme, colon, rest = text.partition("://")
    if scheme.lower() not in ("postgresql", "postgres") or not rest:
        raise UsageError(
            "not the URL of a PostgreSQL database",
            hint="for example postgresql://strew@db.example.org/strew",
        )
    hosts = re.split("[/?#]", rest, maxsplit=1)[0].rpartition("@")[2]
    if any(port and not port.isdigit() for port in _PORT.findall(hosts)):
        # the driver would repeat this part of the password
        raise UsageError(
            "the URL has a port that is not a number",
            hint="in a password, write / as %2F, ? as %3F, # as %23 and @ as %40",
        )
    return scheme.lower() + colon + rest


def parse_hub(text: str) -> str:
    """The base URL of a Hugging Face hub or a mirror of it."""
    if not _is_base_url(text) or "@" in text:
        raise UsageError(
            f"{quoted(text)} is not the address of a hub",
            hint="for example https://hf.example.org",
        )
    return text.rstrip("/")


def _is_base_url(text: str) -> bool:
    try:
        url = urlsplit(text)
        good = url.scheme in ("http", "https") and bool(url.hostname) and url.port != 0
    except ValueError:
        return False
    return good and not (url.query or url.fragment) and text.isprintable() and " " not in text


def parse_size_or_none(text: str) -> int | None:
    """A size, or `unlimited`, which is None."""
    return None if text.strip().lower() == UNLIMITED else parse_size(text)


def parse_yes_or_no(text: str) -> bool:
    """yes or no, or a synonym."""
    word = text.lower()
    if word not in (*_YES, *_NO):
        raise UsageError(f"{quoted(text)} is neither yes nor no")
    return word in _YES


def parse_choice(
    choices: tuple[str, ...], also: Mapping[str, str] | None = None
) -> Callable[[str], str]:
    """A parser for one of several words, case-insensitive; `also` maps synonyms to them."""

    def parse(text: str) -> str:
        word = (also or {}).get(text.lower(), text.lower())
        if word not in choices:
            raise UsageError(f"{quoted(text)} is not one of {', '.join(choices)}")
        return word

    return parse
