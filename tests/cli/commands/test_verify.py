"""What `strew verify` prints."""

from pathlib import Path

from strew.cli.commands.verify import _print_damage, _Subject
from strew.cli.terminal.output import Output
from strew.store.disk import DiskStore
from strew.store.inspection import Damage


def test_a_newline_in_a_file_name_begins_no_line(tmp_path: Path, capsys) -> None:
    (tmp_path / "file").write_text("content")
    store = DiskStore(tmp_path / "store")
    try:
        subject = _Subject(store.ingest(tmp_path / "file"), tmp_path, None, ())
    finally:
        store.close()
    _print_damage(subject, Damage((), 0, ("a\nb: intact: is missing",)), Output())
    assert capsys.readouterr().out == "  a\\nb: intact: is missing\n"
