"""Hugging Face clients download through real nodes, from a stand-in for the hub on loopback."""

from __future__ import annotations

import hashlib
import json
import os
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.client import HTTPResponse
from itertools import chain, product
from pathlib import Path
from typing import Any

import pytest

from strew.mirrors.hub import JOINED_PAGES_MAX
from tests.mirrors.hub import COMMIT, FILES, LARGE, NEXT_COMMIT, REPOSITORY, publish, serving_hub
from tests.mirrors.urls import saved_by
from tests.mirrors.web_server import Source
from tests.support.machines import Fleet, Machine
from tests.support.processes import until

WITHIN_S = 60.0

CLIENT = """
import os, sys
from huggingface_hub import HfFileSystem, hf_hub_download, snapshot_download
from huggingface_hub.errors import EntryNotFoundError, RepositoryNotFoundError
print(snapshot_download(sys.argv[1]))
print(snapshot_download(sys.argv[1], revision=sys.argv[2]))
for repository, file, error in (
    (sys.argv[1], "missing.json", EntryNotFoundError),
    ("org/missing", "config.json", RepositoryNotFoundError),
):
    try:
        hf_hub_download(repository, file)
    except error:
        print("refused")
files = HfFileSystem()
print(len(files.ls(sys.argv[1], detail=False)))
with files.open(sys.argv[1] + "/model.safetensors", "rb") as file:
    file.seek(1_000_000)
    print(file.read(8).hex())
"""


@contextmanager
def four_mirrors(folder: Path, hub: Source) -> Iterator[list[Machine]]:
    mirror = ("--mirror", "hf", "--hf-upstream", hub.url(""))
    with Fleet(folder, empty=True) as fleet:
        one = fleet.member("one", *mirror)
        others = [fleet.member(name, *mirror, by=[one.at]) for name in ("two", "three", "four")]
        fleet.all_know()
        yield [one, *others]


@pytest.fixture(scope="module")
def hub() -> Iterator[Source]:
    with serving_hub() as hub:
        yield hub


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory, hub: Source) -> Iterator[list[Machine]]:
    with four_mirrors(tmp_path_factory.mktemp("hub"), hub) as nodes:
        yield nodes


def ask(node: Machine, path: str, method: str = "GET", **headers: str) -> HTTPResponse:
    request = urllib.request.Request(f"http://{node.at}/hf/{path}", method=method, headers=headers)
    answer = urllib.request.urlopen(request, timeout=WITHIN_S)
    assert isinstance(answer, HTTPResponse)
    return answer


@pytest.mark.slow
@pytest.mark.story
@pytest.mark.virtual
def test_a_fleet_that_asks_at_once_reads_every_file_once(tmp_path: Path) -> None:
    def read(node: Machine, path: str) -> None:
        content = FILES[path]
        url = f"{REPOSITORY}/resolve/main/{path.replace(' ', '%20')}"
        with ask(node, url, "HEAD") as head, ask(node, url) as answer:
            assert answer.read() == content
            for headers in (head.headers, answer.headers):
                assert headers["Content-Length"] == str(len(content))
                assert headers["X-Repo-Commit"] == COMMIT
                assert headers["X-Linked-Size"] == str(len(content))

    with serving_hub() as hub, four_mirrors(tmp_path, hub) as nodes:
        with ThreadPoolExecutor(len(nodes) * len(FILES)) as pool:
            list(pool.map(read, *zip(*product(nodes, FILES), strict=True)))
        assert_listed_among_transfers(nodes)
    assert hub.sent_bytes < 1.02 * sum(map(len, FILES.values()))
    stored = [1 for verb, path, _ in hub.requests if verb == "GET" and "/storage/" in path]
    assert len(stored) == len(FILES)
    asked = [path for _, path, _ in hub.requests if path.startswith("/api/")]
    assert len(asked) <= 3 * len(nodes), "each asks for the revision, and for two pages"


