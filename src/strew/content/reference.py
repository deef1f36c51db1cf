"""What people type to name an artifact, and the addresses inside links.

A reference is one of three:

    NAME:TAG                     a published name; it may move to a newer artifact. NAME alone means
                                 NAME:latest, as it does when it is published
    blake3:<64 hex digits>       one artifact for ever
    strew://HOST:PORT/NAME:TAG   a published name, and the tracker that knows it, or several
                                 (HOST:PORT,HOST:PORT)

A name is one or more parts joined by `/` (team/app). Names go into URLs and log lines unescaped, so
their alphabet is small: parts and tags are ASCII letters, digits and `. _ -`, a letter or digit
first, never `..`. Letters keep their case.
"""

import re
from typing import NamedTuple

from strew.content.digest import ARTIFACT_ID_PREFIX, ArtifactId, parse_artifact_id
from strew.errors import UsageError, quoted
from strew.regexes import regex

LINK_PREFIX = "strew://"

TICKET_PREFIX = "ticket+"
"""No name contains a plus sign, so no other reference begins like a ticket of `strew share`."""
TICKET_START = regex(r"[\s\ufeff\"'`<>«‘“„]*ticket(?:\+|%2B)", re.IGNORECASE)
"""The prefix as it arrives from a chat, a mail or a URL."""

LATEST = "latest"
"""The default tag."""

TRACKER_PORT = 7300
NODE_PORT = 7301

LOCALHOST = "127.0.0.1"

EVICTED_NAME = "strew.evicted"
"""Records of this name evict a machine; see strew.security.certificates.eviction."""

FLEET_NAME = "strew.fleet"
"""Records of this name say who issues certificates; see strew.security.members.issuers."""

REVOKED_NAME = "strew.revoked"
"""Records of this name end a token; see strew.security.issuers.revocations."""

RECORD_NAMES = {
    EVICTED_NAME: "evictions",
    REVOKED_NAME: "revoked tokens",
    FLEET_NAME: "the state of the fleet",
}
"""Names whose withdrawn records take access away, and what each is reserved for."""

_RESERVED = {ARTIFACT_ID_PREFIX[:-1]: "artifact ids", **RECORD_NAMES}
"""Names that nobody can publish or withdraw, and what they are reserved for."""

NAME_MAX_CHARS = 128
"""The longest name. It has room for `organisation/product-variant`; a longer one breaks tables."""

TAG_MAX_CHARS = 128
"""The limit of Docker's tags, which people will copy here."""

REFERENCE_CHARS_MAX = NAME_MAX_CHARS + 1 + TAG_MAX_CHARS

HOST_MAX_CHARS = 253
"""RFC 1035 section 2.3.4, in text form without the root's dot."""

PORT_MAX = 65535

_ID_HEX_DIGITS = 64

_WORD_PATTERN = "[A-Za-z0-9][A-Za-z0-9._-]*"
REFERENCE_PATTERN = (
    f"^(?![Bb][Ll][Aa][Kk][Ee]3:)(?![^:]{{{NAME_MAX_CHARS + 1}}})(?!.*[.][.])"
    f"{_WORD_PATTERN}(/{_WORD_PATTERN})*:(?!.{{{TAG_MAX_CHARS + 1}}}){_WORD_PATTERN}"
    r"\Z"
)
"""What `parse_name` takes with its tag written out, for messages that carry names."""

_WORD = regex(_WORD_PATTERN, re.ASCII)
_HOST = regex(
    r"[A-Za-z0-9_]([A-Za-z0-9_-]*[A-Za-z0-9_])?(\.[A-Za-z0-9_]([A-Za-z0-9_-]*[A-Za-z0-9_])?)*",
    re.ASCII,
)
_IPV6 = regex(r"[0-9A-Fa-f:.]*:[0-9A-Fa-f:.]*(%[A-Za-z0-9_.-]+)?", re.ASCII)
_SECRET = regex(r"([a-z][.])?[0-9a-fA-F]{48,}|[0-9a-f]{16}[.][\w-]{40,}", re.ASCII)
"""A fleet key or a token, also with a few characters missing. Both have the form of a host name."""
_SCHEME = regex(r"[A-Za-z][A-Za-z0-9+.-]*://")
_FORMS = "write NAME:TAG, blake3:<64 hex digits> or strew://HOST:PORT/NAME:TAG"
_ALPHABET = "use ASCII letters, digits and . _ -, a letter or digit first"

