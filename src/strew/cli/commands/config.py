"""`strew config`: show, explain and reload settings."""

import os
import sys
from typing import Annotated

from strew.cli.call import command_app, usage
from strew.cli.inputs.flags import (
    ClientFlags,
    ConfigFlags,
    DataFlags,
    FleetFlags,
    FollowFlags,
    JoinFlags,
    NodeFlags,
    RateFlags,
    StoreFlags,
    configuration,
    flag,
    own_configuration,
)
from strew.cli.inputs.packaged import unit_file, unreadable_unit
from strew.cli.inputs.parameters import Parameter
from strew.cli.terminal.output import Output
from strew.cli.terminal.tables import table
from strew.client.machine.data_folders import sudo_hint
from strew.errors import ConfigurationError, NotFoundError, StrewError, quoted
from strew.settings.config import Precedence, config_folder, nearest_key
from strew.settings.keys import KEYS, SETTINGS, shown
from strew.settings.setting import Setting

app = command_app(
    "config", "Show settings, what they mean and where their values come from, and reload them."
)


@app.default
def show(
    *,
    origin: Annotated[bool, flag("--origin", "Show where each value comes from.")] = False,
    file: ConfigFlags = ConfigFlags(),
    rates: RateFlags = RateFlags(),
    client: ClientFlags = ClientFlags(),
    join: JoinFlags = JoinFlags(),
    fleet: FleetFlags = FleetFlags(),
    follow: FollowFlags = FollowFlags(),
    store: StoreFlags = StoreFlags(),
    agent: NodeFlags = NodeFlags(),
    out: Output = Output(),
) -> None:
    """Show the value of every setting of a node, from flags, environment and file."""
    groups = (file, rates, client, join, fleet, follow, store, agent)
    found = configuration("node", *groups)
    if problem := unreadable_unit(found):
        raise ConfigurationError(problem, hint="or name a file with --config")
    rows: list[tuple[str, ...]] = [("SETTING", "VALUE", "ORIGIN")]
    settings: dict[str, dict[str, str]] = {}
    for field, setting in SETTINGS.items():
        value = shown(setting, getattr(found.settings, field))
        where = found.origins[field]
        rows.append((setting.key, value or "-", str(where)))
        settings[setting.key] = {
            "value": value,
            "source": where.source.name.lower(),
            "where": str(where),
        }
    rows = rows if origin else [row[:2] for row in rows]
    out.lines(table(rows, cuts=rows[0][1:]))
    if found.file is None and not any(
        where.source is not Precedence.DEFAULT for where in found.origins.values()
    ):
        out.note("all defaults; 'strew config explain' lists what can be set, and where")
    out.result(settings=settings, file=str(found.file) if found.file else None)


app.command(name="show")(show)


@app.command()
def path(*, out: Output = Output()) -> None:
    """Print the path of the default settings file: the user's, or else the service's."""
    folder = config_folder(os.environ)
    file = folder / "config.toml" if folder is not None else None
    if file is None or not file.exists():
        file = unit_file() or file
    if file is None:
        raise NotFoundError(
            "no home folder, so there is no default settings file",
            hint="name one with --config or STREW_CONFIG",
        )
    out.line(str(file))
    if not file.exists():
        out.note("it does not exist yet")
    out.result(path=str(file), exists=file.exists())


@app.command()
def reload(
    *, data: DataFlags = DataFlags(), file: ConfigFlags = ConfigFlags(), out: Output = Output()
) -> int:
    """Have the running node and 'strew serve' read their settings again, and wait for the result.

    Transfers go on. A process whose settings are wrong changes nothing, and this command fails; the
    other one still reloads. 'strew config explain' shows which settings need a restart.
    """
    from strew.agent.reloading import request_reload  # these take long to import
    from strew.cli.inputs.stores import data_folders
    from strew.store.inspection import is_in_use

    folders = data_folders(own_configuration("node", file, data))  # each service checks its file
    running = list(filter(is_in_use, folders))
    if not running:
        places = " or ".join(repr(str(folder)) for folder in folders)
        raise NotFoundError(
            f"no process runs in {places or 'a default data folder'}",
            hint=sudo_hint() or "name its data folder with --data",
        )
    processes = []
    errors: list[StrewError] = []
    for folder in running:
        try:
            changes = request_reload(folder)
        except StrewError as error:
            errors.append(error)
            continue
        out.line(f"{folder}: applied {', '.join(changes.applied) or 'no change'}")
        if changes.needs_restart:
            out.warn(f"{folder}: restart it to apply {', '.join(changes.needs_restart)}")
        for key in changes.overridden:
            out.warn(
                f"{folder}: {key} in the settings file has no effect, because the process was "
                "started with a flag or a variable for it (start it without that)"
            )
        processes.append({"data": str(folder), **changes._asdict()})
    for problem in errors if processes else errors[:-1]:
        out.warn(str(problem))
    if not processes:
        raise errors[-1]
    out.result(processes=processes)
    return errors[-1].exit_code if errors else 0


