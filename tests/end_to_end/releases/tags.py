"""Pushes of tags, and machines whose hooks note each tag that they run."""

from tests.support.machines import Fleet, Machine
from tests.support.processes import Done


def node(fleet: Fleet, name: str, layout: str = "releases", *flags: str, **options) -> Machine:
    log = fleet.folder / f"{name}.runs"
    hook = f"echo $STREW_TAG=$(cat $STREW_PATH) >> {log}; ! grep bad $STREW_PATH"
    machine = fleet.node(name, "--layout", layout, "--run", hook, *flags, **options)
    fleet.knows(name)
    return machine


def runs(fleet: Fleet, name: str) -> list[str]:
    return (fleet.folder / f"{name}.runs").read_text().split()


def ends(fleet: Fleet, line: str, code: int = 0) -> Done:
    done = fleet.run(*line.split())
    assert done.code == code, done.err
    return done


def push(fleet: Fleet, builds: str, flags: str = "", code: int = 0) -> None:
    """Push each TAG=CONTENT."""
    for tag, _, content in (build.partition("=") for build in builds.split()):
        (fleet.folder / "app.bin").write_text(content)
        ends(fleet, f"push app.bin app:{tag} --wait {flags}", code)
