"""Patterns select what they select in git and in rsync, or are refused."""

import itertools
import random
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from strew.content.selection import PATTERNS_MAX, Selection, Unmatched
from strew.errors import UsageError
from strew.store.ingest.scanning import KeptAttributes, scan
from tests.support.programs import program

NAMES = [*"abcAZ1-^![]*?#:+", ".a", "ab", "ba", "a.b", "a b", "a ", " a", "[a]", "a-", "!a", "- a"]
PIECES = [
    *"aaabbc1.-^![]#:+ \\",
    *("*", "*", "*", "?", "**", "***", "/", "/", "/", "**/", "/**", "/**/", "/***", "- ", "+ "),
    *("\\*", "\\?", "\\[", "\\!", "\\ "),
]
MEMBERS = [
    *"abc1.-^![]:*\\",
    *("a-c", "A-a", "c-a", "\\]", "\\-", "[:", ":]", "[:word:]"),
    *(f"[:{name}:]" for name in ("alnum", "alpha", "blank", "cntrl", "digit", "graph")),
    *(f"[:{name}:]" for name in ("lower", "print", "punct", "space", "upper", "xdigit")),
]

BY_PATH_RULES = re.compile(r"//|(^|/)\.(/|$)")
"""strew reads `./a` and `a//b` as paths. In git and rsync they match nothing."""
UNLIKE_GIT = re.compile(r"/\*\*[^/]|^\*\*[^/].*/.")
"""`**.jpg` and `a/***` are read as in rsync."""
UNLIKE_RSYNC = re.compile(r"/\*\*/|^\*\*/\*\*|^[^*?\[]*\\[^*?\[]*$")
"""`a/**/b` also matches `a/b`, and a backslash escapes also without a wildcard, as in git."""


def make_tree(top: Path, chance: random.Random, depth: int = 3) -> None:
    top.mkdir()
    for name in NAMES if depth == 3 else sorted({"a", "b", *chance.sample(NAMES, 3)}):
        kind = chance.random()
        if depth and kind < 0.3 + 0.4 * (name in "ab"):
            make_tree(top / name, chance, depth - 1)
        elif kind > 0.95:
            (top / name).symlink_to(".")
        else:
            (top / name).touch()


def leaves(top: Path) -> set[str]:
    found = (path for path in top.rglob("*") if path.is_symlink() or path.is_file())
    return {str(path.relative_to(top)) for path in found}


def accepted_patterns(chance: random.Random, count: int, unlike: re.Pattern[str]) -> Iterator[str]:
    def piece() -> str:
        if chance.random() < 0.75:
            return chance.choice(PIECES)
        members = chance.choices(MEMBERS, k=chance.randint(1, 3))
        return f"[{chance.choice(('', '', '^', '!'))}{''.join(members)}]"

    while count:
        pattern = "".join(piece() for _ in range(chance.randint(1, 4)))
        try:
            Selection.of(None, pattern)
        except UsageError:
            continue
        if not (BY_PATH_RULES.search(pattern) or unlike.search(pattern)):
            count -= 1
            yield pattern


def selected(paths: set[str], selection: Selection) -> set[str]:
    matches = selection.matcher()
    return {path for path in paths if matches(path, False)}


