"""What the manual says is so.

The README's commands are typed as they stand there, one section after the other, while everything
that was started before goes on running. So are the steps of troubleshooting, whose output is
compared with the page. In all pages links lead somewhere, and commands, flags, settings and metrics
exist; so do the pages that source and shipped files name.
"""

import ast
import contextlib
import itertools
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import get_args

import pytest
from cyclopts import App, CycloptsError, MissingArgumentError

from strew.cli import main
from strew.cli.call import root_app
from strew.settings.config import load
from strew.settings.keys import KEYS
from strew.telemetry import view
from strew.telemetry.causes import CAUSES
from tests.agent.test_metrics import TABLE
from tests.cli.processes import environment

ROOT = Path(__file__).parents[1]
PAGES = {
    str(path.relative_to(ROOT)): path.read_text()
    for path in sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")])
}

SECTIONS = ("Start", "On several machines", "Without a tracker")
"""What a reader types, in this order, at a machine whose processes go on running."""

RUNS_ON = re.compile(r"(STREW_FLEET_KEY=\S+ )?strew (serve|node) ")

WITHIN_S = 240

BEGIN = """
set -eu
ip link set lo up
ip link add lan type bridge
ip addr add 10.0.0.1/24 dev lan
ip link set lan up
ip route add default dev lan
machine() {  # another one on the network, with a home of its own
  mkdir -p "machine-$1/home"
  unshare --net --uts sleep infinity > /dev/null 2>&1 &
  until ip link add "to-$1" type veth peer name lan netns $! 2> /dev/null; do sleep 0.1; done
  ip link set "to-$1" master lan up
  nsenter --target $! --net --uts sh -c "
    echo node-$1 > /proc/sys/kernel/hostname
    ip link set lo up; ip addr add 10.0.0.$1/24 dev lan; ip link set lan up"
  eval "machine_$1=$!"
}
on() {  # run a command line on another machine
  local pid="machine_$1"
  cd "machine-$1"
  HOME=$PWD/home exec nsenter --target "${!pid}" --net --uts sh -c "$2"
}
run_on() {  # a command that runs until it is stopped; ready once it says where it listens
  local log=$PWD/log.$1; shift
  "$@" > "$log" 2>&1 &
  for _ in $(seq 900); do grep -qE ' at [0-9.]+:' "$log" && return; sleep 0.1; done
  cat "$log"; return 1
}
"""


def section_of(page: str, heading: str) -> str:
    return PAGES[page].partition(f"\n## {heading}\n")[2].partition("\n## ")[0]


def commands(section: str) -> list[str]:
    """The commands of a section: after a prompt where a block has one, else all of it."""
    text = section_of("README.md", section)
    found: list[str] = []
    for block in re.findall(r"(?:^ {4}.*\n|^\n(?= {4}))+", text, re.MULTILINE):
        typed = [line.strip() for line in block.splitlines()]
        prompted = [line[2:] for line in typed if line.startswith("$ ")]
        found += prompted or [line for line in typed if line]
    return [line.replace("100M", "1M") for line in found]


def script(sections: Sequence[str]) -> str:
    """Types all of these sections. A command with the fleet key is for the other machines, and what
    the manual leaves out of it is in the command that `strew serve` printed."""
    lines = ["machine 2", "machine 3"]
    for number, line in enumerate(line for section in sections for line in commands(section)):
        if "=... " in line:
            pattern = re.escape(line.partition(" --follow ")[0]).replace(r"\.\.\.", r"\S+")
            lines.append(f"printed=$(grep -ohP {shlex.quote(pattern)} log.*)")
            rest = shlex.quote(line[line.index(" --follow ") :])
            lines += [f'run_on {number}-{host} on {host} "$printed"{rest}' for host in (2, 3)]
        elif RUNS_ON.match(line):
            lines.append(f"run_on {number} {line}")
        else:
            lines.append(line)
    return "\n".join(lines)


