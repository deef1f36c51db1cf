"""How machines get into the chart's fleet: the program of the container `access` runs against a
real tracker, with a dictionary in place of its Secret."""

import base64
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from strew.errors import DeniedError
from strew.security.access.tokens import DAY_S, id_of
from tests.deploy.chart import pods
from tests.support.machines import Fleet, Machine
from tests.support.processes import Done, call, environment
from tests.support.trees import make_file

pytestmark = [pytest.mark.slow, pytest.mark.system]


class Container:
    """One life of the container `access`. `secret` has the texts in its Secret."""

    def __init__(
        self, fleet: Fleet, serve: Machine, secret: dict[str, str], *, has_key: bool = False
    ) -> None:
        self.secret, self.may_write, self.ahead_days = secret, True, 0
        self._fleet, self._serve, self._ready = fleet, serve, fleet.folder / "ready"
        container = pods({"fleetKey": {"existingSecret": "key" if has_key else ""}})[0][
            "containers"
        ][1]
        program: dict[str, Any] = {"__name__": "access"}
        exec(container["command"][-1], program)
        assert container["readinessProbe"]["exec"]["command"][-1] == str(program["READY"])
        program.update(
            kubernetes=self._kubernetes,
            subprocess=SimpleNamespace(run=self._run, PIPE=None),
            os=SimpleNamespace(environ={"STREW_AT": serve.at}),
            time=SimpleNamespace(time=lambda: time.time() + self.ahead_days * DAY_S),
            READY=self._ready,
        )
        self._access = program["Access"]()

    def _kubernetes(self, method: str, _: str, body: Any = None) -> dict[str, Any]:
        if method == "PATCH":
            if not self.may_write:
                raise OSError("forbidden")
            self.secret.update(body["stringData"])
        data = {key: base64.b64encode(text.encode()) for key, text in self.secret.items()}
        return {"data": data} if data else {}

    def _run(self, words: list[str], **_: object) -> SimpleNamespace:
        done = self.strew(*words[1:-1])
        return SimpleNamespace(returncode=done.code, stdout=done.out)

    def strew(self, *words: str) -> Any:
        return self._fleet.call(*words, "--at", self._serve.at, "--data", str(self._serve.data))

    def tokens(self) -> list[str]:
        """The ids of all tokens that such a container has made."""
        return [
            it["id"] for it in self.strew("token", "ls").final["tokens"] if it["name"] == "helm"
        ]

    def is_ready_after_a_look(self) -> bool:
        self._access.look()
        return self._ready.exists()


@contextmanager
def fleet_without_variable(folder: Path) -> Iterator[Fleet]:
    """No process gets the fleet's key, unless it is given as a flag."""
    with Fleet(folder, empty=True) as fleet:
        del fleet.env["STREW_FLEET_KEY"]
        yield fleet


def test_the_secret_of_the_fleet_always_gets_a_valid_token(tmp_path: Path) -> None:
    with fleet_without_variable(tmp_path) as fleet:
        serve, secret = fleet.tracker("serve"), dict[str, str]()
        access = Container(fleet, serve, secret)
        access.may_write = False
        assert not access.is_ready_after_a_look() and not access.is_ready_after_a_look()
        access.may_write = True
        assert access.is_ready_after_a_look()
        assert access.tokens() == [id_of(secret["token"])], "failed writes cost no further token"

        def is_replaced() -> bool:
            before = secret["token"]
            assert access.is_ready_after_a_look()
            return secret["token"] != before

        access.ahead_days = 14
        assert not is_replaced()
        access.ahead_days = 16
        assert is_replaced()
        access.ahead_days, access.may_write = 22, False
        assert access.is_ready_after_a_look()
        access.ahead_days = 24
        assert not access.is_ready_after_a_look(), "a token that is not renewed is noticed in time"
        access.ahead_days, access.may_write = 22, True
        assert is_replaced()
        listed = access.strew("token", "ls").final["tokens"]
        live = [it["id"] for it in listed if (it["name"], it["state"]) == ("helm", "live")]
        assert live == [id_of(secret["token"])], "replaced tokens raise no alert"
        access.ahead_days = 0

        access = Container(fleet, serve, secret)
        assert not is_replaced(), "a restart keeps the token"
        assert access.strew("token", "revoke", id_of(secret["token"])).code == 0
        assert is_replaced()

        fleet.member("next", "--join-token", secret["token"], by=[serve.at])
        listed = access.strew("token", "ls").final["tokens"]
        assert [it["joined"] for it in listed if it["id"] == id_of(secret["token"])] == [1]


def fill_secret(fleet: Fleet, serve: Machine, secret: dict[str, str], *, has_key: bool) -> None:
    """Start the container, and put its token where the nodes' pods have it."""
    assert Container(fleet, serve, secret, has_key=has_key).is_ready_after_a_look()
    (fleet.folder / "join.token").write_text(secret["token"])


def push(fleet: Fleet, serve: Machine, reference: str, *flags: str) -> Done:
    file = make_file(fleet.folder / "source/app", 1000)
    return fleet.call("push", str(file), reference, "--at", serve.at, "--deadline=60s", *flags)


@pytest.mark.parametrize("has_key", [False, True])
def test_a_restarted_node_follows_a_tracker_that_has_lost_its_volume(
    has_key: bool, tmp_path: Path
) -> None:
    with fleet_without_variable(tmp_path) as fleet:
        serve = fleet.tracker("serve", *[f"--fleet-key={fleet.key.text}"] * has_key)
        fill_secret(fleet, serve, secret := dict[str, str](), has_key=has_key)
        node = fleet.member("one", "--join-token", "join.token", by=[serve.at], follow="app:*")
        assert node.running.stop() == serve.running.stop() == 0
        serve.forget()
        serve.start()
        fill_secret(fleet, serve, secret, has_key=has_key)
        node.start()
        done = push(fleet, serve, "app:1", "--expect=1")
        assert done.code == 0, done.out


def test_a_key_counts_until_it_leaves_the_values(tmp_path: Path) -> None:
    with fleet_without_variable(tmp_path) as fleet:
        key = f"--fleet-key={fleet.key.text}"
        serve = fleet.tracker("serve", key)
        fill_secret(fleet, serve, secret := dict[str, str](), has_key=True)
        fleet.member("one", "--join-token", "join.token", by=[serve.at], follow="app:*")

        def push_from_outside(reference: str) -> int:
            file = make_file(tmp_path / "source/app", 1000)
            words = ("push", str(file), reference, "--at", serve.at, key, "--expect=1")
            return call(*words, env=environment(tmp_path / "outside"), cwd=tmp_path).code

        (tmp_path / "outside").mkdir()
        assert push_from_outside("app:1") == 0
        serve.flags = ()
        serve.restart()
        fill_secret(fleet, serve, secret, has_key=False)
        assert push_from_outside("app:2") == DeniedError.exit_code
        fleet.member("two", "--join-token", "join.token", by=[serve.at], follow="app:*")
        done = push(fleet, serve, "app:3", "--expect=2")
        assert done.code == 0, done.out
        assert serve.names("app:1") and not serve.names("app:2")