@pytest.mark.slow
@pytest.mark.system
@pytest.mark.parametrize("seed", range(3))
def test_patterns_match_what_git_ignores(tmp_path: Path, seed: int) -> None:
    chance, top, git = random.Random(seed), tmp_path / "top", program("git")
    make_tree(top, chance)
    paths, telling = leaves(top), 0
    env = {"GIT_DIR": str(tmp_path / "git"), "GIT_WORK_TREE": str(top), "GIT_CONFIG_NOSYSTEM": "1"}
    subprocess.run([git, "init", "-q"], env=env, check=True)
    for pattern in accepted_patterns(chance, 100, UNLIKE_GIT):
        line = "\\" * pattern.startswith("#") + pattern  # only a file of patterns has comments
        (tmp_path / "git/info/exclude").write_text(line + "\n")
        done = subprocess.run(
            [git, "check-ignore", "--no-index", "--stdin"],
            input="".join(f"./{path}\n" for path in paths),
            env=env,
            cwd=top,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode in (0, 1), done.stderr
        ignored = {line.removeprefix("./") for line in done.stdout.splitlines()}
        assert selected(paths, Selection.of(pattern, None)) == ignored, pattern
        assert selected(paths, Selection.of(None, pattern)) <= paths - ignored, pattern
        telling += 0 < len(ignored) < len(paths)
    assert telling > 25


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_patterns_leave_out_what_rsync_leaves_out(tmp_path: Path, seed: int) -> None:
    chance, top, telling = random.Random(seed), tmp_path / "top", 0
    make_tree(top, chance)
    paths = leaves(top)
    for number, pattern in enumerate(accepted_patterns(chance, 50, UNLIKE_RSYNC)):
        copy = tmp_path / str(number)
        subprocess.run(
            [program("rsync"), "-a", f"--exclude={pattern}", f"{top}/", copy], check=True
        )
        selection, copied = Selection.of(None, pattern), leaves(copy)
        assert selected(paths, selection) == copied, pattern
        telling += 0 < len(copied) < len(paths)
    assert telling > 10


@pytest.mark.slow
@pytest.mark.guard("security hole")
@pytest.mark.parametrize("seed", range(2))
def test_a_scan_leaves_out_what_rsync_does_with_or_without_a_slash(
    tmp_path: Path, seed: int
) -> None:
    chance, top = random.Random(seed), tmp_path / "m"
    for names in itertools.product(("m", "conf", "é"), repeat=3):
        top.joinpath(*names).parent.mkdir(parents=True, exist_ok=True)
        top.joinpath(*names).touch()
    steps = ("m", "conf", "é", "*", "??", "[!c]*", "**m")
    for _ in range(40):
        pattern = chance.choice(("", "", "/", "**/"))
        pattern += "/".join(chance.choices(steps, k=chance.randint(2, 3)))
        pattern += chance.choice(("", "", "/", "/***", "/**"))
        copied = leaves(top)
        for source, prefix in ((top, "m/"), (f"{top}/", "")):
            words = [program("rsync"), "-r8", f"--exclude={pattern}", source]
            listed = subprocess.check_output(words, text=True)
            copied = {path for path in copied if f" {prefix}{path}\n" in listed}
        kept = KeptAttributes(selection=Selection.of(None, pattern)).archived()
        found = {entry.path for entry in scan(top, None, kept).entries if entry.kind == "file"}
        assert found == copied or (found < copied and "**m" in pattern), pattern


@pytest.mark.parametrize(
    ("pattern", "matching", "other"),
    [
        ("/[^.]*", "w.bin", ".git/config"),
        ("[]a]", "]", "[]a]"),
        ("[[:digit:]].txt", "1.txt", "d].txt"),
        ("\\[1\\].txt", "[1].txt", "1.txt"),
        ("a\\\\b", "a\\b", "ab"),
        ("\\{a,b\\}", "{a,b}", "a"),
        ("[{]a,b}", "{a,b}", "a"),
        ("{a\\,b,[,c]}", "a,b", "a"),
        ("{,.}env", ".env", "xenv"),
        ("#*#", "#a#", "a"),
        ("?", "é", "ab"),
        ("./a//b", "a/b", "x/a/b"),
        ("a/b", "a/b", "x/a/b"),
        ("a/**/b", "a/b", "x/a/b"),
        ("a/**.jpg", "a/b/c.jpg", "c.jpg"),
        ("a/***", "a/b", "a"),
        ("**/a/b/**/a/c", "a/a/b/a/a/c", "a/b/c"),
    ],
)
def test_what_a_pattern_matches(pattern: str, matching: str, other: str) -> None:
    assert selected({matching, other}, Selection.of(pattern, None)) == {matching}


@pytest.mark.parametrize(
    ("pattern", "cause"),
    [
        ("!keep", "begins with '!'"),
        ("- *.o", "begins with '-'"),
        ("+ */", "begins with '+'"),
        (".env ", "ends with a blank"),
        (".env\r", "ends with a blank or a line end"),
        (".env\n.git", "several lines"),
        ("*.{key, pem}", "blank beside a comma"),
        ("a[b", "without its ']'"),
        ("[]", "without its ']'"),
        ("secrets\\key", "backslash"),
        ("secrets\\", "backslash"),
        ("[^/]*", "slash in brackets"),
        ("a**b", "stars"),
        ("a**/b", "stars"),
        ("***/b", "stars"),
        ("[z-a]", "invalid range 'z-a'"),
        ("[:digit:]", "single brackets"),
        ("[[:word:]]", "unknown class"),
    ],
)
def test_what_git_and_rsync_do_not_agree_on_is_refused(pattern: str, cause: str) -> None:
    with pytest.raises(UsageError, match=f"^--exclude .*{re.escape(cause)}"):
        Selection.of(None, pattern)


def test_a_path_that_matches_only_deeper_is_named() -> None:
    unmatched = Unmatched(Selection.of("keys/id", None)).see([("app/keys/id", False)])
    assert "write '**/keys/id'" in unmatched.warnings("m")[0]


@pytest.mark.slow
def test_the_steps_that_wait_do_not_grow_with_the_depth() -> None:
    match = Selection.of(["**/a/" * 200 + str(n) for n in range(PATTERNS_MAX)], None).top()
    for _ in range(250):
        match = match.below("a", is_folder=True)
        assert sum(len(indexes) for _, indexes in match.included.waiting) <= 2 * PATTERNS_MAX
    assert match.below("7", is_folder=False).is_selected
