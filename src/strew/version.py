"""The version of a source tree.

Between releases every commit has its own: 0.4.0.dev20270108120000 is the source of that time (UTC),
on its way to 0.4.0. pip, apt and dnf consider a later one newer, and the release newer than all.

A package gets its version when it is built: hatch_build.py writes it into the module
`strew._version`. In a source tree it is determined at each start. `strew --version` pays for that,
so nothing is imported here that Python has not imported already.
"""

import os
import posix  # gevent replaces `close` and `waitpid` of `os` by functions that hang here
import time

VERSION = "0.4.0.dev"
"""The next release and `.dev`; in the commit of a release without it. See docs/development.md."""

_ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))


def source_version(root: str = _ROOT) -> str:
    """The version of the source in a folder."""
    if not VERSION.endswith(".dev"):
        return VERSION
    found = _sdist_version(root)
    return found or VERSION + time.strftime("%Y%m%d%H%M%S", time.gmtime(changed_s(root)))


def changed_s(root: str = _ROOT) -> int:
    """The time of a source tree: of its last commit, or the one given, or of its newest file."""
    return _last_commit_s(root) or _given_s() or int(_newest_file_s(root))


def rank(version: str) -> tuple[tuple[int, ...], float]:
    """Sorts versions as package managers do. What is no version of strew sorts first."""
    release, _, development = version.partition(".dev")
    try:
        numbers = tuple(int(number) for number in release.split("."))
        return numbers, int(development) if development else float("inf")
    except ValueError:
        return (), 0.0


def _sdist_version(root: str) -> str:
    """An sdist has its version in PKG-INFO."""
    try:
        with open(os.path.join(root, "PKG-INFO"), encoding="utf-8") as file:
            fields = (line.partition(": ") for line in file)
            return next((value.strip() for name, _, value in fields if name == "Version"), "")
    except OSError:
        return ""


def _last_commit_s(root: str) -> int:
    """When HEAD was committed; 0 if this is not a git repository, or git is missing."""
    folder = os.path.join(root, ".git")
    if not (os.path.exists(folder) and os.path.exists(os.path.join(root, "src", "strew"))):
        return 0  # or somebody copied strew into another project
    # with --git-dir also for root, to whom git refuses the repositories of other users
    words = ["git", f"--git-dir={folder}", "rev-list", "--max-count=1", "--timestamp", "HEAD"]
    read_end, write_end = os.pipe()
    actions = [
        (os.POSIX_SPAWN_DUP2, write_end, 1),
        (os.POSIX_SPAWN_OPEN, 2, os.devnull, os.O_WRONLY, 0),
    ]
    with open(read_end, "rb") as output:
        try:
            process = os.posix_spawnp(words[0], words, os.environ, file_actions=actions)
        except OSError:
            return 0
        finally:
            posix.close(write_end)
        found = output.read().split()
    try:
        posix.waitpid(process, 0)
    except ChildProcessError:
        pass  # whoever started this process has it ignore SIGCHLD
    return int(found[0]) if found else 0


def _given_s() -> int:
    """The time that whoever builds without git may give, see reproducible-builds.org."""
    given = os.environ.get("SOURCE_DATE_EPOCH", "")
    return int(given) if given.isdecimal() else 0


def _newest_file_s(root: str) -> float:
    """The time of the newest source file: in an archive of a commit that of the commit."""
    times = (
        os.stat(os.path.join(folder, name)).st_mtime
        for folder, _, names in os.walk(os.path.join(root, "src", "strew"))
        for name in names
        if name.endswith(".py")
    )
    return max(times, default=os.stat(__file__).st_mtime)
