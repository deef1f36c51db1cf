"""Pushes, removals and mirror requests at the same time, on small disks, while processes are
killed.

    python -m tests.faults.crowded --minutes 20 [--seed N]

It needs root for its disks. No request may hang or get wrong bytes, every name that was pushed must
be served, no process may log an internal error, and the node that is never killed must not grow.
As a test it runs for a minute (test_soak.py).
"""

import argparse
import http.client
import random
import secrets
import subprocess
import tempfile
import threading
import time
import urllib.error
import urllib.request
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from tests.faults.soak import MEMORY_MORE_MAX_BYTES, WITHIN_S, Size
from tests.support.members import Members, make_file
from tests.support.processes import until

SIZES_BYTES = (30_000, 700_000, 2_000_000, 4_000_000)
CONTENTS, TAGS, NODES = 24, 3, 3
NODE_DISK, SERVE_DISK = "48M", "96M"
"""The contents of the source do not fit beside the releases, and old pushes fill serve's disk."""


class _Quiet(SimpleHTTPRequestHandler):
    def log_message(self, *arguments):
        pass


class _Source(ThreadingHTTPServer):
    def handle_error(self, request, client_address):
        """Its clients are killed."""


class Crowded:
    def __init__(self, folder, seed):
        self.folder, self.seed = folder, seed
        self.counts = Counter()
        self.published = {}
        """By name, the file that the last command for it has published; None if that failed."""
        self.kills = Counter()
        """By process. The count is odd while it is away."""
        self.sizes = []
        self._ended = threading.Event()

    def run(self, seconds):
        with ExitStack() as stack:
            self.fleet = stack.enter_context(Members(self.folder))
            self._start(stack)
            works = [partial(self._push, "app"), partial(self._push, "job"), self._kill]
            works += [partial(self._push, "tool"), self._request, self._request, self._request]
            with ThreadPoolExecutor(len(works)) as pool:
                running = [pool.submit(self._repeat, work, n) for n, work in enumerate(works)]
                self._ended.wait(seconds)
                self._ended.set()
            for work in running:
                work.result()
            self._check()

    def _start(self, stack):
        rng = random.Random(self.seed)
        self.contents = [
            make_file(self.folder / f"source/{n}", rng.choice(SIZES_BYTES), n)
            for n in range(CONTENTS)
        ]
        source = _Source(("127.0.0.1", 0), partial(_Quiet, directory=self.folder / "source"))
        threading.Thread(target=source.serve_forever, daemon=True).start()
        stack.callback(source.server_close)
        stack.callback(source.shutdown)
        self.source = f"127.0.0.1:{source.server_port}"
        names = ["serve", *(f"node{number}" for number in range(NODES))]
        for name in names:
            disk = self.folder / f"{name}.disk"
            disk.mkdir()
            size = SERVE_DISK if name == "serve" else NODE_DISK
            subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "none", disk], check=True)
            stack.callback(subprocess.run, ["umount", "--lazy", disk], check=True)
            for link in (name, f"{name}.data"):
                (disk / link).mkdir(mode=0o700)
                (self.folder / link).symlink_to(disk / link)
                stack.callback((self.folder / link).unlink)
        upstream = ("--mirror-upstream", self.source)
        self.serve = self.fleet.tracker("serve", *upstream)
        self.nodes = [
            self.fleet.member(
                name, "--mirror", "url", *upstream, by=[self.serve.at], follow="app:*"
            )
            for name in names[1:]
        ]

    def _repeat(self, work, number):
        rng = random.Random(f"{self.seed} {number}")
        try:
            while not self._ended.is_set():
                work(rng)
        finally:
            self._ended.set()

    def _command(self, *words):
        """Returns whether it succeeded. It may fail only if serve was killed meanwhile."""
        kills = self.kills["serve"]
        done = self.fleet.run(*words, "--at", self.serve.at)
        assert done.code == 0 or kills % 2 or kills != self.kills["serve"], (words, done.err)
        self.counts[f"{words[0]} {'done' if done.code == 0 else 'cut by a kill'}"] += 1
        return done.code == 0

    def _push(self, name, rng):
        """The files of the names that nobody follows are all called the same."""
        tag = rng.randrange(TAGS)
        reference, file_name = f"{name}:{tag}", f"app{tag}" if name == "app" else "same"
        if self.published.get(reference) and rng.random() < 0.25:
            self.published[reference] = None
            self._command("rm", reference)
            return
        self.published[reference] = None
        if rng.random() < 0.3:
            path = rng.choice(self.contents)
            words = (f"http://{self.source}/{path.name}", reference, "--file-name", file_name)
        else:
            path = self.folder / f"input/{reference}/{file_name}"
            words = (str(make_file(path, rng.choice(SIZES_BYTES), rng.getrandbits(32))), reference)
        if self._command("push", *words):
            self.published[reference] = path
            self._get(reference)

    def _get(self, reference):
        copy = self.folder / f"copy of {reference.partition(':')[0]}"
        copy.unlink(missing_ok=True)
        if self._command("get", reference, "-o", str(copy)):
            assert copy.read_bytes() == self.published[reference].read_bytes(), reference

    def _request(self, rng):
        node, path = rng.choice(self.nodes), rng.choice(self.contents)
        kills, url = self.kills.copy(), f"http://{node.at}/url/http://{self.source}/{path.name}"
        try:
            with urllib.request.urlopen(url, timeout=WITHIN_S) as response:
                assert response.read() == path.read_bytes(), url
            outcome = "done"
        except urllib.error.HTTPError as error:
            outcome = f"refused with {error.code}"
            error.close()
        except (ConnectionError, urllib.error.URLError, http.client.HTTPException):
            is_killed = kills[node.name] % 2 or kills[node.name] != self.kills[node.name]
            outcome = "cut by a kill" if is_killed else "cut"
            if not is_killed:  # a release may take the room, or the reader may have been killed
                print(
                    f"{node.name} cut {path.name}:",
                    *node.running.errors.splitlines()[-5:],
                    sep="\n",
                )
        self.counts[f"request {outcome}"] += 1
        self._ended.wait(rng.uniform(0.0, 0.5))

    def _kill(self, rng):
        self.sizes.append(Size.from_pid(self.nodes[0].running.process.pid))
        if self._ended.wait(rng.uniform(5.0, 25.0)):
            return
        victim = self.serve if rng.random() < 0.2 else rng.choice(self.nodes[1:])
        self.kills[victim.name] += 1
        victim.kill()
        victim.start()
        self.kills[victim.name] += 1
        self.counts["kill"] += 1

    def _check(self):
        for reference, path in self.published.items():
            if path is None:
                continue
            self._get(reference)
            name, _, tag = reference.partition(":")
            for node in self.nodes if name == "app" else ():
                copy = node.into / f"app{tag}"

                def is_installed(copy=copy, path=path):
                    return copy.exists() and copy.read_bytes() == path.read_bytes()

                until(is_installed, f"{node.name} to have {reference}", WITHIN_S)
        for running in self.fleet._started:
            assert "internal error" not in running.errors, running.errors
        assert self.counts["request done"] and self.counts["get done"], self.counts
        settled = self.sizes[len(self.sizes) // 3]
        assert self.sizes[-1].memory_bytes - settled.memory_bytes < MEMORY_MORE_MAX_BYTES


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=20.0)
    parser.add_argument("--seed", type=int, default=secrets.randbits(32))
    arguments = parser.parse_args()
    print(f"seed {arguments.seed}", flush=True)
    with tempfile.TemporaryDirectory() as folder:
        crowded, began_s = Crowded(Path(folder), arguments.seed), time.monotonic()
        try:
            crowded.run(60 * arguments.minutes)
        finally:
            print(
                f"after {time.monotonic() - began_s:.0f} s: {dict(sorted(crowded.counts.items()))}"
            )
            print("MiB of the first node:", *(size.memory_bytes >> 20 for size in crowded.sizes))


if __name__ == "__main__":
    main()
