"""What the manual says is so.

The commands of the README and of troubleshooting are typed as they stand there, and their output is
compared with the page; tests/docs/test_guides.py does the same for the guides. In all pages links
lead somewhere, and commands, flags, settings and metrics exist; so do the pages that source and
shipped files name.
"""

import ast
import itertools
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import get_args

import pytest
import yaml
from cyclopts import App, CycloptsError, MissingArgumentError

from strew.cli import main
from strew.cli.call import root_app
from strew.settings.config import load
from strew.settings.keys import KEYS
from strew.telemetry import view
from strew.telemetry.causes import CAUSES
from tests.docs.pages import PAGES, PROMPT, PROTOCOL_PAGE, ROOT, lines_missing, section_of, steps_in
from tests.docs.reader import follow, run_in_own_network
from tests.support.metrics import TABLE
from tests.support.ports import own_port
from tests.support.processes import Running, environment, run, until


@pytest.mark.slow
@pytest.mark.story
def test_the_fleet_of_the_readme_works_at_a_free_port(tmp_path: Path) -> None:
    """Unlike the next test, this one needs no network of its own."""
    at = f"127.0.0.1:{own_port()}"
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.defpath}"
    env = environment(tmp_path, STREW_AT=at, PATH=path)
    serve, node, *steps = steps_in(section_of("README.md", "Run a fleet"))
    with ExitStack() as services:
        for step, listen in ((serve, at), (node, "127.0.0.1:0")):
            _, *words = shlex.split(step.command.replace("127.0.0.1:7300", at))
            service = Running(*words, "--listen", listen, env=env, cwd=tmp_path)
            services.callback(service.stop)
            service.event("listening")
        until(lambda: "app:*" in run("status", env=env, cwd=tmp_path).out, "the node")
        for step in steps:
            shell = ["sh", "-c", f"exec 2>&1; {step.command}"]
            done = subprocess.run(shell, env=env, cwd=tmp_path, capture_output=True, text=True)
            assert done.returncode == 0 and not lines_missing(step.shown, done.stdout), done.stdout
    assert (tmp_path / "srv/app/current/version").read_text() == "one\n"


@pytest.mark.slow
@pytest.mark.system
@pytest.mark.guard("released usage")
def test_the_fleet_of_the_readme_works_as_typed(tmp_path: Path) -> None:
    follow(section_of("README.md", "Run a fleet"), tmp_path)
    assert (tmp_path / "machine-1/srv/app/current/version").read_text() == "one\n"


TROUBLED_FLEET = """
machine 6 node-6
machine 7 node-7
export STREW_FLEET_KEY=$(printf '%064d' 7)
run_on log.serve strew serve --listen 0.0.0.0:7300
key_of_serve=$(grep -oP 'ed25519:\\S+' log.serve)
other_key=$(strew key new other.key | grep -oP 'ed25519:\\S+' | head -n 1)
printf 'join = "10.0.0.1"\\nfollow = "app:*"\\ninto = "."\\ndata = "data"\\n' > node.toml
run_on log.6 on 6 "strew node --config ../node.toml --listen 0.0.0.0"
{ cat node.toml; echo "trust = '$other_key'"; } > node-7.toml
run_on log.7 on 7 "strew node --config ../node-7.toml"
until [ "$(strew status | grep -c ' app:')" = 2 ]; do sleep 0.1; done
echo content > app.bin
strew push app.bin app:1.0 --wait && exit 1
sudo() { (on 7 "STREW_CONFIG=../node-7.toml $*"); }
journalctl() { cat log.7; }
"""
"""The node of machine 7 trusts another key than that of `serve`, and listens on loopback."""

REPAIRED = """
until strew status app:1.0 | grep -q '2 of 2 nodes have it'; do sleep 0.1; done
"""


@pytest.mark.slow
def test_the_steps_of_troubleshooting_print_what_the_page_shows_and_help(tmp_path: Path) -> None:
    section = section_of("docs/troubleshooting.md", "A machine does not get the file")
    steps = steps_in(section)
    typed = "".join(f"echo STEP; {step.command} || true\n" for step in steps)
    typed = typed.replace("ed25519:...", "$key_of_serve")
    _, *outputs = run_in_own_network(TROUBLED_FLEET + typed + REPAIRED, tmp_path).split("STEP\n")
    assert len(steps) > 3
    for step, output in zip(steps, outputs, strict=True):
        assert not lines_missing(step.shown, output), f"{step.command}\n{output}"
    assert (tmp_path / "machine-7/app.bin").read_text() == "content\n"


def test_the_settings_file_in_the_manual_is_valid(tmp_path: Path) -> None:
    lines = (
        PAGES["docs/reference/settings.md"]
        .partition("    # ~/.config/strew/config.toml\n")[2]
        .splitlines()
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
VARIABLES = {"STREW_COMPILE", *(setting.variable for setting in KEYS.values())} | {
    variable
    for path in (ROOT / "hatch_build.py", *(ROOT / "src").rglob("*.py"))
    for variable in re.findall(r'"(STREW_[A-Z_]+)"', path.read_text())
}

COMMAND = re.compile(
    r"(?:.* && |kubectl exec .* -- )?(?:sudo )?(?:[A-Z_]+=\S* )*(?:/\S+/)?strew (.+)"
)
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


NAMED_PAGE = re.compile(r'\b((?:docs|src)/[\w/-]+\.md)(?:#([\w-]+)|"?,\s+"([^"]+)")?')
"""A page, alone or with a section: docs/install.md#ports, or docs/install.md, "Ports", which is
also the form of the arguments of `see_manual`."""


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


@pytest.mark.parametrize("page", sorted(PAGES.keys() - {"docs/reference/commands.md"}))
def test_commands_and_their_flags_exist(page: str) -> None:
    """The page of commands is generated, and has usage lines that nobody can type."""
    code = "\n".join(line.strip() for line, is_code in lines_of(page) if is_code)
    typed = [re.sub(f"^{PROMPT}", "", line) for line in code.replace("\\\n", "").splitlines()]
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


FOR_DEVELOPERS = {"docs/architecture.md", "docs/development.md", PROTOCOL_PAGE}


def test_only_the_pages_about_upgrades_name_an_earlier_version() -> None:
    others = PAGES.keys() - {"CHANGELOG.md", "docs/upgrade.md", *FOR_DEVELOPERS}
    assert not [page for page in others if re.search(r"(?<![\d.])0\.[12]\.0", PAGES[page])]


def test_settings_exist() -> None:
    text = "".join(
        text for page, text in PAGES.items() if page not in FOR_DEVELOPERS and "python" not in page
    )
    found = re.findall(r"(?:^ {4}|`)([a-z-]+) = ", text, re.MULTILINE)
    assert len(found) > 10 and not set(found) - set(KEYS)


@in_every_page
def test_metrics_and_variables_of_the_role_exist(page: str) -> None:
    role = (ROOT / "deploy/ansible/defaults/main.yml").read_text()
    ignored = yaml.safe_load((ROOT / "deploy/ansible/vars/main.yml").read_text())["strew_ignored"]
    for span in spans_of(page):
        for name in re.findall(r"^strew_\w+", span):
            is_of_role = f"\n{name}:" in role or f"_group: {name}\n" in role
            assert name.removesuffix("_total") in TABLE or is_of_role or name in ignored, span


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
