"""`strew push ADDRESS`, from the command until it ends: beside rclone and aria2c at a source that
limits each connection, and beside other builds at one without limits."""

import shutil
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from bench.harness.figures import Figure
from bench.harness.fleet import Fleet
from bench.harness.processes import Ended, Processes
from bench.harness.scratch import Bench, write_noise

CASE = "sources"
LIMITED, UNLIMITED = ("2e6", "0.05"), ("1e12", "0")
"""Bytes a second of each connection, and the delay of each request in seconds."""

FILES, FILE_BYTES = 2000, 100_000
CONNECTIONS = (64, 256)
"""For the other programs: as many as strew's most, and more."""

Reader = Callable[[Path], float]
"""Reads into an empty folder, and returns the seconds that this took."""


def run(bench: Bench) -> Iterator[Figure]:
    if not (shutil.which("rclone") and shutil.which("aria2c")):
        raise Ended("this case needs the programs rclone and aria2c")
    needs_bytes = 2 * (bench.size_bytes + FILES * FILE_BYTES)
    with bench.scratch(needs_bytes) as folder, Processes(folder) as processes:
        (folder / "small").mkdir()
        write_noise(folder / "large", bench.size_bytes)
        for number in range(FILES):
            write_noise(folder / f"small/{number}", FILE_BYTES, seed=2 + number)
        limited, unlimited = (_serve(processes, folder, it) for it in (LIMITED, UNLIMITED))
        mine = {k: v for k, v in processes.environment.items() if not k.startswith("AWS_")}
        processes.environment = mine | {
            "AWS_ENDPOINT_URL": limited,
            "AWS_ACCESS_KEY_ID": "bench-key",
            "AWS_SECRET_ACCESS_KEY": "bench-secret",
            "STREW_MIRROR_UPSTREAM": "127.0.0.1",
        }
        urls = folder / "urls"
        urls.write_text("".join(f"{limited}/bucket/small/{number}\n" for number in range(FILES)))
        for key in ("large", "small"):
            readers: dict[str, Reader] = {
                "strew": partial(_push, processes, sys.executable, f"s3://bucket/{key}")
            }
            for count in CONNECTIONS:
                readers[f"rclone with {count}"] = partial(_rclone, processes, limited, key, count)
                if key == "small":  # for one file it has at most 16 connections to a server
                    words = ("aria2c", "--quiet", f"-j{count}", f"--input-file={urls}", "--dir")
                    readers[f"aria2c with {count}"] = partial(_timed, processes, words)
            yield from _in_turns(bench, folder, f"{key}, limited", readers)
        builds = {"strew": sys.executable} | {str(python): str(python) for python in bench.against}
        address = f"{unlimited}/bucket/large"
        readers = {name: partial(_push, processes, it, address) for name, it in builds.items()}
        yield from _in_turns(bench, folder, "large, without limits", readers)


def _in_turns(bench: Bench, folder: Path, what: str, readers: dict[str, Reader]) -> list[Figure]:
    seconds: dict[str, list[float]] = {name: [] for name in readers}
    for number in range(bench.rounds):
        bench.say(f"{CASE}: {what}, round {number + 1} of {bench.rounds}")
        for name, read in readers.items():
            with TemporaryDirectory(dir=folder) as place:
                seconds[name].append(read(Path(place)))
    best_s = min(map(median, seconds.values()))
    return [
        Figure(case=CASE, what=f"{what}: {name}", unit="s", samples=tuple(samples), floor=best_s)
        for name, samples in seconds.items()
    ]


def _serve(processes: Processes, folder: Path, limits: tuple[str, str]) -> str:
    server = processes.python("-m", "bench.harness.bucket", str(folder), *limits)
    return f"http://127.0.0.1:{server.wait_for('listening')['port']}"


def _push(processes: Processes, python: str, address: str, place: Path) -> float:
    fleet = Fleet(processes, place, python=python)
    began_s = time.monotonic()
    fleet.push(address, "source")
    took_s = time.monotonic() - began_s
    processes.stop(fleet.serve)
    return took_s


def _rclone(processes: Processes, endpoint: str, key: str, count: int, place: Path) -> float:
    words = (
        *("rclone", "copy", "--s3-provider=Other", f"--s3-endpoint={endpoint}"),
        *("--s3-access-key-id=bench-key", "--s3-secret-access-key=bench-secret"),
        *(f"--transfers={count}", f"--multi-thread-streams={count}", "--multi-thread-cutoff=1M"),
        *("--use-server-modtime", "--ignore-checksum", f":s3:bucket/{key}"),
    )
    return _timed(processes, words, place)


def _timed(processes: Processes, words: tuple[str, ...], place: Path) -> float:
    began_s = time.monotonic()
    processes.start(*words, str(place)).ended()
    return time.monotonic() - began_s
