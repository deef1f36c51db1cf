"""A model that the second release read is not read again."""

import random
from pathlib import Path

import pytest

from tests.mirrors.hub import COMMIT, FILES, publish
from tests.mirrors.web_server import Source
from tests.support.members import Members
from tests.support.trees import content_of

pytestmark = pytest.mark.slow


def test_imports_across_an_upgrade(tmp_path: Path, second: tuple[str, ...]) -> None:
    files = {"/app.tar": random.Random(1).randbytes(2_000_000)}
    with Members(tmp_path) as fleet, Source(files) as hub:
        publish(hub, COMMIT, FILES)
        for headers in hub.more.values():  # that release follows links to other hosts
            if "Link" in headers:
                headers["Link"] = headers["Link"].replace("https://hub.invalid", hub.url(""))
        flags = ("--hf-upstream", hub.url(""), "--door-upstream", "127.0.0.1")
        serve = fleet.tracker("serve", *flags, wrapped=second)

        def push_both(tag: str) -> list[tuple[str, int]]:
            pushes = ((hub.url("/app.tar"), f"app:{tag}"), ("hf://org/model", f"model:{tag}"))
            results = [fleet.call("push", *words, "--at", serve.at).final for words in pushes]
            assert all("artifact" in result for result in results), results
            return [(result["artifact"], result["new_bytes"]) for result in results]

        before = push_both("1")
        done = fleet.call("get", "hf://org/model", "--at", serve.at, "-o", str(tmp_path / "new"))
        assert done.code == 0, done.err
        serve.running.stop()
        (serve.data / "imports" / ("0a" * 8)).mkdir()
        serve = fleet.tracker("serve", *flags)
        assert push_both("2") == [before[0], (before[1][0], 0)]
        assert not (serve.data / "imports").exists()
        assert content_of(tmp_path / "new") == FILES