def run_in_own_network(typed: str, tmp_path: Path) -> str:
    """Run a script that may use the functions of BEGIN, and return what it printed."""
    apart = ["unshare", "--net", "--user", "--map-root-user"]
    if not shutil.which("unshare") or subprocess.run([*apart, "true"]).returncode:
        pytest.skip("no program may have a network of its own here")
    (tmp_path / "home").mkdir()
    (tmp_path / "bin").mkdir()
    program = tmp_path / "bin/strew"
    program.write_text(f'#!/bin/sh\nexec {sys.executable} -m strew "$@"\n')
    program.chmod(0o755)
    with subprocess.Popen(
        [*apart, "bash", "-c", BEGIN + typed],
        env=environment(tmp_path / "home", PATH=f"{tmp_path}/bin{os.pathsep}{os.environ['PATH']}"),
        cwd=tmp_path,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    ) as shell:
        try:
            printed, _ = shell.communicate(timeout=WITHIN_S)
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)  # what was started runs on
    assert shell.returncode == 0, printed
    return printed


def test_the_readme_works_as_typed(tmp_path: Path) -> None:
    printed = run_in_own_network(script(SECTIONS), tmp_path)
    app = (tmp_path / "app.bin").read_bytes()
    assert (tmp_path / "copy.bin").read_bytes() == app
    assert re.findall(r"^(\d of \d) nodes have it", printed, re.M) == ["1 of 1", "3 of 3", "2 of 2"]
    for folder in ("one", "machine-2/app", "machine-3/app", "two", "three"):
        assert (tmp_path / folder / "app.bin").read_bytes() == app, folder
    warnings = [log for log in tmp_path.glob("log.*") if "warning" in log.read_text()]
    assert not warnings, warnings[0].read_text()


TROUBLED_FLEET = """
machine 6
machine 7
run_on serve strew serve --listen 0.0.0.0:7300
export STREW_FLEET_KEY=$HOME/.local/share/strew/serve/fleet.key
key_of_serve=$(grep -oP 'ed25519:\\S+' log.serve)
other_key=$(strew key new other.key | grep -oP 'ed25519:\\S+' | head -n 1)
printf 'join = "10.0.0.1"\\nfollow = "app:*"\\ndata = "data"\\n' > node.toml
run_on 6 on 6 "strew node --config ../node.toml --listen 0.0.0.0"
run_on 7 on 7 "strew node --config ../node.toml --trust $other_key"
until [ "$(strew status | grep -c ' app:')" = 2 ]; do sleep 0.1; done
echo content > app.bin
strew push app.bin app:1.0 --wait && exit 1
sudo() { (on 7 "STREW_CONFIG=../node.toml $*"); }
journalctl() { cat log.7; }
"""
"""The node of machine 7 trusts another key than that of `serve`, and listens on loopback."""

REPAIRED = """
until strew status app:1.0 | grep -q '2 of 2 nodes have it'; do sleep 0.1; done
"""

IN_THAT_FLEET = {
    "ed25519:...": "$key_of_serve",
}


@pytest.mark.long
def test_the_steps_of_troubleshooting_print_what_the_page_shows_and_help(tmp_path: Path) -> None:
    section = section_of("docs/troubleshooting.md", "A machine does not get the file")
    steps = re.findall(r"^    \$ (.+)\n((?:    .+\n)+)", section, re.MULTILINE)
    typed = "".join(f"echo STEP; {command} || true\n" for command, _ in steps)
    for documented, real in IN_THAT_FLEET.items():
        typed = typed.replace(documented, real)
    _, *outputs = run_in_own_network(TROUBLED_FLEET + typed + REPAIRED, tmp_path).split("STEP\n")
    assert len(steps) > 3
    for (command, shown), output in zip(steps, outputs, strict=True):
        for line in shown.splitlines():
            pattern = " +".join(re.escape(word) for word in line.split()).replace("…", ".*")
            assert re.search(f"^{pattern}$", output, re.MULTILINE), f"{command}: {line}\n{output}"
    assert (tmp_path / "machine-7/app.bin").read_text() == "content\n"


