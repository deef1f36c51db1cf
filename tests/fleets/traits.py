"""Further steps and settings that a share of the general seeds get: pods, full disks, large files
and interruptions. Each trait has a generator of its own, so the usual steps of a seed stay. A few
seeds are a crowd instead.

    trait                    what must hold
    pods                     a pod gets and keeps its files, and equal files take their space once;
                             `keep` spares its version, and `status` counts it
    versions in quick turns  a slow machine gets one of them meanwhile
    a source that goes away  the source is read once
    large files              all that holds for other files
    a crowd                  all that holds in a small fleet; being busy excuses nothing

A mount is only an open descriptor of a folder here. tests/csi tries real overlays.
"""

import random
from collections.abc import Callable
from dataclasses import replace

from tests.fleets.contents import Content, edited
from tests.fleets.records import RECOVERS_S
from tests.fleets.scenarios import MOUNTED, Scenario, Step, draw_scenario
from tests.support.virtual_fleet import Shape

KEEP_FREE_BYTES = 3_000_000
LARGE_BYTES = 250_000
FILLS_S = (9, 20)
CROWD_EVERY = 79


def draw_scenario_with_traits(seed: int) -> Scenario:
    if seed % CROWD_EVERY == 0:
        return _draw_crowd(seed)
    scenario = draw_scenario(seed)
    shape, steps = scenario.shape, list(scenario.steps.values())

    def add(share: float, draw: Callable[[random.Random, Shape, list[Step]], list[Step]]) -> None:
        if (rng := random.Random(f"{seed} {draw.__name__}")).random() < share:
            _mix(rng, steps, draw(rng, shape, steps))

    add(0.125, _with_pods)
    add(0.035, _with_fixes)
    add(0.2 * shape.has_mirrors, _with_cut_source)
    # only calm fleets judge it
    if len(steps) > len(scenario.steps) and steps[-1].kind == "restore":
        steps[-1] = replace(steps[-1], after_s=RECOVERS_S + max(FILLS_S) + 1.0)
    if random.Random(f"{seed} large").random() < 0.3:
        shape = replace(shape, large_bytes=LARGE_BYTES)
    return Scenario(seed, shape, dict(enumerate(steps)))


def _draw_crowd(seed: int) -> Scenario:
    """More than two dozen machines, on slow links, and many of them busy. One fails during the
    push. Such a fleet costs as much as several others, so its history is short."""
    rng = random.Random(f"{seed} crowd")
    shape = Shape(nodes=rng.randint(25, 28), link_bytes_per_s=rng.choice((125e3, 250e3)))
    shape.settings.update({name: {} for name in (*shape.tracker_names, *shape.node_names)})
    size_bytes = rng.randint(1_500_000, 2_500_000)
    content = Content(f"file of {size_bytes} B", {"": rng.randbytes(size_bytes)})
    failing, *busy = rng.sample(shape.node_names, rng.choice((8, shape.nodes)))
    stalls = {"machines": busy, "stall_s": rng.choice((0.1, 0.4)), "for_s": 15.0}
    fault = rng.choice(("restart", "switch_off", "pause"))
    steps = [
        Step("busy", stalls, overlaps=True),
        Step("push", {"version": "app:1", "content": content, "waits": True}, overlaps=True),
        Step(fault, {"machine": failing, "for_s": rng.choice((2, 8))}, rng.uniform(1, 6)),
    ]
    return Scenario(seed, shape, dict(enumerate(steps)))


def _mix(rng: random.Random, steps: list[Step], further: list[Step]) -> None:
    """Put further steps among the others, in their order. An outage stays beside its push, and what
    ends a history stays at its end."""
    kinds = [step.kind for step in steps]
    end = min(
        kinds.index(kind) if kind in kinds else len(kinds) for kind in ("remove_all", "restore")
    )
    places = [place for place in range(1, end + 1) if kinds[place - 1] != "outage"]
    for place, step in zip(
        sorted(rng.choices(places, k=len(further)))[::-1], further[::-1], strict=True
    ):
        steps.insert(place, step)


def _next_model(rng: random.Random, earlier: list[Content]) -> Content:
    """Most versions differ from the last in one file."""
    kind = rng.choice(
        ["new", "new", "file"] + ["config", "config", "config", "weights"] * 2 * bool(earlier)
    )
    weights = rng.randbytes(rng.randint(260_000, 600_000))
    if kind in ("new", "file"):
        entries = (
            {"": weights}
            if kind == "file"
            else {"weights.bin": weights, "config": rng.randbytes(9)}
        )
    else:
        entries = dict(earlier[-1].entries)
        path = "" if "" in entries else {"config": "config", "weights": "weights.bin"}[kind]
        entries[path] = edited(rng, entries[path])
    return Content(f"model ({kind}) of {sum(map(len, entries.values()))} B", entries)


