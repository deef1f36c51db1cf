"""A user who has only a read token."""

from pathlib import Path

from tests.support.machines import Fleet, Machine
from tests.support.processes import environment


def outsider_of(fleet: Fleet, serve: Machine) -> tuple[Path, dict[str, str]]:
    """Make the home and the environment of a user who has only a read token."""
    (home := fleet.folder / "outsider").mkdir()
    new = ("token", "new", "--role", "read", "--scope", "model:*", "--data", str(serve.data))
    token = fleet.call(*new, "--at", serve.at).final["token"]
    return home, environment(home, STREW_TOKEN=token, STREW_AT=serve.at, STREW_SITE_RATE="1GB")
