"""A token is enough for all that its role allows."""

import re
import shlex
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import pytest
from cyclopts import App

import strew
from strew.cli import main
from strew.cli.call import root_app
from strew.security.access.tokens import id_of
from tests.mirrors.web_server import Source
from tests.support.processes import Done, until
from tests.support.virtual_hosts import CONTENT, FIRST, Host
from tests.virtual.world import World

pytestmark = pytest.mark.virtual

ROLES = ("join", "read", "admin", "publish")


class Row(NamedTuple):
    """A command, the roles that allow it, and its words. A refusal names the first role."""

    command: str
    roles: tuple[str, ...]
    words: str = ""


READ, FILES, PUBLISH, ADMIN = ROLES[1:], ("read", "publish"), ("publish",), ("admin",)

TABLE = (
    Row("push", PUBLISH, "file secret-app:2 --wait"),
    Row("push", PUBLISH, "{artifact} secret-app:copy --stage"),
    Row("activate", PUBLISH, "secret-app:3"),
    Row("rollback", PUBLISH, "secret-app"),
    Row("rm", PUBLISH, "secret-app:3"),
    Row("push", PUBLISH, "{address} other:1"),
    Row("forget", ("publish", "admin"), "{gone}"),
    Row("ls", READ),
    Row("status", READ),
    Row("status", READ, "secret-app:1"),
    Row("show", READ, "secret-app:1"),
    Row("show", READ, "secret-app --history"),
    Row("show", FILES, "secret-app:1 --url"),
    Row("get", FILES, "secret-app:1 -o got"),
    Row("verify", FILES, "file --as secret-app:1 --repair"),
    Row("token new", ADMIN, "--role read"),
    Row("token ls", ADMIN),
    Row("access", ADMIN),
    Row("token revoke", ADMIN, "{spare}"),
    Row("lock", ADMIN, "--dry-run"),
    Row("evict", ADMIN, "spare --user"),
)

APART = {"doctor", "top"}
"""`check_the_others` runs these, except `top`, which needs a terminal and reads as `status`."""

LOCAL = {"share", "cp", "config", "config show", "sim"}
"""They have --at. A sharer has a fleet of its own, and `sim` reads what `show --report` does."""


def read_by_open() -> None:
    with strew.open("secret-app:1") as file:
        assert file.read().startswith(CONTENT)


def read_on_arrival() -> None:
    with strew.wait_for("secret-app:1") as path:
        assert Path(path).read_bytes().startswith(CONTENT)


FUNCTIONS: dict[str, tuple[tuple[str, ...], Callable[[], object]]] = {
    "push": (PUBLISH, lambda: strew.push("file", "secret-app:5", stage=True, wait=True)),
    "activate": (PUBLISH, lambda: strew.activate("secret-app:4")),
    "remove": (PUBLISH, lambda: strew.remove("secret-app:0")),
    "list": (READ, strew.list),
    "status": (READ, lambda: strew.status("secret-app:1")),
    "open": (FILES, read_by_open),
    "wait_for": (FILES, read_on_arrival),
    "get": (FILES, lambda: strew.get("secret-app:1", "by-python/")),
}


def commands_of(app: App, *path: str) -> Iterator[tuple[str, set[str]]]:
    """Each command with its flags."""
    for name in app:
        if not name.startswith("-"):
            yield from commands_of(app[name], *path, name)
    if app.default_command is not None:
        arguments = app.assemble_argument_collection(parse_docstring=False)
        yield " ".join(path), {name for argument in arguments for name in argument.names}


@pytest.fixture(scope="module")
def flags() -> dict[str, set[str]]:
    return dict(commands_of(root_app(main.COMMANDS.values())))


@pytest.fixture
def address(virtual: World) -> Iterator[str]:
    with Source({"/data": b"from outside"}, host=virtual.here.host) as source:
        yield f"http://{virtual.here.host}:{source.port}/data"


@pytest.mark.real
def test_each_command_that_talks_to_a_fleet_is_in_the_table(flags: dict[str, set[str]]) -> None:
    talking = {command for command, names in flags.items() if "--at" in names}
    assert talking == {row.command for row in TABLE} | APART | LOCAL
    assert all("--token" in flags[command] for command in talking - LOCAL)
    functions = {name for name in dir(strew) if name.islower() and name[0] != "_"}
    assert functions == {*FUNCTIONS, "aio", "share", "sharing"}


def typed(host: Host, line: str) -> Done:
    """Run a line as a shell does."""
    words = shlex.split(line)
    env = dict(word.split("=", 1) for word in words[: words.index("strew")])
    return host.run_plain(*words[len(env) + 1 :], **env)