BUCKET_SCHEMES = ("s3", "gs", "az")
SOURCE_SCHEMES = ("https", "http", *BUCKET_SCHEMES, "hf")
"""The schemes of the addresses outside the fleet from which files are read."""


class Name(NamedTuple):
    """A published NAME:TAG; `str()` gives it back as typed."""

    name: str
    tag: str

    def __str__(self) -> str:
        return f"{self.name}:{self.tag}"


class Address(NamedTuple):
    """Where a TCP port is; IPv6 hosts are kept without brackets."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class Link(NamedTuple):
    """A NAME:TAG and the trackers that know it."""

    addresses: tuple[Address, ...]
    name: Name

    def __str__(self) -> str:
        return f"{LINK_PREFIX}{','.join(map(str, self.addresses))}/{self.name}"


Reference = Name | ArtifactId | Link
"""Any of the three forms of a reference. Tell them apart with isinstance: Name, Link, else it is
the text of an ArtifactId."""


def parse_reference(text: str, tag: str = LATEST) -> Reference:
    """Read any of the three forms; UsageError says which rule is broken, and the remedy.

    `tag` is meant where a name has none; if it is empty, the name must have one.
    """
    if text.startswith(LINK_PREFIX):
        return _parse_link(text, tag)
    if text.lower().startswith(ARTIFACT_ID_PREFIX):
        return _parse_id(text)
    if text.lower().startswith("oci://"):
        raise UsageError("oci:// names a container image", hint="pull it with a container runtime")
    if "://" in text:
        raise UsageError(f"{quoted(text)}: not a strew link", hint=_FORMS)
    return parse_name(text, tag)


def unknown_scheme(scheme: str) -> UsageError:
    """The refusal of an address that strew cannot read files from."""
    known = ", ".join(f"{known}://" for known in SOURCE_SCHEMES)
    return UsageError(
        f"cannot read files from {quoted(f'{scheme}://')} addresses",
        hint=f"strew reads {known}; download anything else first, and give its path",
    )


def is_ticket(text: str) -> bool:
    """Whether a reference is meant to be a ticket; see strew.client.tickets.ticket."""
    return TICKET_START.match(text) is not None


def refuse_ticket(text: str) -> None:
    """Raises UsageError, which does not repeat the secret, if a text is a ticket."""
    if is_ticket(text):
        raise UsageError(
            "this takes a name in a fleet, not a ticket",
            hint="a ticket is only for downloads: 'strew get', or strew.get in Python",
        )


def parse_name(text: str, tag: str = "") -> Name:
    """Read NAME:TAG, or NAME alone if it then means `tag`; UsageError otherwise."""
    refuse_ticket(text)
    name, colon, named = text.partition(":")
    if not colon and not tag:
        raise UsageError(f"{quoted(text)}: no tag, a version is NAME:TAG")
    tag = named if colon else tag
    reserved_for = _RESERVED.get(name.lower())
    if reserved_for is not None:
        raise UsageError(
            f"{quoted(text)}: the name {name.lower()!r} is reserved for {reserved_for}",
            hint="choose another name",
        )
    if len(name) > NAME_MAX_CHARS:
        raise UsageError(f"{quoted(text)}: the name is longer than {NAME_MAX_CHARS} characters")
    if len(tag) > TAG_MAX_CHARS:
        raise UsageError(f"{quoted(text)}: the tag is longer than {TAG_MAX_CHARS} characters")
    for part in name.split("/"):
        _check_word(text, "name", part)
    _check_word(text, "tag", tag)
    return Name(name, tag)


def parse_address(
    text: str, *, port: int = TRACKER_PORT, host: str = LOCALHOST, port_min: int = 1
) -> Address:
    """Read HOST:PORT (IPv6 as [::1]:7300); UsageError names what is wrong.

    A URL will do, such as the dashboard's. `port` and `host` are meant where they are left out, as
    in `10.0.0.5` and `:7300`. `port_min` 0 lets the kernel choose the port: for addresses to listen
    on.
    """
    typed = _SCHEME.sub("", text.strip(), count=1)
    if "@" in typed:
        raise UsageError(f"{quoted(typed)}: an address has no user", hint="write HOST:PORT")
    # what is behind the host may hold a token: it is not shown in an error either
    text = re.split("[/?#]", typed, maxsplit=1)[0]
    if not text:
        raise UsageError("the address is empty", hint="write HOST:PORT")
    is_v6 = text.startswith("[")
    host, port_text = _split_address(text, host, str(port))
    if _SECRET.fullmatch(host):
        raise UsageError(
            "this looks like a key or a token, not like an address",
            hint="write HOST:PORT; keys and tokens go with --fleet-key, --join-token or --token",
        )
    if is_v6 and not _IPV6.fullmatch(host):
        raise UsageError(f"{quoted(text)}: not an IPv6 address between the brackets")
    if not is_v6 and (not _HOST.fullmatch(host) or len(host) > HOST_MAX_CHARS):
        raise UsageError(
            f"{quoted(text)}: not a host name or IP address before the port",
            hint="write HOST:PORT, IPv6 as [::1]:7300",
        )
    # int() would take '+1', '1_0' and digits of other scripts
    if not (port_text.isascii() and port_text.isdigit()):
        raise UsageError(
            f"{quoted(host)}: the port behind it is not a number", hint="write HOST:PORT"
        )
    number = int(port_text) if len(port_text) <= len(str(PORT_MAX)) else PORT_MAX + 1
    if not port_min <= number <= PORT_MAX:
        raise UsageError(f"{quoted(text)}: a port is between {port_min} and {PORT_MAX}")
    return Address(host, number)


def _split_address(text: str, host: str, port_text: str) -> tuple[str, str]:
    """Host and port as typed; the given ones where they are left out."""
    if text.startswith("["):
        typed, bracket, rest = text[1:].partition("]")
        if not bracket or (rest and not rest.startswith(":")):
            raise UsageError(f"{quoted(text)}: no port", hint="write [IPV6]:PORT")
        return typed, rest[1:] if rest else port_text
    if text.isdigit():
        return host, text
    typed, colon, typed_port = text.rpartition(":")
    if not colon:
        return text, port_text
    if ":" in typed:
        raise UsageError(
            f"{quoted(text)}: more than one colon", hint="write IPv6 addresses as [::1]:7300"
        )
    return typed or host, typed_port


def _parse_id(text: str) -> ArtifactId:
    digits = text[len(ARTIFACT_ID_PREFIX) :]
    if len(digits) != _ID_HEX_DIGITS:
        raise UsageError(
            f"{quoted(text)}: an artifact id has {_ID_HEX_DIGITS} hex digits, "
            f"this has {len(digits)}",
            hint="copy it whole from 'strew ls'",
        )
    return parse_artifact_id(text)


def _parse_link(text: str, tag: str) -> Link:
    refuse_ticket(text.removeprefix(LINK_PREFIX))
    address_text, slash, name_text = text[len(LINK_PREFIX) :].partition("/")
    if not slash:
        raise UsageError(
            f"{quoted(text)}: the link names no artifact", hint="write strew://HOST:PORT/NAME:TAG"
        )
    try:
        addresses = tuple(map(parse_address, address_text.split(",")))
        return Link(addresses, parse_name(name_text, tag))
    except UsageError as error:
        raise UsageError(f"link {quoted(text)}: {error.message}", hint=error.hint) from None


def _check_word(text: str, part: str, word: str) -> None:
    """Check a part of NAME:TAG; every message names the whole input and the one rule it breaks."""
    if not word:
        raise UsageError(f"{quoted(text)}: the {part} is empty or has an empty part", hint=_FORMS)
    if ".." in word:
        raise UsageError(f"{quoted(text)}: '..' is not allowed in a {part}", hint=_ALPHABET)
    if word.startswith("-"):
        raise UsageError(f"{quoted(text)}: a {part} does not start with '-'", hint=_ALPHABET)
    if not _WORD.fullmatch(word):
        wrong = next((c for c in word if not _WORD.fullmatch("a" + c)), word[0])
        raise UsageError(f"{quoted(text)}: {wrong!a} in the {part}", hint=_ALPHABET)
