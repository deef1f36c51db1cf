"""Lists what programs can rely on: commands, settings, JSON, HTTP, metrics, values of the chart,
and the Python API. At a release, this records what its manual shows of them:

    .venv/bin/python -m tests.released.listing > tests/released/0.4.0.txt

What can be seen from outside is asked of a small fleet. The rest is read from the modules that
define it.
"""

import asyncio
import inspect
import json
import os
import re
import sys
import tempfile
import textwrap
import urllib.request
from collections import defaultdict
from collections.abc import Collection, Iterator
from itertools import accumulate, chain
from pathlib import Path
from typing import Any
from unittest import mock

import fsspec
from cyclopts import App
from prometheus_client.parser import text_string_to_metric_families

import strew
from strew import aio, errors
from strew.cli import main
from strew.cli.call import root_app
from strew.fleet import FleetKey
from strew.security.access.routes import ROUTES
from strew.security.fleet_key import Role
from strew.settings.keys import IGNORED, KEYS
from strew.settings.setting import Setting, variable_for
from tests.support.processes import Running, call, environment, until

ROOT = Path(__file__).parents[2]

Listing = dict[str, set[str]]
"""What there is, by its kind and name, and what each of them has."""

_CASES = {"folder", "reason", "result", "source", "state", "type"}
"""Labels of metrics whose values are a few known words, which alerts ask for."""

_PROTOCOLS = {"__aenter__", "__aexit__", "__fspath__"}
"""Special methods that users of the Python API rely on."""

_OPEN = {"causes", "classes", "idle"}
"""Fields of --json that hold only those cases that there were."""


def write(listing: Listing) -> str:
    """The text form: a line for each thing and what it has, broken where it is long."""
    wrapper = textwrap.TextWrapper(
        100, subsequent_indent="  ", break_long_words=False, break_on_hyphens=False
    )
    lines = (f"{name}: {' '.join(sorted(parts))}" for name, parts in sorted(listing.items()))
    return "".join(f"{line}\n" for whole in lines for line in wrapper.wrap(whole))


def read(text: str) -> Listing:
    """What `write` wrote."""
    listing: Listing = {}
    name = ""
    for line in text.splitlines():
        if not line.startswith(" "):
            name, _, line = line.partition(":" if line.endswith(":") else ": ")
            listing[name] = set()
        listing[name].update(line.split())
    return listing


def everything(folder: Path) -> Listing:
    """All of it, with a fleet that lives in `folder` meanwhile."""
    found: Listing = defaultdict(set)
    for name, part in chain(_commands(), _declared(), _chart(), _python(), _seen(folder, found)):
        found[name].update(part.split())
    return dict(found)


def documented(listing: Listing, root: Path = ROOT) -> Listing:
    """Return a listing without the routes, settings, flags and variables that the manual in `root`
    does not show. Each setting is also a flag, and each flag is also a variable."""
    pages = [root / "README.md", root / "SECURITY.md", *root.glob("docs/**/*.md")]
    manual = "\n".join(page.read_text() for page in pages)
    words = set(re.findall(r"[\w-]+", manual))
    words |= {f"--{key}" for key in re.findall(r"^\| `([a-z-]+)` \|", manual, re.MULTILINE)}
    words |= {variable_for(word[2:]) for word in words if word.startswith("--")}

    def is_shown(name: str) -> bool:
        kind, _, what = name.partition(" ")
        if what.startswith("/"):
            path = re.escape(what).replace(r"\{\}", r"\S*")
            return bool(re.search(rf"{path}(?![\w/])", manual))
        return kind != "setting" or what in words

    return {
        name: {part for part in parts if part in words or not part.startswith(("--", "STREW_"))}
        for name, parts in listing.items()
        if is_shown(name)
    }


# --- what is declared -----------------------------------------------------------------------------


def _commands() -> Iterator[tuple[str, str]]:
    def walk(app: App, words: str) -> Iterator[tuple[str, str]]:
        for name in app:
            if not name.startswith("-"):
                yield from walk(app[name], f"{words} {name}")
        if app.default_command is None:
            return
        for argument in app.assemble_argument_collection(parse_docstring=False):
            if not argument.parse or argument.children:
                continue
            yield from ((words, name if name[0] == "-" else "ARGUMENT") for name in argument.names)
            yield from (("variables", name) for name in argument.parameter.env_var or ())

    yield from walk(root_app(main.COMMANDS.values()), "strew")


