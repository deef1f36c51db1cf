"""What an earlier process left in the data folder goes; files of a user in folders of the same name
stay."""

from pathlib import Path
from typing import Any

from strew.mirrors.compat.imports import take_over


def test_only_what_strew_made_is_deleted(tmp_path: Path) -> None:
    mine = [tmp_path / "imports/2026-01/bill.pdf"]
    left = [tmp_path / f"imports/{'0a' * 8}/part"]
    for path in mine + left:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("x")
    unused: Any = None
    take_over(unused, tmp_path)
    assert [path.exists() for path in mine + left] == [True, False]