@pytest.mark.slow
@pytest.mark.guard("Access is denied by default")
def test_each_role_runs_what_it_allows_and_hears_what_the_rest_needs(
    virtual: World, flags: dict[str, set[str]], address: str
) -> None:
    tracker = Host(virtual, "tracker").start("serve", f"--mirror-upstream={virtual.here.host}")
    joining = tracker.token("join", "--uses=9")
    Host(virtual, "node", STREW_JOIN_TOKEN=joining).join("--layout=releases")
    for role in ("publish", "admin"):
        gone = Host(virtual, f"gone-{role}", STREW_JOIN_TOKEN=joining).join("--layout=releases")
        time.sleep(3)
        gone.stop()
    time.sleep(60)
    tracker.push(0, size=1000)
    facts = {"artifact": tracker.push(1, size=1000).final["artifact"], "address": address}
    content = (tracker.home / "secret-file").read_bytes()
    for tag in (3, 4):  # a command that is refused must not fail for another reason first
        tracker.push(tag, "--stage", size=1000)
    facts["spare"] = id_of(tracker.token("read", "--name=spare"))
    for role in ROLES:
        token = tracker.token(role, *["--scope=secret-app:*"] * (role == "read"))
        host = Host(virtual, role, STREW_TOKEN=token)
        (host.home / "file").write_text("content")
        for row in TABLE:
            words = row.words.format(
                gone="gone-admin" if role == "admin" else "gone-publish", **facts
            )
            done = host.run(*row.command.split(), *words.split())
            said = f"{role}: {row.command} {words}: {done.out}{done.err}"
            if role not in row.roles:
                assert done.code == 6 and f"role {row.roles[0]}" in done.final["hint"], said
                own = re.sub(r"'strew .*?'", "", done.final["hint"])
                assert set(re.findall(r"--[a-z-]+", own)) <= flags[row.command], said
            else:
                assert done.code == 0, said
        if role in FILES:
            assert (host.home / "got").read_bytes() == (host.home / "file").read_bytes() == content
        check_the_others(host, role)
        check_functions(host, role)


def check_the_others(host: Host, role: str) -> None:
    completed = typed(host, "strew completion words -- 'strew get s'").out.split()
    assert ("secret-app:1" in completed) == (role in READ)
    found = {f["check"]: f for f in host.run("doctor", f"--join={FIRST}").final["findings"]}
    assert ("access" in found) == (role in READ), found
    assert ("version" in found) == (role in PUBLISH), found
    assert role in PUBLISH or "role publish" in found["reached"]["remedy"]
    assert role not in PUBLISH or found["path"]["level"] == "ok"


def check_functions(host: Host, role: str) -> None:
    def program(_words: object) -> int:
        for name, (_, call) in FUNCTIONS.items():
            try:
                call()
            except strew.DeniedError as error:
                hints[name] = error.hint
        return 0

    hints: dict[str, str] = {}
    process = host.world.start(host.machine, "python", program, (), host.env, host.home)
    assert process.wait(120) == 0, process.stderr.read()
    needed = {name: roles[0] for name, (roles, _) in FUNCTIONS.items() if role not in roles}
    assert hints.keys() == needed.keys(), hints
    assert all(f"role {needed[name]}" in hint for name, hint in hints.items()), hints


@pytest.mark.slow
def test_the_first_certificate_comes_from_any_tracker_that_answers(virtual: World) -> None:
    tracker = Host(virtual, "tracker").start("serve")
    at = f"10.1.0.99:7300,{FIRST}"
    builder = Host(virtual, "builder", STREW_TOKEN=tracker.token("publish"), STREW_AT=at)
    assert builder.push(1).code == 0
    reader = Host(virtual, "reader", **{**builder.env, "HOME": str(builder.home / "other")})
    reader.result("get", "secret-app:1")


def test_a_scope_that_is_too_long_is_refused_for_that_reason(virtual: World) -> None:
    scope = ",".join(f"application-{number}:*" for number in range(40))
    done = Host(virtual, "a").run("token", "new", "--role=publish", f"--scope={scope}")
    assert done.code == 2 and "the scope has" in done.final["message"]


@pytest.mark.slow
@pytest.mark.parametrize("command", ["serve", "node"])
def test_the_printed_commands_join_and_publish(virtual: World, command: str) -> None:
    def printed(lines: list[str], part: str) -> str:
        return str(until(lambda: [line for line in lines if part in line], part, 10)[0])

    first, node, builder = (Host(virtual, name) for name in ("first", "node", "builder"))
    service = first.spawn(command, f"--listen={FIRST}", f"--data={first.data}")
    welcome = service.stdout.lines
    join, publish = (
        printed(typed(first, printed(welcome, f"--role {role}")).err.splitlines(), "TOKEN=")
        for role in ("join", "publish")
    )
    variable, _, *words = shlex.split(join)
    node.spawn(*words, **dict([variable.split("=")]))
    time.sleep(5)
    (builder.home / "PATH").write_text("content")
    done = typed(builder, publish.replace("NAME:TAG", "app:1 --expect 1"))
    assert done.code == 0, done.err
    assert Path(node.home / "DIR/PATH").read_text() == "content"