def _declared() -> Iterator[tuple[str, str]]:
    yield from (("variables", variable_for(key)) for key in IGNORED)
    for key, setting in KEYS.items():
        yield "variables", variable_for(key)
        yield f"setting {key}", f"default={setting.default}"
        for limit in (setting.lowest, setting.highest):
            if limit is not None and _is_taken(setting, text := f"{limit:.12g}"):
                yield f"setting {key}", f"takes={text}"

    exits = {name[5:].lower(): code for name, code in vars(main).items() if name[:5] == "EXIT_"}
    kinds = [kind for kind in vars(errors).values() if isinstance(kind, type)]
    exits |= {kind.code: kind.exit_code for kind in kinds if issubclass(kind, errors.StrewError)}
    yield from (("exit codes", f"{name}={code}") for name, code in exits.items())

    for route in ROUTES:
        path = re.sub(r"\{[^}]*\}", "{}", route.path)
        yield f"{route.method} {path}", f"op={route.op}"
        if route.admits is Role.READ:  # a machine and every token have that role
            yield f"{route.method} {path}", "admin node publish"
        yield f"{route.method} {path}", route.admits.name.lower()

    for name in vars(FleetKey):
        if not name.startswith("_"):
            member = getattr(FleetKey, name)
            takes = inspect.signature(member).parameters if callable(member) else ()
            yield f"strew.fleet.FleetKey.{name}", " ".join(takes)


def _chart() -> Iterator[tuple[str, str]]:
    def walk(schema: dict[str, Any], path: str) -> Iterator[tuple[str, str]]:
        if "$ref" in schema:
            schema = whole["definitions"][schema["$ref"].rpartition("/")[2]]
        yield from (("chart values", f"{path}={choice}") for choice in schema.get("enum", ()))
        for name, inner in schema.get("properties", {}).items():
            below = f"{path}.{name}".lstrip(".")
            yield "chart values", below
            yield from walk(inner, below)

    file = ROOT / "deploy/helm/strew/values.schema.json"
    whole = json.loads(file.read_text())
    yield from walk(whole, "")


def _python() -> Iterator[tuple[str, str]]:
    """The names that docs/python.md calls public, except FleetKey: see `_declared`."""
    for module in (strew, aio):
        for name in (*module.__all__, "list"):
            yield f"python {module.__name__}", name
            yield from _described(f"python {module.__name__}.{name}", getattr(module, name))


def _described(name: str, value: Any) -> Iterator[tuple[str, str]]:
    """The parameters and the result of a function; the fields, bases and methods of a class."""
    if inspect.isclass(value):
        yield name, " ".join(field for field in inspect.get_annotations(value) if field[0] != "_")
        yield from ((name, f"is={base.__name__}") for base in value.__mro__[1:] if _is_public(base))
        if issubclass(value, errors.StrewError):
            yield name, f"code={value.code} exit_code={value.exit_code}"
            yield name, " ".join(_attributes(value("message")) - _attributes(Exception()))
        for member in vars(value):
            if member in _PROTOCOLS or not member.startswith("_"):
                yield name, member
                yield from _described(f"{name}.{member}", getattr(value, member))
    elif inspect.isroutine(value):
        signature = inspect.signature(value)
        yield name, "async" if inspect.iscoroutinefunction(value) else ""
        if inspect.isclass(result := signature.return_annotation):
            for kind in filter(_is_public, result.__mro__[:-1]):  # a subclass keeps the promise
                yield name, f"returns={kind.__name__}"
        parameters = (one for one in signature.parameters.values() if one.name != "self")
        for place, parameter in enumerate(parameters):
            yield name, _parameter(place, parameter)


def _parameter(place: int, parameter: inspect.Parameter) -> str:
    """Each way to pass it, and its default."""
    name = parameter.name
    ways = {
        parameter.POSITIONAL_ONLY: f"{place}:{name}",
        parameter.POSITIONAL_OR_KEYWORD: f"{place}:{name} {name}",
        parameter.KEYWORD_ONLY: name,
        parameter.VAR_POSITIONAL: "*",
        parameter.VAR_KEYWORD: "**",
    }[parameter.kind]
    return ways if parameter.default is parameter.empty else f"{ways} {name}={parameter.default!r}"


