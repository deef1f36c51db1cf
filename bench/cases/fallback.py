"""What a stopped node adds to the pull of a small image, for runtimes that have it as their mirror.
The runtimes, in turns with and without the mirror, pull from a registry on loopback."""

import os
import shutil
import socket
import time
from collections.abc import Iterator
from statistics import median

from bench.harness.figures import Figure
from bench.harness.scratch import Bench
from tests.mirrors.registry import Registry, image, layer
from tests.mirrors.runtime_clients import Cri, Podman, Skopeo
from tests.support.programs import SEARCHED

CASE = "fallback"
LAYERS = 20
"""containerd tries the mirror for each."""

SAMPLES = 3
"""In each round."""

MARK_S = 1.0
RUNTIMES = {"containerd": Cri, "podman": Podman, "skopeo": Skopeo}


def run(bench: Bench) -> Iterator[Figure]:
    programs = ("docker-registry", "curl", *RUNTIMES)
    if os.geteuid() != 0 or not all(shutil.which(name, path=SEARCHED) for name in programs):
        bench.say(f"{CASE} is left out: it needs root and 'make test-tools'")
        return
    bench.say(CASE)
    with (
        bench.scratch(0) as folder,
        Registry(folder / "registry") as registry,
        socket.socket() as stopped,
    ):
        stopped.bind(("127.0.0.1", 0))
        mirror = f"127.0.0.1:{stopped.getsockname()[1]}"
        registry.push("app:1", image(*(layer(seed, 10_000) for seed in range(LAYERS))))
        for name, kind in RUNTIMES.items():
            times_s: dict[str, list[float]] = {"": [], mirror: []}
            with kind(folder / name) as runtime:
                for _ in range(SAMPLES * bench.rounds):
                    for used, samples in times_s.items():
                        runtime.use(registry.at, used)
                        runtime.empty()
                        started_s = time.perf_counter()
                        runtime.pull(f"{registry.at}/app:1")
                        samples.append(time.perf_counter() - started_s)
            direct_s = median(times_s[""])
            yield Figure(
                case=CASE,
                what=f"{name}, node stopped",
                unit="s",
                samples=tuple(times_s[mirror]),
                mark=direct_s + MARK_S,
                floor=direct_s,
                note=f"the floor is the pull without a mirror, the mark {MARK_S:.0f} s more",
            )