def _with_pods(rng: random.Random, shape: Shape, usual: list[Step]) -> list[Step]:
    """Pods come and go on one or two machines, while their versions change and other programs take
    the room."""
    machines = [shape.node_names[-1]] * 3 + [rng.choice(shape.node_names)]
    _settle_pods(rng, shape, sorted({*machines}), any(step.kind == "rollback" for step in usual))
    contents, versions, pods, steps = [], [], [], []
    haste = rng.choice((0.0, 0.3, 0.6))

    def add(kind: str, overlaps: bool = False, **arguments: object) -> None:
        steps.append(Step(kind, arguments, rng.choice((0, 0, 0.01, 0.2, 1, 4)), overlaps))

    def push() -> None:
        contents.append(_next_model(rng, contents))
        versions.append(f"{MOUNTED}:{len(contents) - (len(contents) > 1 and rng.random() < 0.2)}")
        add("push", version=versions[-1], content=contents[-1], by_python=True)
        start(versions[-1])

    def start(version: str = "") -> None:
        pods.append(name := f"pod{sum(step.kind == 'start_pod' for step in steps) + 1}")
        given = {"machine": rng.choice(machines), "version": version or rng.choice(versions[-2:])}
        given |= {"haste": haste, "is_silent": rng.random() < 0.2}
        add("start_pod", name=name, **given, waits_s=rng.choice((0, 0.3, 8, 8)))

    def delete() -> None:
        if pods:
            add("delete_pod", name=pods.pop(rng.choice((0, 0, -1))))

    def fill() -> None:
        free_bytes = KEEP_FREE_BYTES + rng.choice((-900_000, -200_000, 700_000, 1_200_000))
        add(
            "full_disk", True, machine=machines[0], for_s=rng.choice(FILLS_S), free_bytes=free_bytes
        )

    def overwrite() -> None:
        add("overwrite", machine=machines[0])
        start()

    def disturb() -> None:
        if (kind := rng.choice(("kill_driver", "restart", "switch_off", "kill"))) == "kill_driver":
            add(kind, machine=machines[0])
        else:
            calls = {"disk_calls": rng.randint(0, 40)} if kind == "kill" else {}
            add(kind, True, machine=machines[0], for_s=rng.choice((0.3, 2)), **calls)

    push()
    kinds = [
        push,
        push,
        start,
        delete,
        delete,
        fill,
        *rng.sample([overwrite, disturb, push, fill], 2),
    ]
    for draw in rng.sample(kinds, len(kinds)):
        draw()
    return steps


def _settle_pods(rng: random.Random, shape: Shape, machines: list[str], rolls_back: bool) -> None:
    """Choose the settings that matter to pods. A rollback needs the `keep` that it has."""
    follows = rng.random() < 0.25
    limit = {"store-limit": "1M"} if rng.random() < 0.3 else {}
    for name in machines:
        settings = shape.settings[name]
        settings |= {"keep-free": f"{KEEP_FREE_BYTES}B"} | limit
        if follows:
            settings["follow"] = [*settings.get("follow", ("app:*", "web:*")), f"{MOUNTED}:*"]
    if not rolls_back and rng.random() < 0.5:
        for name in shape.tracker_names:
            shape.settings[name]["keep"] = 1


def _with_fixes(rng: random.Random, shape: Shape, _: list[Step]) -> list[Step]:
    """A version needs ten seconds on the slow link, and the next comes after seven."""
    if (machine := shape.node_names[-1]) in shape.origins:
        return []
    data, contents = rng.randbytes(2_000_000), []
    for _number in range(4):
        data = data[:-100] + rng.randbytes(100 + len(contents))
        contents.append(Content(f"fixed file of {len(data)} B", {"": data}))
    return [Step("outrun", {"machine": machine, "contents": contents, "every_s": 7.0})]


def _with_cut_source(rng: random.Random, shape: Shape, _: list[Step]) -> list[Step]:
    """A store with a limit below the size of the file need not keep what was read."""
    for name in shape.origins:
        shape.settings[name].pop("store-limit", None)
    content = Content("file of 3000001 B", {"": rng.randbytes(3_000_001)})
    how = rng.choice(("waits", "ends", "restart"))
    given = {"content": content, "share": rng.choice((0.5, 0.88)), "how": how}
    return [Step("cut_source", given | {"for_s": 30.0 if how == "waits" else 6.0})]