def assert_listed_among_transfers(nodes: list[Machine]) -> None:
    """The process that coordinates a download lists it."""
    name = f"hf://{REPOSITORY}@{COMMIT[:7]}"

    def downloads() -> list[Any]:
        transfers = (found for node in nodes for found in node.api.json("transfers"))
        return [found for found in transfers if found["reference"] == name]

    until(lambda: all(found["done"] == 4 for found in downloads()), "all reports", WITHIN_S)
    listed = downloads()
    assert sum(found["size_bytes"] for found in listed) == sum(map(len, FILES.values()))
    for download in listed:
        assert (download["state"], download["total"], download["done"]) == ("done", 4, 4)
        assert download["name"] == "read from the source: 1.00 times"


def test_large_files_are_named_by_their_sha256(nodes: list[Machine]) -> None:
    url = f"{REPOSITORY}/resolve/{COMMIT}/model.safetensors"
    with ask(nodes[0], url, Range="bytes=0-0") as answer:
        assert answer.status == 206
        assert answer.headers["Content-Range"] == f"bytes 0-0/{len(LARGE)}"
        assert answer.headers["ETag"] == f'"{hashlib.sha256(LARGE).hexdigest()}"'
        assert answer.read() == LARGE[:1]


def test_lists_are_whole_and_name_no_other_storage(nodes: list[Machine]) -> None:
    with ask(nodes[1], f"api/models/{REPOSITORY}/tree/{COMMIT}?recursive=true") as answer:
        assert "Link" not in answer.headers
        entries = json.load(answer)
    assert [entry["path"] for entry in entries] == list(FILES)
    assert not [entry for entry in entries if "xetHash" in entry]


def test_paths_are_described(nodes: list[Machine]) -> None:
    url = f"http://{nodes[0].at}/hf/api/models/{REPOSITORY}/paths-info/main"
    for body in (b"paths=config.json&paths=onnx%2Fa+b.txt&expand=False", b"paths=config.json"):
        with urllib.request.urlopen(url, body, timeout=WITHIN_S) as answer:
            assert len(json.load(answer)) == body.count(b"paths")


@pytest.mark.parametrize(
    ("path", "code"),
    [
        (f"{REPOSITORY}/resolve/main/missing.json", "EntryNotFound"),
        ("org/missing/resolve/main/config.json", "RepoNotFound"),
        ("api/models/org/missing", "RepoNotFound"),
    ],
)
def test_errors_have_the_codes_of_the_hub(nodes: list[Machine], path: str, code: str) -> None:
    with pytest.raises(urllib.error.HTTPError) as error:
        ask(nodes[0], path)
    assert (error.value.code, error.value.headers["X-Error-Code"]) == (404, code)


@pytest.mark.slow
@pytest.mark.parametrize("has_etag", [True, False])
def test_a_revision_moves_and_stays_while_the_hub_is_away(tmp_path: Path, has_etag: bool) -> None:
    """A process that starts has no earlier answer of the hub."""
    with Fleet(tmp_path, empty=True) as fleet, Source({}) as hub:
        publish(hub, COMMIT, FILES)
        hub.has_etag = has_etag
        node = fleet.member("node", "--mirror", "hf", "--hf-upstream", hub.url(""))
        url = f"{REPOSITORY}/resolve/main/config.json"

        def read_again() -> tuple[str, bytes]:
            node.running.stop()
            node.start()
            with ask(node, url) as answer:
                return answer.headers["X-Repo-Commit"], answer.read()

        assert read_again() == (COMMIT, FILES["config.json"])
        publish(hub, NEXT_COMMIT, {"config.json": b"{}", "model.safetensors": LARGE})
        assert read_again() == (NEXT_COMMIT, b"{}")
        hub.stop()
        with ask(node, url) as answer:
            assert answer.read() == b"{}"


def status_of(node: Machine, path: str, token: str = "") -> tuple[int, str | None]:
    """Of an answer, and its error code."""
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    try:
        with ask(node, path, "HEAD", **headers) as answer:
            return answer.status, None
    except urllib.error.HTTPError as error:
        return error.code, error.headers["X-Error-Code"]