def test_the_settings_file_in_the_manual_is_valid(tmp_path: Path) -> None:
    lines = (
        PAGES["docs/install.md"].partition("    # ~/.config/strew/config.toml\n")[2].splitlines()
    )
    block = itertools.takewhile(lambda line: line[:4] in ("    ", ""), lines)
    file = tmp_path / "config.toml"
    file.write_text("\n".join(block).replace("/etc/strew/fleet.key", "ab" * 32))
    node, serve = (load(environ={}, config_path=file, role=role) for role in ("node", "serve"))
    assert (str(node.settings.listen), str(serve.settings.listen)) == (
        "0.0.0.0:7301",
        "0.0.0.0:7300",
    )


# --- all pages ------------------------------------------------------------------------------------

in_every_page = pytest.mark.parametrize("page", PAGES)

STREW = root_app(main.COMMANDS.values())


def flags_of(app: App) -> Iterator[str]:
    """The flags of a command and of all its subcommands."""
    for name in app:
        if not name.startswith("-"):
            yield from flags_of(app[name])
    if app.default_command is not None:
        for argument in app.assemble_argument_collection(parse_docstring=False):
            yield from argument.names


FLAGS = {*flags_of(STREW), "--help", "--version"}
VARIABLES = {setting.variable for setting in KEYS.values()} | {
    variable
    for path in (ROOT / "src").rglob("*.py")
    for variable in re.findall(r'"(STREW_[A-Z_]+)"', path.read_text())
}

COMMAND = re.compile(r"(?:sudo )?(?:[A-Z_]+=\S* )*(?:/\S+/)?strew (.+)")
"""A command line that calls strew, by any path and with any variables before it."""


def lines_of(page: str) -> Iterator[tuple[str, bool]]:
    """Every line of a page, and whether it is code: fenced, or indented after a line that ends
    a paragraph."""
    fenced = code = False
    before = ""
    for line in PAGES[page].splitlines():
        if line.startswith("```"):
            fenced = not fenced
            continue
        if line:
            code = fenced or (line.startswith("    ") and (code or not before or before[0] == "#"))
        before = line
        yield line, code


def spans_of(page: str) -> list[str]:
    """What stands between backticks in the text."""
    text = "\n".join(line for line, code in lines_of(page) if not code)
    return [" ".join(span.split()) for span in re.findall(r"`([^`]+)`", text)]


def anchor_for(heading: str) -> str:
    return re.sub(r"[^\w\- ]", "", heading.strip().lower()).replace(" ", "-")


def anchors_of(page: str) -> set[str]:
    """The anchors that GitHub gives to the headings of a page."""
    found: list[str] = []
    for line, code in lines_of(page):
        if not code and line.startswith("#"):
            title = anchor_for(line.lstrip("#"))
            again = sum(
                re.fullmatch(rf"{re.escape(title)}(-\d+)?", other) is not None for other in found
            )
            found.append(f"{title}-{again}" if again else title)
    return set(found)


@in_every_page
def test_links_lead_somewhere(page: str) -> None:
    text = "\n".join(line for line, code in lines_of(page) if not code)
    for link in re.findall(r"(?:\]\(|src=\")([^)\s\"]+)", text):
        if re.match(r"[a-z]+:", link):
            continue
        file, _, anchor = link.partition("#")
        target = (ROOT / page).parent / file if file else ROOT / page
        assert target.exists(), link
        if anchor:
            assert anchor in anchors_of(os.path.relpath(target, ROOT)), link


NAMED_PAGE = re.compile(r'\b(docs/[\w-]+\.md)(?:#([\w-]+)|"?,\s+"([^"]+)")?')
"""A page, alone or with a section: docs/run.md#backup, or docs/run.md, "Backup", which is also the
form of the arguments of `see_manual`."""