@app.command(usage=usage("config explain"))
def explain(
    key: Annotated[str | None, Parameter(name="SETTING", help="Its name, such as rate-up.")] = None,
    /,
    *,
    out: Output = Output(),
) -> None:
    """Explain one setting (default, limits, effect of higher and lower values), or list all."""
    if key is None:
        rows = [("SETTING", "UNIT", "DEFAULT", "CHANGE BY", "ABOUT"), *map(_row, KEYS.values())]
        if sys.stdout.isatty():  # one setting alone shows the rest
            rows = [(row[0], *row[-2:]) for row in rows]
        out.lines(table(rows, cuts=("ABOUT",)))
        out.note("'strew config explain SETTING' shows the effect of higher and lower values")
        out.result(settings=[_facts(setting) for setting in KEYS.values()])
        return
    setting = KEYS.get(key.removeprefix("--"))
    if setting is None:
        near = nearest_key(key)
        hint = f"did you mean {near!r}?" if near else "'strew config explain' lists all"
        raise NotFoundError(f"unknown setting {quoted(key)}", hint=hint)
    for name, text in _facts(setting).items():
        if text:
            out.line(f"{name:<12}{text}")
    out.result(setting=_facts(setting))


def _row(setting: Setting) -> tuple[str, ...]:
    return setting.key, setting.unit, setting.default or "-", _change_by(setting), setting.about


def _change_by(setting: Setting) -> str:
    """What a running process needs to take a new value over."""
    return "reload" if setting.reloads else "restart"


def _facts(setting: Setting) -> dict[str, str]:
    """The description of a setting; parts that it lacks are empty."""
    return {
        "setting": setting.key,
        "about": setting.about,
        "flag": setting.flag,
        "variable": setting.variable,
        "file": f"{setting.key} = {_example(setting)}",
        "unit": setting.unit,
        "default": setting.default,
        "lowest": "" if setting.lowest is None else setting.limit_text(setting.lowest),
        "highest": "" if setting.highest is None else setting.limit_text(setting.highest),
        "change": _change_by(setting),
        "raising": setting.raising,
        "lowering": setting.lowering,
    }


def _example(setting: Setting) -> str:
    """A line for the settings file."""
    examples = {
        "bytes": '"20G"',
        "bytes or %": '"20%"',
        "bytes/s": '"100M"',
        "HOST:PORT": '"10.0.0.5:7300"',
        "pattern of NAME:TAG": '"app:*"',
        "label": '"rack-12"',
        "command": '"systemctl", "reload", "app"',
        "folder": '"/srv/strew"',
        "file": '"/etc/strew/node.pem"',
        "ed25519:KEY[=PATTERN]": '"ed25519:11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo=app:*"',
        "file or 64 hex digits": '"/etc/strew/fleet.key"',
        "token or file": '"/etc/strew/publish.token"',
        "URL or file": '"postgresql://strew@db.example.org/strew"',
        "host name": '"strew.example.org"',
        "URL": '"http://collector.example.org:4318"',
        "repository": '"registry.example.org/strew"',
        "versions": "5",
        "s": f'"{setting.default or "30d"}"',
    }
    example = examples.get(setting.unit) or (
        setting.default if setting.default.isdigit() else f'"{setting.default}"'
    )
    has_usually_one = setting.default != ""
    return f"[{example}]" if setting.many and not has_usually_one else example
