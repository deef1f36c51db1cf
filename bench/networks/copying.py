"""Times `strew cp` from behind NAT to hosts without strew, against one scp. Needs root.

    python -m bench.networks.copying --size 256MiB --rate 50Mbit

Each host has a real sshd and the system's Python. scp sends one host the file, and another file of
the size of the bundle. Copies are what the sender's interface sent for strew, over that for scp.
"""

import argparse
import asyncio
import filecmp
import json
import random
import sys
import tempfile
import time
from pathlib import Path

from strew.settings.quantity import MIB, format_size, parse_duration, parse_rate, parse_size
from strew_experiments.lab.config import LabConfig
from strew_experiments.lab.network import Bench, Host, open_bench
from strew_experiments.lab.programs.copies import STREW, start_sshd
from strew_experiments.lab.sites import Sites


def _write(path: Path, size_bytes: int) -> None:
    rng = random.Random(size_bytes)
    with path.open("wb") as file:
        for start in range(0, size_bytes, MIB):
            file.write(rng.randbytes(min(MIB, size_bytes - start)))


async def _timed(bench: Bench, sender: Host, *words: str) -> tuple[float, int, bytes]:
    """The seconds that a command takes, the bytes that its machine sends, and its output."""
    bench.count_traffic()
    bench.mark()
    began_s = time.monotonic()
    process = await bench.spawn(sender, words, stdout=asyncio.subprocess.PIPE, stderr=None)
    printed, _ = await process.communicate()
    if process.returncode:
        raise SystemExit(f"exit code {process.returncode}: {printed[-2000:].decode()}")
    return time.monotonic() - began_s, bench.sent_bytes(sender), printed


async def measure(options: argparse.Namespace, folder: Path) -> None:
    """The hosts are the first site, and the sender is in the second."""
    rate = parse_rate(options.rate)
    if rate is None or sys.prefix == sys.base_prefix:
        raise SystemExit("it needs a rate, and strew in a virtual environment that it can hide")
    sites = Sites(shape=(2,), rates_bytes_per_s=(rate,), rtt_s=options.rtt, nat=True, zoned=False)
    config = LabConfig(
        nodes=2 * options.hosts, size_bytes=options.size, rate_bytes_per_s=rate, sites=sites
    )
    async with open_bench(config, folder) as bench:
        hosts, sender = bench.machines[: options.hosts], bench.machines[-1]
        before = await start_sshd(bench, hosts, hidden=Path(sys.prefix))
        _write(source := sender.folder / "weights", options.size)
        addresses = ",".join(host.address for host in hosts)
        words = (*before, *STREW, "cp", source.name, f"{addresses}:", "--json")
        seconds, sent_bytes, printed = await _timed(bench, sender, *words)
        cpu_s = bench.cpu_s()
        if not all(filecmp.cmp(source, host.folder / source.name, False) for host in hosts):
            raise SystemExit("a copy differs from the source")
        events = map(json.loads, printed.splitlines())
        (bundle_bytes,) = (event["size_bytes"] for event in events if event["type"] == "brought")
        _write(sender.folder / "bundle", bundle_bytes)
        words = (*before, "scp", "-q", source.name, "bundle", f"{hosts[0].address}:by-scp/")
        (hosts[0].folder / "by-scp").mkdir()
        scp_s, scp_bytes, _ = await _timed(bench, sender, *words)
    print(
        f"strew cp {seconds:.1f} s, scp {scp_s:.1f} s: {seconds / scp_s:.2f} times; "
        f"{sent_bytes / scp_bytes:.3f} copies; bundle {format_size(bundle_bytes)}; "
        f"CPU {cpu_s:.1f} s",
        flush=True,
    )


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.networks.copying", description=__doc__)
    parser.add_argument("--hosts", type=int, default=8)
    parser.add_argument("--size", type=parse_size, default=256 * MIB)
    parser.add_argument("--rate", default="50Mbit", help="of each link")
    parser.add_argument("--rtt", type=parse_duration, default=0.02, help="to the hosts")
    parser.add_argument("--rounds", type=int, default=1)
    options = parser.parse_args()
    for _ in range(options.rounds):
        with tempfile.TemporaryDirectory(prefix="strew-bench-") as folder:
            asyncio.run(measure(options, Path(folder)))


if __name__ == "__main__":
    main()
