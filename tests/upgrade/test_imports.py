"""What 49a1eb0 has imported stays, and the folder with its notes goes.

`imports.tar.xz` has its tracker, after a push of an address and one of a model.
"""

import json
from pathlib import Path

import pytest

from tests.mirrors.web_server import Source
from tests.upgrade.archives import blocks, restore
from tests.upgrade.kept import KEY, DatedFleet

pytestmark = [pytest.mark.slow, pytest.mark.system]


@pytest.mark.guard("released data")
def test_imports_are_given_without_their_source_and_keep_their_ids(tmp_path: Path) -> None:
    restore("imports", tmp_path)
    names = json.loads((tmp_path / "known.json").read_text())["names"]
    with DatedFleet(tmp_path, key=KEY) as fleet, Source({"/app.tar": blocks(500)}) as source:
        serve = fleet.tracker("serve", "--mirror-upstream", "127.0.0.1")
        assert not (serve.data / "imports").exists()
        assert {reference: serve.names(reference) for reference in names} == names
        for name in ("app", "model"):
            fleet.ask("get", f"{name}:1", "--at", serve.at, "-o", name)
        assert (tmp_path / "app").read_bytes() == blocks(500)
        assert (tmp_path / "model/config.json").read_bytes() == b"{}\n"
        assert (tmp_path / "model/weights/model.bin").read_bytes() == blocks(100, 1)

        again = fleet.ask("push", source.url("/app.tar"), "app:2", "--at", serve.at)
        assert again["artifact"] == names["app:1"]
