"""Which names a manifest may carry: safe on every machine, and never out of the folder.

The checks return the rule that was broken as text (empty when all is well), because the same rule
is the publisher's mistake when a manifest is built and a peer's fault when one is parsed.
"""

import re
import unicodedata

from strew.regexes import regex

COMPONENT_BYTES_MAX = 255
"""NAME_MAX of the file systems in use."""

PATH_BYTES_MAX = 1024
"""The longest path in format 1. A quarter of Linux's PATH_MAX leaves room for the folder it is
placed in."""

DEPTH_MAX = 32
"""The most components of a path in format 1. This bounds recursion and the number of open directory
descriptors."""

LINUX_PATH_BYTES_MAX = 4096
"""PATH_MAX of Linux, with the NUL at the end."""

LINUX_DEPTH_MAX = 256
"""The most components of a path in format 2. That is deeper than any tree that was met; a folder is
opened from its parent, so depth costs time."""

# Controls and separators would forge log and terminal lines; bidi marks would show another name.
_FORBIDDEN_TEXT = r"\\\x00-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069"
_FORBIDDEN = regex(f"[{_FORBIDDEN_TEXT}]")
NAME_PATTERN = rf"^(?![.]{{1,2}}\Z)[^/{_FORBIDDEN_TEXT}]*\Z"
"""What `broken_name_rule` says of the letters of a name, for messages that carry one or none."""

_SURROGATE = regex("[\ud800-\udfff]")

_USUAL_PATH = regex(r"[\w-][\w.-]{0,200}(?:/[\w-][\w.-]{0,200}){0,31}", re.ASCII)
"""Most paths. They break no rule if they are short enough, which saves checking each rule."""

ASIDE_FOLDER = ".before-strew"
"""The folder in which `strew get` and `strew cp` keep the files that they replace."""

_STREWS = regex(
    r"\.strew-.+-[0-9a-f]+\.(part|have|mark|old|kept)|\.strew-[0-9]+\.new|\..+\.strew-turn"
    r"|\.before-strew(-[0-9]+)?",
    re.DOTALL,
)


def is_strews(name: str) -> bool:
    """Whether a name is one of the hidden ones that strew makes beside or inside a target."""
    return name.startswith(".") and _STREWS.fullmatch(name) is not None


def broken_name_rule(name: str) -> str:
    """Check one component: a file's, folder's or artifact's own name."""
    if name in ("", ".", ".."):
        return "a name may not be empty, '.' or '..'"
    if "/" in name:
        return "a name may not contain '/'"
    return _broken_text_rule(name) or _broken_length_rule(name)


def broken_path_rule(path: str) -> str:
    """Check a relative POSIX path as manifests spell it."""
    if len(path) <= PATH_BYTES_MAX and _USUAL_PATH.fullmatch(path):
        return ""
    if path.startswith("/"):
        return "a path must be relative"
    components = path.split("/")
    if "" in components or "." in components or ".." in components:
        return "a path may not contain empty, '.' or '..' components"
    if len(components) > DEPTH_MAX:
        return f"a path may have at most {DEPTH_MAX} components"
    rule = _broken_text_rule(path)
    if rule:
        return rule
    if len(path.encode()) > PATH_BYTES_MAX:
        return f"a path may have at most {PATH_BYTES_MAX} bytes"
    for component in components:
        rule = _broken_length_rule(component)
        if rule:
            return rule
    return ""


def broken_linux_path_rule(path: bytes) -> str:
    """Check a relative path by the rules of Linux alone, as manifests of format 2 may carry it."""
    if len(path) >= LINUX_PATH_BYTES_MAX:
        return f"a path may have at most {LINUX_PATH_BYTES_MAX - 1} bytes"
    components = path.split(b"/")
    if b"" in components or b"." in components or b".." in components or b"\0" in path:
        return "a path may not be absolute, nor contain empty, '.' or '..' components"
    if len(components) > LINUX_DEPTH_MAX:
        return f"a path may have at most {LINUX_DEPTH_MAX} components"
    if len(path) > COMPONENT_BYTES_MAX and max(map(len, components)) > COMPONENT_BYTES_MAX:
        return f"a name may have at most {COMPONENT_BYTES_MAX} bytes"
    return ""