@pytest.mark.slow
@pytest.mark.guard("security hole")
def test_who_may_read_is_asked_of_the_hub(tmp_path: Path) -> None:
    """Also when the content is here, and of a repository that is hidden altogether."""
    with Fleet(tmp_path, empty=True) as fleet, Source({}) as hub:
        publish(hub, COMMIT, FILES, "org/gated", gated="manual")
        publish(hub, COMMIT, FILES, "org/hidden")
        hub.guarded = {
            "/org/gated/resolve/": ("hf_machine", "hf_reader"),
            "/org/hidden/": ("hf_machine", "hf_reader"),
            "/api/models/org/hidden": ("hf_machine", "hf_reader"),
        }
        fleet.env["HF_TOKEN"] = "hf_machine"
        node = fleet.member("node", "--mirror", "hf", "--hf-upstream", hub.url(""))
        for repository in ("org/gated", "org/hidden"):
            url = f"{repository}/resolve/main/model.safetensors"
            with ask(node, url, Authorization="Bearer hf_reader") as answer:
                assert answer.read() == LARGE
            assert status_of(node, url, "hf_reader") == (200, None)
            for token in ("", "hf_other"):
                assert status_of(node, url, token) == (401, "GatedRepo")
        shown = {headers.get("Authorization") for _, _, headers in hub.requests}
        assert shown == {None, "Bearer hf_machine", "Bearer hf_reader", "Bearer hf_other"}
        stored = [headers for _, path, headers in hub.requests if path.startswith("/storage/")]
        assert len(stored) == 2, "once for each repository"
        assert "hf_" not in node.running.errors + saved_by(node)


@pytest.mark.slow
def test_the_rate_limit_of_the_hub_is_waited_for(nodes: list[Machine], hub: Source) -> None:
    publish(hub, "4" * 40, FILES, "org/busy")
    hub.limited = 1
    with ask(nodes[0], "org/busy/resolve/main/config.json") as answer:
        assert answer.read() == FILES["config.json"]
    publish(hub, "5" * 40, FILES, "org/busier")
    hub.limited, hub.limiting = 1000, (429, {"RateLimit": '"api";r=0;t=55'})
    try:
        with pytest.raises(urllib.error.HTTPError) as error:
            ask(nodes[1], "org/busier/resolve/main/config.json")
    finally:
        hub.limited = 0
    assert (error.value.code, error.value.headers["Retry-After"]) == (429, "55")
    assert error.value.headers["RateLimit"] == '"api";r=0;t=55'


@pytest.mark.parametrize(
    ("kind", "commit"), [("kernels", "6" * 40), ("datasets", "7" * 64)], ids=["kernel", "sha256"]
)
def test_other_repositories(nodes: list[Machine], hub: Source, kind: str, commit: str) -> None:
    """And an endpoint with a slash at its end."""
    publish(hub, commit, FILES, "org/other", kind=kind)
    for path in ("config.json", "model.safetensors"):
        with ask(nodes[0], f"/{kind}/org/other/resolve/main/{path}") as answer:
            assert (answer.headers["X-Repo-Commit"], answer.read()) == (commit, FILES[path])


@pytest.mark.parametrize(
    "path",
    [
        "api/models/org/model/revision/main/../../../../org/secret",
        "api/models/org/model/tree/main/%2e%2E/x",
        "api/models/org/model/tree/main/..%2F..%2Fx",
        "api/models/../whoami-v2",
        "org/model/resolve/main/../../../secret/resolve/main/config.json",
        "org/model/resolve/..%5C../config.json",
        "org/%2e%2e/resolve/main/config.json",
    ],
)
def test_no_path_leaves_its_repository(nodes: list[Machine], hub: Source, path: str) -> None:
    assert status_of(nodes[0], path, "hf_reader")[0] == 400
    assert not [path for _, path, _ in hub.requests if ".." in path or "%2e" in path.lower()]


def test_clients_are_shown_why_the_node_refuses(nodes: list[Machine], hub: Source) -> None:
    publish(hub, "8" * 40, FILES, "org/closed", gated="auto")
    publish(hub, "9" * 40, {"config.json": b"{}"}, "org/elsewhere")
    hub.redirects[f"/org/elsewhere/resolve/{'9' * 40}/config.json"] = f"http://localhost:{hub.port}"
    for path, remedy in (
        ("org/closed/resolve/main/model.safetensors", "set HF_TOKEN"),
        ("org/elsewhere/resolve/main/config.json", "--mirror-upstream localhost"),
        (f"api/models/{REPOSITORY}/xet-read-token/{COMMIT}", "HF_HUB_DISABLE_XET=1"),
    ):
        with pytest.raises(urllib.error.HTTPError) as error:
            ask(nodes[0], path, Authorization="Bearer hf_reader")
        assert remedy in error.value.headers["X-Error-Message"]


