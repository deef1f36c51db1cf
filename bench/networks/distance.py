"""Downloads from a distant site with a read token, and with curl, in turns. Needs root.

    python -m bench.networks.distance --size 24M --rate 100Mbit --rtt 150ms

The time of strew counts from the command, without that of `strew get --help` for its start.
"""

import argparse
import asyncio
import json
import os
import shutil
import sys
import tempfile
import time
from pathlib import Path
from statistics import median
from typing import Any

from bench.networks.packing import KEY, PORT, Pushes
from strew.settings.quantity import parse_duration, parse_rate, parse_size
from strew_experiments.lab.config import LabConfig
from strew_experiments.lab.network import Bench, Host, open_bench
from strew_experiments.lab.sites import Sites

STREW = (sys.executable, "-m", "strew")


async def _timed(bench: Bench, host: Host, *command: str) -> tuple[float, bytes]:
    """The seconds of a command, and its output. Exits if it fails."""
    began_s = time.monotonic()
    home = ("env", f"HOME={host.folder}")
    process = await bench.spawn(host, (*home, *command), stdout=asyncio.subprocess.PIPE)
    output, _ = await process.communicate()
    if process.returncode:
        raise SystemExit(f"{command} failed: {output!r}")
    return time.monotonic() - began_s, output


async def measure(options: argparse.Namespace, folder: Path) -> None:
    """Print the median times."""
    size_bytes = parse_size(options.size)
    rates = (parse_rate(options.rate) or 0,)
    sites = Sites(shape=(2,), rates_bytes_per_s=rates, rtt_s=parse_duration(options.rtt))
    config = LabConfig(nodes=2, size_bytes=3 * size_bytes, rate_bytes_per_s=None, sites=sites)
    async with open_bench(config, folder) as bench:
        origin, far = bench.origin, bench.machines[-1]
        at, target = f"{origin.address}:{PORT}", far.folder / "got"
        await Pushes(bench, STREW).serve()

        async def at_origin(*words: str) -> dict[str, Any]:
            words = (f"STREW_FLEET_KEY={KEY.text}", *STREW, *words, "--at", at, "--json")
            result: dict[str, Any] = json.loads(
                (await _timed(bench, origin, *words))[1].splitlines()[-1]
            )
            return result

        (source := origin.folder / "app").write_bytes(os.urandom(size_bytes))
        await at_origin("push", str(source), "app:1")
        new = ("token", "new", "--role=read", "--scope=app:*", f"--data={origin.folder / 'serve'}")
        token = f"STREW_TOKEN={(await at_origin(*new))['token']}"
        url = (await at_origin("show", "app:1", "--url"))["urls"][0]
        curl = ("curl", "--silent", "--fail", "--noproxy", "*", "--insecure")
        commands = {
            "curl": (*curl, "-o", str(target), url),
            "start": (*STREW, "get", "--help"),
            "get": (token, *STREW, "get", "app:1", "--at", at, "-o", str(target), "--json"),
        }
        seconds: dict[str, list[float]] = {name: [] for name in (*commands, "transfer")}
        for name in options.rounds * list(commands):
            target.unlink(missing_ok=True)
            shutil.rmtree(far.folder / ".local", ignore_errors=True)
            took_s, output = await _timed(bench, far, *commands[name])
            seconds[name].append(took_s)
            if name == "get":
                seconds["transfer"].append(json.loads(output.splitlines()[-1])["seconds"])
        curl_s, start_s, get_s, transfer_s = map(median, seconds.values())
        print(
            f"curl {curl_s:.2f} s; strew get {get_s - start_s:.2f} s, "
            f"{(get_s - start_s) / curl_s:.2f} times that; its transfer alone {transfer_s:.2f} s, "
            f"{transfer_s / curl_s:.2f} times; its start {start_s:.2f} s"
        )


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.networks.distance", description=__doc__)
    parser.add_argument("--size", default="24M")
    parser.add_argument("--rate", default="100Mbit", help="of the link between the sites")
    parser.add_argument("--rtt", default="150ms")
    parser.add_argument("--rounds", type=int, default=3)
    with tempfile.TemporaryDirectory(prefix="strew-bench-") as folder:
        asyncio.run(measure(parser.parse_args(), Path(folder)))


if __name__ == "__main__":
    main()
