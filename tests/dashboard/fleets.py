"""Fleets for the tests of the dashboard, and for the pictures of the manual."""

import os

from tests.dashboard.browser import Look
from tests.support.machines import Fleet
from tests.support.processes import until

DOMAIN = ".rack-12.compute.eu-central.example.internal"

WITHIN_S = 180.0
"""Until a machine that was killed counts as away, on a busy machine."""


def named(name: str, domain: str = DOMAIN) -> tuple[str, ...]:
    """Start a process on a machine of that name, if this user may."""
    if os.geteuid() != 0:
        return ()
    script = f'echo {name}{domain} > /proc/sys/kernel/hostname; exec "$@"'
    return ("unshare", "--uts", "sh", "-c", script, "sh")


def opened(fleet: Fleet, look: Look, view: str = "/") -> None:
    printed = str(fleet.serve.event("listening")["dashboard"])
    look.go(view, printed.partition("#token=")[2])


def root_of(fleet: Fleet) -> str:
    return str(fleet.serve.event("listening")["dashboard"]).partition("#token=")[0]


def release_badly(fleet: Fleet, machines: int, complaint: str, domain: str = DOMAIN) -> None:
    """Start the machines `web-1` and so on, and give each of four names another fate.

    `site:2.4` fails at the canary, `web-1`, whose hook prints `complaint`. `model:v13` stays on the
    canary. The last machine dies with `api:8`, which is then rolled back. `config:41` is active on
    all machines that follow it; the last one does not.
    """
    (fleet.folder / "complaint").write_text(f"{complaint}\n")
    hook = f"test $STREW_TAG != 2.4 || {{ cat {fleet.folder}/complaint; false; }}"
    for number in range(1, machines + 1):
        follow = "api:*" if number == machines else "api:*,site:*,model:*,config:*"
        label = ("--label", "wave=canary") if number == 1 else ()
        name, flags = f"web-{number}", ("--layout", "releases", "--run", hook, *label)
        fleet.node(name, *flags, follow=follow, wrapped=named(name, domain))
    fleet.knows(*fleet.machines)
    ci, alice = (
        ("--token", fleet.result("token", "new", "--role", "publish", "--name", name)["token"])
        for name in ("ci", "alice")
    )

    def push(reference: str, *more: str) -> None:
        path = fleet.folder / f"{reference.partition(':')[0]}.bin"
        path.write_text(reference * 1000)
        fleet.result("push", str(path), reference, "--wait", *more, *ci)

    for reference in ("config:41", "model:v12", "site:2.3", "api:7", "api:8"):
        push(reference)
    dead = fleet.machines[f"web-{machines}"]
    dead.kill()
    for reference in ("model:v13", "site:2.4"):
        push(reference, "--stage")
    fleet.result("activate", "model:v13", "--waves", "canary", *ci)
    assert fleet.run("activate", "site:2.4", "--waves", "canary,100%", *ci).code == 8
    fleet.start("rollback", "api", *alice)  # it waits for the dead machine

    def is_rolled_back() -> bool:
        [wave] = next(r for r in fleet.api.json("releases") if r["name"] == "api")["waves"]
        return (wave["version"], wave["done"], wave["away"]) == ("7", machines - 1, 1)

    until(is_rolled_back, "api:7 on all machines but the dead one", WITHIN_S, 0.25)