def hides_something(name: str) -> bool:
    """Whether a name has what no terminal shows as it is: control characters, direction marks, or
    bytes that are not UTF-8."""
    return (not name.isascii() and _SURROGATE.search(name) is not None) or (
        _FORBIDDEN.search(name.replace("\\", "")) is not None
    )


def printable(text: str) -> str:
    """A path or target for JSON and terminals: bytes that are not UTF-8 are written as `\\xff`."""
    if not _SURROGATE.search(text):
        return text
    return text.encode("utf-8", "surrogateescape").decode("utf-8", "backslashreplace")


def display_name(name: str) -> str:
    """A name that `broken_name_rule` accepts for any name of Linux: the name itself if possible,
    else with what is forbidden written as `%5C`."""
    if not broken_name_rule(name):
        return name
    raw = name.encode("utf-8", "surrogateescape")
    text = unicodedata.normalize("NFC", raw.decode("utf-8", "replace"))
    text = _FORBIDDEN.sub(lambda match: "".join(f"%{byte:02X}" for byte in match[0].encode()), text)
    if broken_name_rule(text):  # too long now
        from blake3 import blake3  # a host of a copy may have only the standard library

        text = f"{text[:50]}~{blake3(raw).hexdigest()[:16]}"
    return text


def broken_link_rule(path: str, target: str) -> str:
    """Check where the symbolic link at `path` points to: inside the tree, judged by its text.

    '..' is accepted only in front, where it climbs through real folders (a parent of an entry is
    always a folder entry). Later it could climb out through another link.
    """
    if target == "":
        return "a link's target may not be empty"
    if target.startswith("/"):
        return "a link's target must be relative"
    rule = _broken_text_rule(target)
    if rule:
        return rule
    if len(target.encode()) > PATH_BYTES_MAX:
        return f"a link's target may have at most {PATH_BYTES_MAX} bytes"
    components = target.split("/")
    climbs = 0
    while climbs < len(components) and components[climbs] == "..":
        climbs += 1
    if climbs > path.count("/"):
        return "a link may not point out of its folder"
    if ".." in components[climbs:]:
        return "a link's target may contain '..' only in front"
    if "" in components[climbs:]:
        return "a link's target may not contain empty components"
    return ""


def folded(path: str) -> str:
    """The form in which two paths are the same file on a case-insensitive file system."""
    if path.isascii():
        return path.lower()
    return unicodedata.normalize("NFC", path.casefold())


def _broken_text_rule(text: str) -> str:
    if text.isascii():
        return "control characters and '\\' are forbidden" if _FORBIDDEN.search(text) else ""
    if _SURROGATE.search(text):
        return "a name must be UTF-8"
    if _FORBIDDEN.search(text):
        return "control characters, direction marks and '\\' are forbidden"
    if not unicodedata.is_normalized("NFC", text):
        return "a name must be in Unicode normal form C"
    return ""


def _broken_length_rule(name: str) -> str:
    if len(name) * 4 > COMPONENT_BYTES_MAX and len(name.encode()) > COMPONENT_BYTES_MAX:
        return f"a name may have at most {COMPONENT_BYTES_MAX} bytes"
    return ""


def leads_out(path: str, target: str) -> bool:
    """Whether a relative link leads out of the published folder. An absolute one names something of
    the machine, such as /usr/bin/python3, and is kept."""
    if target.startswith("/"):
        return False
    depth = path.count("/")
    for step in target.split("/"):
        depth += {"..": -1, ".": 0, "": 0}.get(step, 1)
        if depth < 0:
            return True
    return False
