"""The examples and the manual's code, run and checked as users do."""

import importlib.util
import os
import random
import re
import runpy
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
from safetensors.numpy import load_file, save_file

import strew
from tests.library.conftest import WEIGHTS, write_model
from tests.support.machines import Fleet
from tests.support.ports import own_port

pytestmark = pytest.mark.system

ROOT = Path(__file__).parents[2]
EXAMPLES = ROOT / "examples"


def python(*words: str | Path, code: int = 0) -> subprocess.CompletedProcess[str]:
    done = subprocess.run([sys.executable, *words], capture_output=True, text=True, timeout=200)
    assert done.returncode == code, done.stdout + done.stderr
    return done


def test_importing_loads_nothing_else(here: Path) -> None:
    code = "import sys; old = set(sys.modules); import strew; print(*set(sys.modules) - old)"
    assert set(python("-c", code).stdout.split()) <= {"strew", "strew.version", "strew._version"}
    assert all(getattr(strew, name) for name in strew.__all__)


@pytest.mark.slow
@pytest.mark.guard("released usage")
def test_the_manual(here: Path) -> None:
    before_tables = (ROOT / "docs/python.md").read_text().partition("\n## Tables")[0]
    blocks = re.findall(r"```python\n(.*?)```", before_tables, re.S)
    comments = re.findall(r"print\(.*\)  # (.+)", "".join(blocks))
    shown = [line for comment in comments for line in comment.split(", then ")]
    assert len(shown) > 5 and python("-c", "".join(blocks)).stdout.splitlines() == shown


FORKING = """
import gc, logging, os, signal, strew, structlog
from strew.client.read import reading
reading.is_local = lambda address: False
before = signal.getsignal(signal.SIGINT), signal.getsignal(signal.SIGTERM)
expected = open("m/w.bin", "rb").read()
gc.set_threshold = None
strew.push("m", "model:1")
file = strew.open("model:1", "w.bin")
file.read(5)
if (child := os.fork()) == 0:
    assert file.read() == expected[5:]
    file.close()
    strew.get("model:1", "in")
    raise SystemExit
assert os.waitpid(child, 0)[1] == 0 and file.read() == expected[5:]
assert before == (signal.getsignal(signal.SIGINT), signal.getsignal(signal.SIGTERM))
assert not structlog.is_configured() and not logging.getLogger().handlers
"""


@pytest.mark.slow
def test_a_program_that_forks_is_left_as_it_was(here: Path) -> None:
    write_model(here / "m")
    done = python("-W", "ignore::DeprecationWarning", "-c", FORKING)
    assert (done.stdout, done.stderr) == ("", "")


LAST_ACTS = """
import atexit, threading
def push(tag):
    threading.main_thread().join() if tag == "thread" else None
    import strew
    strew.get(strew.push("m", f"last:{tag}").reference, tag)
threading.Thread(target=push, args=["thread"]).start()
atexit.register(push, "atexit")
"""


@pytest.mark.slow
def test_calls_work_while_the_interpreter_exits(here: Path) -> None:
    write_model(here / "m")
    assert python("-c", LAST_ACTS).stderr == ""
    assert Path("thread/w.bin").read_bytes() == Path("atexit/w.bin").read_bytes() == WEIGHTS


@pytest.mark.slow
def test_the_data_loader(here: Path) -> None:
    Path("shards").mkdir()
    shards = [random.Random(number).randbytes(200 << 10) for number in range(5)]
    for number, shard in enumerate(shards):
        Path(f"shards/{number}.bin").write_bytes(shard)
    strew.push("shards", "corpus:1")
    printed = python(EXAMPLES / "data_loader.py", "corpus:1").stdout
    assert printed == f"1000 records, checksum {sum(map(sum, shards))}\n"


@pytest.mark.slow
def test_the_weights(here: Path) -> None:
    tensors = {"a": np.ones((512, 512), np.float32), "b": np.arange(5, dtype=np.int32)}
    Path("net").mkdir()
    save_file(tensors, "net/net.safetensors", metadata={"format": "np"})
    strew.push("net", "net:1")
    printed = python(EXAMPLES / "weights.py", "net:1", "net.safetensors").stdout
    assert printed == "a (512, 512) 262144.0\nb (5,) 10\n"


