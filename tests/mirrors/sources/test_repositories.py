"""What is requested from a hub, and with whose token."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Iterator

import pytest

from strew.errors import DeniedError, NotFoundError, UsageError
from strew.limits.backoff import Backoff
from strew.mirrors.sources.addresses import Sources
from strew.mirrors.sources.hub.models import at_hub, parse_address
from strew.mirrors.sources.hub.repositories import HubCaller, HubRepository, Repositories
from strew.mirrors.sources.reading import retries
from strew.mirrors.sources.reading.retries import SourceRefused
from strew.settings.config import load
from tests.mirrors.hub import COMMIT, FILES, LARGE, NEXT_COMMIT, REPOSITORY, publish
from tests.mirrors.sources.versions import joined
from tests.mirrors.web_server import Source

MODEL = HubRepository("models", REPOSITORY)
WEIGHTS = "model.safetensors"
WEIGHTS_URL = f"/{REPOSITORY}/resolve/{COMMIT}/{WEIGHTS}"


@pytest.fixture
def hub(monkeypatch: pytest.MonkeyPatch) -> Iterator[Source]:
    monkeypatch.setenv("HF_TOKEN", "hf_machine")
    with Source({}) as hub:
        publish(hub, COMMIT, FILES)
        yield hub


@pytest.fixture
async def repositories(hub: Source) -> AsyncIterator[Repositories]:
    repositories = Repositories(hub.url(""))
    yield repositories
    await repositories.close()


def tokens_shown(hub: Source, part: str) -> set[str | None]:
    return {headers.get("Authorization") for _, path, headers in hub.requests if part in path}


async def test_one_file_needs_no_whole_list(repositories: Repositories, hub: Source) -> None:
    snapshot = await repositories.snapshot(MODEL, "main", HubCaller())
    file = await snapshot.file(WEIGHTS)
    assert file is not None and not tokens_shown(hub, "cursor")
    assert await snapshot.file("missing") is None
    assert await snapshot.file(WEIGHTS) == file, "the list says the same"
    assert [verb for verb, *_ in hub.requests] == ["GET", "GET", "HEAD", "GET"]


@pytest.mark.parametrize("token", ["hf_machine", ""])
async def test_a_push_always_asks_what_a_branch_stands_for(
    hub: Source, monkeypatch: pytest.MonkeyPatch, token: str
) -> None:
    monkeypatch.setenv("HF_TOKEN", token)
    monkeypatch.setenv("HF_TOKEN_PATH", "/nonexistent")
    monkeypatch.setattr(retries, "BACKOFF", Backoff(first_s=0.001, max_s=0.001))
    settings = load({"hf-upstream": hub.url("")}, environ={}, role="node").settings
    sources, address = Sources(settings, lambda _: None), f"hf://{REPOSITORY}@main"
    try:
        for commit in (COMMIT, NEXT_COMMIT):
            publish(hub, commit, FILES)
            assert commit in (await sources.remote(address, publishes=True)).mark
        hub.limited, hub.limiting = 1000, (502, {})
        with pytest.raises(SourceRefused, match="502"):
            await sources.remote(address, publishes=True)
    finally:
        await sources.close()


async def test_a_hub_without_lists_gives_single_files(
    repositories: Repositories, hub: Source
) -> None:
    hub.files = {path: content for path, content in hub.files.items() if "/tree/" not in path}
    address = f"hf://{REPOSITORY}"
    for name in ("config.json", WEIGHTS):
        remote = await at_hub(repositories, f"{address}/{name}", HubCaller(), as_cache=False)
        assert await joined(remote.read()) == FILES[name]
    snapshot = await repositories.snapshot(MODEL, "main", HubCaller())
    assert await snapshot.file("missing") is None
    with pytest.raises(NotFoundError, match=r"cannot list the files of 'org/model'.* answered 404"):
        await at_hub(repositories, address, HubCaller(), as_cache=False)


@pytest.mark.parametrize("is_valid", [True, False])
async def test_public_files_are_read_with_the_token_of_the_machine(
    repositories: Repositories, hub: Source, is_valid: bool
) -> None:
    snapshot = await repositories.snapshot(MODEL, "main", HubCaller("hf_reader"))
    file = await snapshot.file(WEIGHTS)
    assert file is not None and tokens_shown(hub, "/") == {None}
    hub.requests, hub.guarded = [], {WEIGHTS_URL: ("hf_machine" if is_valid else "",)}
    assert await joined(snapshot.location(file).source().read()) == LARGE
    assert hub.requests[0][2]["Authorization"] == "Bearer hf_machine"


async def test_a_caller_is_admitted_to_each_gated_file(
    repositories: Repositories, hub: Source
) -> None:
    """Not by a file that is open, selected fields, a renamed repository or a page to log in."""
    publish(hub, COMMIT, FILES, gated="manual")
    hub.guarded = {WEIGHTS_URL: ("hf_machine",)}
    hub.files[f"/api/models/{REPOSITORY}?expand=sha"] = json.dumps({"sha": COMMIT}).encode()
    assert [page async for page in repositories.pages(MODEL, (), "expand=sha", "")]
    snapshot = await repositories.snapshot(MODEL, COMMIT, HubCaller("hf_other"))
    assert await snapshot.file("config.json") is not None
    with pytest.raises(SourceRefused, match="401"):
        await snapshot.file(WEIGHTS)
    hub.guarded, hub.more[WEIGHTS_URL] = {"/renamed": ("hf_machine",)}, {}
    hub.redirects[WEIGHTS_URL] = "/renamed"
    with pytest.raises(SourceRefused, match="401"):
        await snapshot.file(WEIGHTS)
    hub.redirects[WEIGHTS_URL], hub.files["/login"] = "/login", b"<html>"
    with pytest.raises(DeniedError):
        await snapshot.file(WEIGHTS)
    assert "Bearer hf_machine" not in tokens_shown(hub, "/")


async def test_a_gated_model_is_read_only_for_a_publisher(
    repositories: Repositories, hub: Source
) -> None:
    publish(hub, COMMIT, FILES, gated="manual")
    hub.guarded = {WEIGHTS_URL: ("hf_machine",)}
    address, publisher = f"hf://{REPOSITORY}", HubCaller("hf_machine", is_machine=True)
    remote = await at_hub(repositories, address, publisher, as_cache=False)
    assert await joined(remote.read()) == b"".join(FILES[path] for path in sorted(FILES))
    assert tokens_shown(hub, "/") == {"Bearer hf_machine"}
    anonymous = await at_hub(repositories, address, HubCaller(), as_cache=False)
    assert anonymous.mark != remote.mark
    with pytest.raises(SourceRefused, match="401"):
        await joined(anonymous.read())


async def test_a_file_a_folder_and_a_branch_with_a_slash(
    repositories: Repositories, hub: Source
) -> None:
    api, query = f"/api/models/{REPOSITORY}", "?recursive=true&expand=false"
    hub.files[f"{api}/tree/{COMMIT}/onnx{query}"] = hub.files[
        f"{api}/tree/{COMMIT}{query}&cursor=2"
    ]
    hub.files[f"{api}/revision/fix%2Fone"] = hub.files[api]
    for rest, name, paths in (
        ("/config.json", "config.json", ["config.json"]),
        ("@main/onnx/", "onnx", ["a b.txt"]),
        ("@fix/one", "model", sorted(FILES)),
    ):
        remote = await at_hub(repositories, f"hf://{REPOSITORY}{rest}", HubCaller(), as_cache=False)
        assert (remote.name, [file.path for file in remote.files]) == (name, paths)


@pytest.mark.parametrize(
    ("text", "parts"),
    [
        ("gpt2", ("models", "gpt2", "main", "")),
        ("gpt2@v1/a/b", ("models", "gpt2", "v1", "a/b")),
        ("models/org/model/", ("models", "org/model", "main", "")),
        ("kernels/org/k/a@b", ("kernels", "org/k", "main", "a@b")),
        (
            "datasets/org/d@refs/convert/parquet/a",
            ("datasets", "org/d", "refs/convert/parquet", "a"),
        ),
        ("org/model@fix%2Fone", ("models", "org/model", "fix/one", "")),
    ],
)
def test_the_forms_of_an_address(text: str, parts: tuple[str, ...]) -> None:
    repository, revision, path = parse_address(f"hf://{text}")
    assert (repository.kind, repository.id, revision, path) == parts


@pytest.mark.parametrize("text", ["", "org/..", "org/m@..", "org/m/../x", "buckets/a/b", "a b/c"])
def test_addresses_that_name_no_repository(text: str) -> None:
    with pytest.raises(UsageError):
        parse_address(f"hf://{text}")