def test_pages_and_sections_that_other_files_name_exist() -> None:
    files = [ROOT / "Dockerfile", ROOT / "Makefile", *(ROOT / "deploy").rglob("*.*")]
    files += [path for top in ("src", "packages") for path in (ROOT / top).rglob("*.py")]
    named = [(file, *found) for file in files for found in NAMED_PAGE.findall(file.read_text())]
    assert len(named) > 20
    for file, page, anchor, heading in named:
        assert page in PAGES, f"{file}: {page}"
        if section := anchor or anchor_for(heading):
            assert section in anchors_of(page), f"{file}: {page}#{section}"


def test_the_readme_lists_every_page() -> None:
    assert not [
        page for page in PAGES.keys() - {"README.md"} if f"({page})" not in PAGES["README.md"]
    ]


@in_every_page
def test_files_of_the_repository_exist(page: str) -> None:
    for span in spans_of(page):
        if re.fullmatch(r"(tests|src|docs|deploy|bench)/[\w./-]+", span):
            assert (ROOT / span).exists(), span


def test_every_picture_is_on_a_page() -> None:
    everything = "".join(PAGES.values())
    assert not [file for file in (ROOT / "docs/pictures").iterdir() if file.name not in everything]


@in_every_page
def test_commands_and_their_flags_exist(page: str) -> None:
    typed = [line.strip().removeprefix("$ ") for line, code in lines_of(page) if code]
    whole = [part for line in typed for part in line.split(" | ")]
    for line in [*whole, *spans_of(page)]:
        found = COMMAND.match(line)
        if found is None or re.match(r"([A-Z]|--version|.*--help)", found[1]):
            continue
        words = shlex.split(found[1], comments=True)
        try:
            STREW.parse_args(words, exit_on_error=False, print_error=False)
        except MissingArgumentError:
            assert line not in whole, line
        except CycloptsError as error:
            pytest.fail(f"{line}: {error}")


@in_every_page
def test_flags_and_variables_exist(page: str) -> None:
    for span in spans_of(page):
        for flag in re.findall(r"^--[a-z][a-z-]+", span):
            assert flag in FLAGS, span
        for variable in re.findall(r"\bSTREW_[A-Z_]+", span):
            assert variable in VARIABLES, span


def test_settings_exist() -> None:
    text = "".join(PAGES[f"docs/{page}.md"] for page in ("install", "run", "access"))
    found = re.findall(r"(?:^ {4}|`)([a-z-]+) = ", text, re.MULTILINE)
    assert len(found) > 10 and not set(found) - set(KEYS)


@in_every_page
def test_metrics_and_variables_of_the_role_exist(page: str) -> None:
    role = (ROOT / "deploy/ansible/defaults/main.yml").read_text()
    for span in spans_of(page):
        for name in re.findall(r"^strew_\w+", span):
            assert name.removesuffix("_total") in TABLE or f"\n{name}:" in role, span


def test_causes_of_slow_transfers_are_all_explained() -> None:
    assert not {*get_args(view.Cause)} - {"", *spans_of("docs/troubleshooting.md")}
    assert not {*CAUSES} - {*spans_of("docs/monitoring.md")}


def printed_texts() -> Iterator[str]:
    """All texts in the source, with `…` for what is filled in."""
    for path in (ROOT / "src").rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Constant) and isinstance(node.value, str):
                yield node.value
            elif isinstance(node, ast.JoinedStr):
                parts = node.values
                yield "".join(
                    part.value if isinstance(part, ast.Constant) else "…" for part in parts
                )


def test_messages_that_troubleshooting_quotes_are_printed() -> None:
    page = PAGES["docs/troubleshooting.md"]
    tables = re.findall(r"^\| message \|.*\n((?:\|.*\n)+)", page, re.MULTILINE)
    cells = [row.split("|")[1] for table in tables for row in table.splitlines()]
    messages = [message for cell in cells for message in re.findall(r"`([^`]+)`", cell)]
    messages += re.findall(r"says\s`([^`]+)`", page)
    assert len(messages) > 15
    texts = "\n".join(printed_texts())
    assert not [message for message in messages if message not in texts]