@pytest.mark.slow
def test_the_training_loop(here: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("STREW_PACK", "always")  # loopback is faster than packing
    training = runpy.run_path(str(EXAMPLES / "training.py"))
    words = (sys.executable, EXAMPLES / "training.py", "load", "steps", "3")
    with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as loading:
        try:
            pushed = python(EXAMPLES / "training.py", "train", "steps", "3").stdout
            loaded = loading.communicate(timeout=200)[0]
        finally:
            loading.kill()
    first, *later = (int(sent) / int(size) for sent, size in re.findall(r"(\d+) of (\d+)", pushed))
    assert first < 0.75 and len(later) == 2 and max(later) < 0.05, pushed
    layer = training["to_float32"](load_file(strew.get("steps:3", "last"))["layer"])
    assert loaded.splitlines()[-1] == f"steps:3: sum {layer.sum(dtype=np.float64):.6f}"


@pytest.mark.slow
def test_results_say_what_packing_saved(here: Path) -> None:
    old = random.Random(2).randbytes(300_000)
    Path("old").write_bytes(old)
    strew.push("old", "patched:1", pack="never")
    Path("new").write_bytes(old.replace(b"a", b"b"))
    pushed = strew.push("new", "patched:2", base=Path("old"), pack="always")
    assert pushed.new_bytes == len(old) and pushed.saved_bytes > 0.9 * len(old)
    Path("text").write_text("".join(f"line {number}\n" for number in range(50_000)))
    fetched = strew.get(strew.push("text", "text:1", pack="always").reference, "in", pack="always")
    assert fetched.size_bytes == fetched.fetched_bytes > fetched.saved_bytes
    assert fetched.saved_bytes > fetched.size_bytes / 2


@pytest.mark.slow
def test_the_release(fleet: Fleet, here: Path) -> None:
    fleet.node("canary", "--layout", "releases", "--label", "wave=canary")
    other = fleet.node("other", "--layout", "releases")
    fleet.knows("canary", "other")
    Path("build").mkdir()
    Path("build/version").write_text("1.3")
    printed = python(EXAMPLES / "release.py", "build", "app:1.3", "2").stdout.splitlines()
    assert printed[:2] == ["app:1.3 is on 2 machines", "wave canary: active on 1 of 1"]
    assert printed[-1] == "wave 100%: active on 2 of 2"
    assert (other.into / "app/current/version").read_text() == "1.3"


@pytest.mark.slow
async def test_the_notebook(here: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Cells run inside an event loop."""
    exec((EXAMPLES / "notebook.py").read_text(), {})
    printed, bar = capsys.readouterr()
    assert printed == "['empty', 'sub dir', 'w.bin']\n"
    assert "100%" in bar


MISTAKES = """
import strew
strew.get("model:1", fleetkey="")
strew.get("model:1").paht
strew.gett
async def count() -> str:
    return (await strew.aio.status("model:1")).done
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "checker",
    [("mypy", "--strict"), ("pyright", "--pythonpath", sys.executable)],
    ids=["mypy", "pyright"],
)
def test_type_checkers_accept_the_examples_and_find_mistakes(
    checker: tuple[str, ...], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setitem(os.environ, "PYRIGHT_PYTHON_IGNORE_WARNINGS", "1")  # looks for no update
    for example in EXAMPLES.glob("*.py"):
        Path(example.name).write_text(example.read_text())
    Path("mistakes.py").write_text(MISTAKES)
    printed = python("-m", *checker, ".", code=1).stdout
    found = set(re.findall(r"(\w+)\.py:(\d+):.* error", printed))
    assert found == {("mistakes", line) for line in "3457"}, printed


@pytest.mark.parametrize("module", ["strew", "strew.aio"])
def test_importing_all_names_leaves_pythons_list(module: str) -> None:
    names: dict[str, object] = {}
    exec(f"from {module} import *", names)
    assert "get" in names and "list" not in names
    assert callable(sys.modules[module].list)


@pytest.mark.slow
def test_the_example_for_torch(here: Path) -> None:
    if importlib.util.find_spec("torch") is None:
        pytest.skip("torch is not installed")
    example = EXAMPLES / "distributed.py"
    write_model(here / "m")
    job = {"MASTER_ADDR": "127.0.0.1", "MASTER_PORT": str(own_port()), "WORLD_SIZE": "2"}
    ranks = [
        subprocess.Popen(
            [sys.executable, example, "m", f"machine-{rank}"],
            env=os.environ | job | {"RANK": str(rank), "LOCAL_RANK": "0"},
            stdout=subprocess.PIPE,
            text=True,
        )
        for rank in range(2)
    ]
    for rank, process in enumerate(ranks):
        assert process.communicate(timeout=200)[0].endswith(f"rank {rank} has 4 files\n")
        assert Path(f"machine-{rank}/w.bin").read_bytes() == WEIGHTS
