"""In FIPS mode, Red Hat's Python has no module `_blake2`, and `hashlib.blake2b` refuses to work."""

import os
import sys
from pathlib import Path

import pytest

from tests.support.processes import Running, environment, run

FIPS_MODE = """
import hashlib, sys
def refuse(data=b"", *, usedforsecurity=True):
    raise ValueError("[digital envelope routines] unsupported")
hashlib.blake2b = hashlib.blake2s = refuse
sys.modules["_blake2"] = None
"""


@pytest.mark.slow
def test_files_are_copied_and_updated_without_blake2(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(FIPS_MODE)
    env = environment(tmp_path / "home", PYTHONPATH=os.pathsep.join([str(tmp_path), *sys.path]))
    (tmp_path / "rsh").write_text("exec sh")
    (model := tmp_path / "model").mkdir()
    for number in range(8):
        (model / f"file{number}").write_text("first")
    for text in ("second", "the third"):
        (model / "file0").write_text(text)
        done = run("cp", "model", f"host:{tmp_path}/to", "--rsh", "sh rsh", env=env, cwd=tmp_path)
        assert done.code == 0, done.out
        sharer = Running("share", "model", "--listen", "127.0.0.1", env=env, cwd=tmp_path)
        try:
            done = run("get", sharer.event("shared")["ticket"], "-o", "got", env=env, cwd=tmp_path)
        finally:
            assert sharer.stop() == 0
        assert done.code == 0, done.out
        for copy in (tmp_path / "to/model", tmp_path / "got"):
            assert (copy / "file0").read_text() == text
            assert sorted(os.listdir(copy)) == sorted(os.listdir(model))
