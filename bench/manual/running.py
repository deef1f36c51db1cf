"""Runs a measuring command with strew's default settings, and reads its samples."""

import json
import os
import shlex
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

ROOT = Path(__file__).parents[2]


class FiguresError(Exception):
    """The figures cannot be measured or written."""


class Series(NamedTuple):
    """The values of one quantity in all rounds. Only the cases of bench name a unit."""

    values: list[float]
    unit: str = ""


Samples = dict[str, Series]
"""By the `what` of a Figure, or by `CONTENDER FIELD` for the laboratory and the simulator."""


def run_module(words: Sequence[str]) -> Samples:
    """Run `python -m WORDS --json` without the user's settings, and with its files in memory.
    Raises FiguresError if the command fails or prints no samples."""
    environment = {k: v for k, v in os.environ.items() if not k.startswith(("STREW_", "XDG_"))}
    with (
        TemporaryDirectory(prefix="strew-", dir="/dev/shm") as folder,
        subprocess.Popen(
            [sys.executable, "-m", *words, "--json"],
            cwd=ROOT,
            env=environment | {"HOME": folder, "TMPDIR": folder},
            stdout=subprocess.PIPE,
            text=True,
        ) as process,
    ):
        try:
            lines = process.communicate()[0].splitlines()
        except KeyboardInterrupt:
            process.communicate()  # it got Ctrl-C too, and is removing its network
            raise
    if process.returncode:
        failure = f"{shlex.join(words)} ended with exit code {process.returncode}"
        raise FiguresError("\n".join([failure, *lines[-1:]]))
    samples: Samples = {}
    for line in lines:
        for name, series in _series_in(json.loads(line)):
            samples.setdefault(name, Series([], series.unit)).values.extend(series.values)
    if not samples:
        raise FiguresError(f"{shlex.join(words)} printed no figures")
    return samples


def _series_in(event: dict[str, Any]) -> Iterator[tuple[str, Series]]:
    if event["type"] == "figure":
        yield event["what"], Series(event["samples"], event["unit"])
    elif event["type"] == "result" and event.keys() & {"runs", "strategy"}:
        for run in event.get("runs", [event]):
            yield from _series_of_run(run)


def _series_of_run(run: dict[str, Any]) -> Iterator[tuple[str, Series]]:
    """Yield the numbers of one transfer. Raises FiguresError unless all machines have the file."""
    contender = run["strategy"]
    if run["verified"] != run["nodes"]:
        raise FiguresError(f"{contender}: {run['verified']} of {run['nodes']} copies are correct")
    if sites := run.get("zones") or run.get("sites"):  # in the simulator, or the laboratory
        run = run | {"entered_ratio": max(site["entered_ratio"] for site in sites)}
    for field, value in run.items():
        if isinstance(value, int | float):
            yield f"{contender} {field}", Series([float(value)])