def _is_public(kind: type) -> bool:
    """Whether programs can name it, and have a reason to."""
    if kind.__module__.startswith("strew"):
        return kind.__name__ in strew.__all__
    return kind.__name__ in ("BufferedReader", "Exception", "Path")


def _attributes(value: object) -> set[str]:
    return {name for name in dir(value) if not name.startswith("_")}


def _is_taken(setting: Setting, text: str) -> bool:
    try:
        setting.read(text)
    except errors.UsageError:
        return False
    return True


# --- what a fleet shows ---------------------------------------------------------------------------


def _seen(folder: Path, commands: Collection[str]) -> Iterator[tuple[str, str]]:
    """What commands say with --json, and metrics."""
    (folder / "file").write_bytes(bytes(100_000))
    (folder / "tree").mkdir()
    (folder / "tree/a").write_bytes(bytes(100_000))
    env = environment(folder)

    def result_of(words: str, **more: str) -> dict[str, Any]:
        done = call(*words.split(), "--json", env=env | more, cwd=folder)
        longer = accumulate(words.split(), "{} {}".format, initial="strew")
        name = [name for name in longer if name in commands][-1]
        events.extend((name, event) for event in done.events)
        return done.events[-1]

    events: list[tuple[str, dict[str, Any]]] = []
    (folder / "settings.toml").write_text("zone = 'rack-12'")
    if result_of("config", STREW_CONFIG="settings.toml")["settings"]["zone"]["value"] == "rack-12":
        yield "variables", "STREW_CONFIG"

    serve = Running("serve", "--listen", "127.0.0.1:0", env=env, cwd=folder)
    running = {"serve": serve}
    try:
        at = "127.0.0.1:{port}".format(**serve.event("listening"))
        admin = str(folder / ".local/share/strew/serve/admin.token")
        env |= {"STREW_AT": at, "STREW_JOIN": at, "STREW_LISTEN": "127.0.0.1:0"}
        words = ("--follow", "app:*", "--into", "into")
        running["node"] = Running("node", *words, env=env, cwd=folder)
        words = (
            "--follow",
            "rel:*",
            "--into",
            "releases",
            "--layout",
            "releases",
            "--data",
            "data",
        )
        running["node 2"] = Running("node", *words, env=env, cwd=folder)
        for node in list(running.values())[1:]:
            node.event("listening")
        until(lambda: len(result_of("status")["nodes"]) > 2, "the nodes to join")
        result_of("push file app:1 --wait")
        result_of("push tree app:2 --wait")
        for line in COMMANDS.splitlines():
            token = {"STREW_TOKEN": admin} if line.startswith(("token", "access")) else {}
            last = result_of(line, **token)
            if line.startswith("token new"):
                result_of(f"token revoke {last['id']}", **token)
        until(lambda: result_of("show app:1 --report")["type"] == "result", "the report")
        result_of("get app:9")
        running["share"] = Running("share", "file", "--listen", "127.0.0.1", env=env, cwd=folder)
        (folder / "rsh").write_text('[ "$1" = up ] && exec sh')
        remote = {"STREW_RSH": "sh rsh", "STREW_REMOTE_STREW": f"{sys.executable} -m strew"}
        result_of("cp file up,down:copies --listen 127.0.0.1", **remote)
        running["share"].event("shared")
        for line in RELEASES.splitlines():
            result_of(line)
        (folder / "root").mkdir()
        port = running["node"].event("listening")["port"]
        result_of(f"mirror install containerd --root root --listen 127.0.0.1:{port}")
        result_of("mirror remove containerd --root root")
        with mock.patch.dict(os.environ, env, clear=True):
            opened = list(_opened(at))
        yield from opened
        reader = result_of("token new --role read")["token"]
        for name in ("serve", "node"):
            port = running[name].event("listening")["port"]
            yield from _metrics(name, f"http://127.0.0.1:{port}/metrics", reader)
        for process in reversed(running.values()):
            process.stop()
        result_of("state copy .local/share/strew/serve copied")
    finally:
        for process in running.values():
            process.kill()
    for name, process in running.items():
        events += [(f"strew {name.removesuffix(' 2')}", event) for event in process.events]
    for name, event in events:
        kind = event["type"]
        by = "strew ..." if kind in ("progress", "error", "warning") else name  # alike for all
        yield from ((f"{by} --json", path) for path in _fields(event, kind))


