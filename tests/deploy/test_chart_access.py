"""How machines get into the chart's fleet: the program of the container `access` runs against a
real tracker, with a dictionary in place of its Secret."""

import base64
import os
import subprocess
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from strew.client.machine.data_folders import ADDRESSES_FILE
from strew.security.access.tokens import DAY_S, id_of
from strew.security.fleet_state import state_in
from tests.deploy.chart import pods
from tests.support.machines import Fleet, Machine
from tests.support.trees import make_file

pytestmark = [pytest.mark.slow, pytest.mark.system]


class Container:
    """One life of the container `access`. `secret` has the texts in its Secret."""

    def __init__(
        self, fleet: Fleet, serve: Machine, secret: dict[str, str], *, is_locked: bool
    ) -> None:
        self.secret, self.may_write, self.ahead_days = secret, True, 0
        self._fleet, self._serve, self._ready = fleet, serve, fleet.folder / "ready"
        container = pods({"locked": is_locked})[0]["containers"][1]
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


def test_the_secret_of_the_fleet_always_gets_a_valid_token(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        serve, secret = fleet.tracker("serve"), dict[str, str]()
        access = Container(fleet, serve, secret, is_locked=False)
        access.may_write = False
        assert not access.is_ready_after_a_look() and not access.is_ready_after_a_look()
        assert state_in(serve.data) == "encrypted"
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

        assert Container(fleet, serve, secret, is_locked=True).is_ready_after_a_look()
        capsys.readouterr()
        access = Container(fleet, serve, secret, is_locked=False)
        assert not is_replaced() and state_in(serve.data) == "locked"
        assert "set locked=true" in capsys.readouterr().out
        assert access.strew("token", "revoke", id_of(secret["token"])).code == 0
        assert is_replaced()

        del fleet.env["STREW_FLEET_KEY"]
        node = fleet.member("next", "--join-token", secret["token"], by=[serve.at])
        assert state_in(node.data) == "locked"


@pytest.mark.parametrize("is_locked", [False, True])
def test_a_restarted_node_follows_a_tracker_that_has_lost_its_volume(
    is_locked: bool, tmp_path: Path
) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        serve, secret = fleet.tracker("serve"), dict[str, str]()

        def fill_secret() -> None:
            assert Container(fleet, serve, secret, is_locked=is_locked).is_ready_after_a_look()
            (tmp_path / "join.token").write_text(secret["token"])

        fill_secret()
        key = fleet.env.pop("STREW_FLEET_KEY")
        node = fleet.member("one", "--join-token", "join.token", by=[serve.at], follow="app:*")
        fleet.env["STREW_FLEET_KEY"] = key
        assert node.running.stop() == serve.running.stop() == 0
        serve.forget()
        serve.start()
        fill_secret()
        node.start()
        file = make_file(tmp_path / "source/app", 1000)
        fleet.env |= {"STREW_AT": serve.at, "STREW_DATA": str(serve.data)}
        done = fleet.call("push", str(file), "app:1", "--expect=1", "--deadline=60s")
        assert done.code == 0, done.out


@pytest.mark.parametrize(
    ("is_member", "settings", "given"),
    [
        (False, {}, "token"),
        (True, {}, "token key"),
        (False, {"trust": "ed25519:" + "A" * 43}, "token key"),
    ],
)
def test_a_new_machine_joins_without_the_fleet_key(
    is_member: bool, settings: dict[str, str], given: str, tmp_path: Path
) -> None:
    container = pods({"node": {"settings": settings}})[1]["containers"][0]
    stand_in = tmp_path / "strew"
    stand_in.write_text("echo ${STREW_JOIN_TOKEN:+token} ${STREW_FLEET_KEY:+key} >&2")
    stand_in.chmod(0o755)
    if is_member:
        (tmp_path / ADDRESSES_FILE).touch()
    env = {it["name"]: it.get("value", "") for it in container["env"]}
    env |= {"STREW_DATA": str(tmp_path), "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    done = subprocess.run(container["command"], env=env, capture_output=True, text=True)
    assert done.stderr == f"{given}\n"
