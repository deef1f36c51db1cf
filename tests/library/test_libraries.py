"""Other people's libraries read from a fleet. They get an environment of their own."""

import re
import subprocess
import sys
import sysconfig
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.library.conftest import write_model

pytestmark = [pytest.mark.system, pytest.mark.slow, pytest.mark.timeout(1200)]

LIBRARIES = ("datasets", "duckdb", "fsspec", "gevent", "pandas", "polars", "pyarrow", "zarr")
MANUAL = Path(__file__).parents[2] / "docs/python.md"

Run = Callable[[str], str]


@pytest.fixture(scope="module")
def run(tmp_path_factory: pytest.TempPathFactory) -> Run:
    """Runs a program that can import the libraries and strew, and returns what it printed."""
    folder = tmp_path_factory.mktemp("libraries")
    subprocess.run([sys.executable, "-m", "venv", folder], check=True)
    python = folder / "bin/python"
    words = [python, "-m", "pip", "install", "-q", *LIBRARIES]
    if subprocess.run(words, capture_output=True).returncode:
        pytest.skip("no package index can be reached")
    link = next(folder.glob("lib/*/site-packages")) / "strew.pth"
    link.write_text(f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})\n")

    def run(program: str) -> str:
        done = subprocess.run([python, "-c", program], capture_output=True, text=True, timeout=400)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    return run


TABLE = """
import os, pyarrow, pyarrow.parquet, strew
def publish(name, value):
    for day in (1, 2):
        os.makedirs(f"sales/day={day}", exist_ok=True)
        table = pyarrow.table({"price": [value] * 3})
        pyarrow.parquet.write_table(table, f"sales/day={day}/0.parquet")
    strew.push("sales", name)
"""


def test_the_tables_of_the_manual(run: Run, here: Path) -> None:
    section = MANUAL.read_text().partition("\n## Tables")[2].partition("\n## ")[0]
    blocks = re.findall(r"```python\n(.*?)```", section, re.S)
    printed = run(TABLE + "publish('sales:1', 7)\n" + "".join(blocks))
    assert printed.split() == ["[(42,)]", "6", "21", "21"]


SCAN = """
import fsspec, pyarrow.dataset
publish("scan:latest", 1)
data = pyarrow.dataset.dataset("scan:latest", filesystem=fsspec.filesystem("strew"))
for fragment in data.get_fragments():
    print(*fragment.to_table()["price"])
    publish("scan:latest", 2)
print(*pyarrow.parquet.read_table("strew://scan:latest/day=1/0.parquet")["price"])
"""


def test_one_scan_reads_one_version(run: Run, here: Path) -> None:
    assert run(TABLE + SCAN) == "1 1 1\n1 1 1\n2 2 2\n"


DATASETS = """
os.environ["HF_UPDATE_DOWNLOAD_COUNTS"] = "0"  # it would ask the hub
import datasets
for value in (1, 2):
    publish("rows:latest", value)
    files = "strew://rows:latest/*/*.parquet"
    print(*datasets.load_dataset("parquet", data_files=files, split="train")["price"])
"""


def test_datasets_notices_a_new_version(run: Run, here: Path) -> None:
    assert run(TABLE + DATASETS) == "1 1 1 1 1 1\n2 2 2 2 2 2\n"


ZARR = """
import strew, time, zarr
zarr.create_array("field", shape=(1 << 20,), chunks=(1 << 18,), dtype="i4", compressors=None)[:] = 7
strew.push("field", "field:1")
array = zarr.open_array("strew://field:1", mode="r")
strew.remove("field:1")
while True:
    try:
        assert (array[:] == 7).all()
    except strew.NotFoundError:
        break
    strew.client.read.reading._memory.chunks.clear()
    time.sleep(0.1)
print("gone")
"""


def test_zarr_gives_the_values_or_an_error(run: Run, here: Path) -> None:
    assert run(ZARR) == "gone\n"


GEVENT = """
from gevent import monkey; monkey.patch_all()
import asyncio, gevent, strew.client.read.reading
strew.client.read.reading.is_local = lambda address: False
expected = open("m/w.bin", "rb").read()
def read():
    with strew.open("model:1", "w.bin") as file:
        return file.read() == expected
def copy(name):
    strew.push("m", f"{name}:1", progress=id)
    return (strew.get(f"{name}:1", name, progress=id).path / "w.bin").read_bytes() == expected
greenlets = [gevent.spawn(read) for _ in range(8)] + [gevent.spawn(copy, name) for name in "ab"]
print(all(greenlet.get() for greenlet in greenlets), asyncio.run(asyncio.sleep(0, "own loop")))
"""


def test_greenlets_call_at_the_same_time(run: Run, here: Path) -> None:
    write_model(here / "m")
    assert run(GEVENT) == "True own loop\n"