def _opened(at: str) -> Iterator[tuple[str, str]]:
    """What open files have, and what fsspec says at each form of address."""

    async def of_async_file() -> set[str]:
        async with aio.open("app:2", "a") as file:
            return _attributes(file)

    yield "python strew.aio.AsyncFile", " ".join(asyncio.run(of_async_file()))
    with strew.open("app:2", "a") as file:
        yield "python strew.File", " ".join(name for name in vars(file) if name[0] != "_")
        forms = {"NAME:TAG": "app:2", "HOST:PORT/NAME:TAG": f"{at}/app:2", "ID": file.artifact}
    for form, version in forms.items():
        fs, path = fsspec.url_to_fs(f"strew://{version}/a", at=at)
        yield f"fsspec strew://{form}/PATH", " ".join(fs.info(path))


COMMANDS = """\
status app:1
ls
show app:1
show app:1 --url
get app:1 --output copy
verify app:1
verify into/file
gc --dry-run
doctor
key new signer
key show signer
key trust ed25519:11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo
key revoke ed25519:11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo
key show
key ca authority
key issue node --ca authority --host localhost
token new --role publish --scope app:*
token ls
access
lock --dry-run
config
config path
config reload
config explain
config explain at
completion bash
sim --nodes 2 --size 1M"""
"""What is asked of the fleet once it has two versions of `app`."""


RELEASES = """\
push tree rel:1 --stage --wait
activate rel:1
push file rel:2 --stage --wait
activate rel:2 --waves 50%,100%
status rel:2
rollback rel
show rel --history
ls
rm rel:2"""
"""What is asked of the node that has releases."""


REMOVED = {
    "strew encrypt": None,
    "strew encrypt --json": None,
    "strew token read": None,
    "strew token read --json": None,
    "strew evict": {"--new-key"},
    "variables": {"STREW_NEW_KEY"},
    "metric of node strew_expiry_seconds": None,  # only a hand-made certificate expires there
    **{f"setting {key}": None for key in IGNORED},
    **{
        f"strew.fleet.FleetKey.{name}": None
        for name in (
            *("node_token", "publish_token", "read_token", "viewer_token"),
            *("proves", "reads", "request_secret", "role_of"),
        )
    },
    "strew share": {"--keep-owners"},
    "strew status --json": {"result.nodes[].manifest_format"},
}
"""What was removed on purpose; None stands for all of it. The changelog names each."""


def promised(path: Path) -> Listing:
    """The listing of a release, without what was removed on purpose."""
    return {
        name: parts - removed
        for name, parts in read(path.read_text()).items()
        if (removed := REMOVED.get(name, set())) is not None
    }


EMPTY = "[]=none"
"""Ends the path of a list without entries: what fields these have was not seen in this run, such as
the causes of a transfer that lost no time."""


def _fields(value: Any, path: str) -> Iterator[str]:
    """The paths to all fields of a JSON object."""
    if isinstance(value, list):
        yield path
        if not value:
            yield f"{path}{EMPTY}"
        for inner in value:
            if isinstance(inner, dict):
                yield from _fields(inner, f"{path}[]")
    elif not isinstance(value, dict) or path.rpartition(".")[2] in _OPEN:
        yield path
    else:
        shapes = [inner.keys() if isinstance(inner, dict) else None for inner in value.values()]
        is_map = len(shapes) > 1 and shapes[0] is not None and all(s == shapes[0] for s in shapes)
        for name, inner in value.items():
            if name != "type":
                yield from _fields(inner, f"{path}.{'*' if is_map else name}")


def _metrics(name: str, url: str, token: str) -> Iterator[tuple[str, str]]:
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})
    for _ in range(2):  # the first request is counted in the second answer
        with urllib.request.urlopen(request, timeout=10) as answer:
            text = answer.read().decode()
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            if not sample.name.endswith("_created"):
                labels = (f"{k}={v if k in _CASES else ''}" for k, v in sample.labels.items())
                yield f"metric of {name} {sample.name}", " ".join(labels)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as home:
        sys.stdout.write(write(documented(everything(Path(home)))))