@pytest.mark.slow
def test_a_long_list_links_to_its_rest(nodes: list[Machine], hub: Source) -> None:
    tree = f"/api/models/org/long/tree/{COMMIT}"
    for page in range(JOINED_PAGES_MAX + 1):
        hub.files[f"{tree}?cursor={page}"] = b"[%d]" % page
        if page < JOINED_PAGES_MAX:
            link = f'<{hub.url(tree)}?cursor={page + 1}>; rel="next"'
            hub.more[f"{tree}?cursor={page}"] = {"Link": link}
    listed, link = [], f"<http://{nodes[0].at}/hf{tree}?cursor=0>"
    while link:
        with ask(
            nodes[0], link.removeprefix(f"<http://{nodes[0].at}/hf/").partition(">")[0]
        ) as got:
            listed.append(json.load(got))
            link = got.headers.get("Link", "")
    assert len(listed) > 1 and list(chain(*listed)) == list(range(JOINED_PAGES_MAX + 1))


def environment_with(folder: Path, version: str) -> Path:
    """The Python of an environment that has this version of the client."""
    subprocess.run([sys.executable, "-m", "venv", folder], check=True)
    python = folder / "bin/python"
    words = [python, "-m", "pip", "install", "-q", f"huggingface_hub{version}"]
    if subprocess.run(words, capture_output=True).returncode:
        pytest.skip("no package index can be reached")
    return python


def run_client(python: Path, node: Machine, home: Path, *words: str) -> list[str]:
    env = {name: value for name, value in os.environ.items() if not name.startswith("HF_")}
    env |= {"HF_ENDPOINT": f"http://{node.at}/hf", "HF_HOME": str(home)}
    done = subprocess.run(
        [python, "-c", CLIENT, *words], env=env, capture_output=True, text=True, timeout=WITHIN_S
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


@pytest.mark.slow
@pytest.mark.parametrize("version", ["==0.36.*", "==1.*", "==2.*"])
def test_the_real_client(nodes: list[Machine], tmp_path: Path, version: str) -> None:
    python = environment_with(tmp_path / "client", version)
    printed = run_client(python, nodes[1], tmp_path / "home", REPOSITORY, COMMIT)
    assert printed[2:] == ["refused", "refused", "3", LARGE[1_000_000:1_000_008].hex()]
    for folder in printed[:2]:
        assert Path(folder).name == COMMIT
        for path, content in FILES.items():
            assert (Path(folder) / path).read_bytes() == content


@pytest.mark.slow
def test_a_model_of_the_real_hub(tmp_path: Path) -> None:
    model = "sentence-transformers/all-MiniLM-L6-v2"
    try:
        urllib.request.urlopen(f"https://huggingface.co/api/models/{model}", timeout=10).close()
    except OSError:
        pytest.skip("huggingface.co cannot be reached")
    python = environment_with(tmp_path / "client", "==2.*")
    (tmp_path / "fleet").mkdir()
    with Fleet(tmp_path / "fleet", empty=True) as fleet:
        node = fleet.member("node", "--mirror", "hf")
        code = (
            "import sys; from huggingface_hub import hf_hub_download as get;"
            "print(open(get(sys.argv[1], 'config.json')).read())"
        )
        env = {name: value for name, value in os.environ.items() if not name.startswith("HF_")}
        env |= {"HF_ENDPOINT": f"http://{node.at}/hf", "HF_HOME": str(tmp_path / "home")}
        printed = subprocess.run(
            [python, "-c", code, model], env=env, capture_output=True, text=True
        )
        assert printed.returncode == 0, printed.stderr
        assert json.loads(printed.stdout)["model_type"] == "bert"
        done = fleet.call("get", f"hf://{model}", "-o", str(tmp_path / "model"), "--at", node.at)
        assert done.code == 0, done.err
        assert (tmp_path / "model/config.json").read_text().strip() == printed.stdout.strip()
        assert (tmp_path / "model/model.safetensors").stat().st_size > 90_000_000
