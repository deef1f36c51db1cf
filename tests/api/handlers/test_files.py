"""Files of artifacts over HTTP."""

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp
import pytest
from aiohttp import hdrs

from tests.agent.gossiping_fleet import member, publish, write
from tests.support.keyrings import keyring_of
from tests.tracker.served import session_of

SIZE_BYTES = 9000


@asynccontextmanager
async def served(folder: Path) -> AsyncIterator[tuple[aiohttp.ClientSession, str]]:
    """A session, and the address of a file with the token that opens it."""
    async with member(folder / "node") as node, aiohttp.ClientSession() as session:
        app = publish(
            node, write(folder / "in/app", random.Random(1).randbytes(SIZE_BYTES)), "app:1"
        )
        at = "{}:{}".format(*node.address)
        asked = f"https://{at}/api/v1/artifacts/{app.artifact}/address-token"
        async with session.get(asked, ssl=keyring_of().client) as answer:
            token = (await answer.json())["token"]
        yield session, f"http://{at}/files/{app.artifact}/app?token={token}"


async def test_a_shared_cache_keeps_no_file_that_a_token_opened(tmp_path: Path) -> None:
    async with served(tmp_path) as (session, url), session.get(url) as answer:
        assert (answer.status, answer.headers[hdrs.CACHE_CONTROL]) == (200, "private")
        assert len(await answer.read()) == SIZE_BYTES


async def test_head_ignores_a_range(tmp_path: Path) -> None:
    """RFC 9110, section 14.2: only GET defines ranges."""
    headers = {hdrs.RANGE: "bytes=0-9"}
    async with served(tmp_path) as (session, url):
        async with session.head(url, headers=headers) as answer:
            assert (answer.status, answer.content_length) == (200, SIZE_BYTES)
        async with session.get(url, headers=headers) as answer:
            assert (answer.status, len(await answer.read())) == (206, 10)


@pytest.mark.parametrize(
    ("header", "value", "status"),
    [
        (hdrs.IF_NONE_MATCH, "{}", 304),
        (hdrs.IF_NONE_MATCH, "W/{}", 304),
        (hdrs.IF_NONE_MATCH, '"other", {}', 304),
        (hdrs.IF_NONE_MATCH, "*", 304),
        (hdrs.IF_NONE_MATCH, '"other"', 200),
        (hdrs.IF_MATCH, '"other", {}', 200),
        (hdrs.IF_MATCH, "*", 200),
        (hdrs.IF_MATCH, '"other"', 412),
        (hdrs.IF_MATCH, "W/{}", 412),
    ],
)
async def test_conditional_requests(tmp_path: Path, header: str, value: str, status: int) -> None:
    """RFC 9110, section 13.1: lists, and weak comparison for If-None-Match alone."""
    async with served(tmp_path) as (session, url):
        async with session.head(url) as answer:
            etag = answer.headers[hdrs.ETAG]
        async with session.get(url, headers={header: value.format(etag)}) as answer:
            assert answer.status == status
            assert len(await answer.read()) == (SIZE_BYTES if status == 200 else 0)


async def test_a_refusal_says_which_credential_is_missing(tmp_path: Path) -> None:
    """RFC 6750, section 3: an error code only if a token was shown."""
    async with served(tmp_path) as (session, url):
        file = url.partition("?")[0]
        nodes = file.partition("/files/")[0] + "/api/v1/nodes"
        for address, headers, error in (
            (nodes, {}, ""),
            (nodes, {hdrs.AUTHORIZATION: "Bearer x"}, ', error="invalid_token"'),
            (file, {}, ""),
            (f"{file}?token=x", {}, ', error="invalid_token"'),
        ):
            async with session.get(address, headers=headers) as answer:
                challenge = answer.headers[hdrs.WWW_AUTHENTICATE]
                assert (answer.status, challenge) == (401, f'Bearer realm="strew"{error}')


@pytest.mark.guard("A patch over HTTP needs the right to both versions")
@pytest.mark.parametrize("opens", ["both", "a scope", "an address"])
async def test_a_patch_needs_the_right_to_its_base(tmp_path: Path, opens: str) -> None:
    """With the chunk, a patch gives bytes of its base."""
    old = random.Random(1).randbytes(SIZE_BYTES)
    async with member(tmp_path / "node") as node, session_of() as session:
        base = publish(node, write(tmp_path / "1/app", old), "app:1").artifact
        new = publish(node, write(tmp_path / "2/app", b"x" + old[1:]), "app:2").artifact
        root = "https://{}:{}".format(*node.address)
        async with session.get(f"{root}/api/v1/artifacts/{new}/address-token") as answer:
            address = await answer.json()
        shown = {
            "both": ({}, keyring_of().client),
            "a scope": ({}, keyring_of(reads=("app:2",)).client),
            "an address": (address, False),
        }
        for token, tls in (shown["both"], shown[opens]):  # the first leaves a patch that is kept
            query = {"chunk": 0, "pack": 1, "base": base} | token
            async with session.get(f"{root}/files/{new}/", params=query, ssl=tls) as answer:
                body = await answer.read()
        if opens == "both":
            assert len(body) < 100 and answer.headers["Strew-Lengths"] == str(len(body))
        else:
            assert body == b"x" + old[1:] and "Strew-Lengths" not in answer.headers


async def test_a_download_with_a_scope_goes_on_when_its_tag_is_pushed_again(tmp_path: Path) -> None:
    async with member(tmp_path / "node") as node, aiohttp.ClientSession() as session:
        first = publish(node, write(tmp_path / "1/app", b"first"), "app:1").artifact
        url = "https://{}:{}/files/{}/app".format(*node.address, first)

        async def status(reader: int) -> int:
            tls = keyring_of(str(reader) * 32, reads=("app:*",)).client
            async with session.get(url, ssl=tls) as answer:
                return answer.status

        assert await status(1) == 200
        publish(node, write(tmp_path / "2/app", b"second"), "app:1")
        assert (await status(1), await status(2)) == (200, 403)


async def test_a_rate_for_packing_must_be_a_whole_number(tmp_path: Path) -> None:
    async with member(tmp_path / "node") as node, session_of() as session:
        artifact = publish(node, write(tmp_path / "app", b"x" * SIZE_BYTES), "app:1").artifact
        url = "https://{}:{}/files/{}/".format(*node.address, artifact)
        for rate in ("abc", "-1", "nan", "1.5", "", "0", "9" * 5000):
            async with session.get(url, params={"chunk": "0", "pack": rate}) as answer:
                assert answer.status == (200 if rate.isdigit() else 400), rate
