"""An object store that keeps its requests, and an environment without cloud settings."""

from __future__ import annotations

import json
import os
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import aclosing
from functools import cache
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from strew.mirrors.sources.buckets.buckets import Buckets
from strew.mirrors.sources.http.upstream import Allowed
from strew.mirrors.sources.login_policy import LoginPolicy
from strew.mirrors.sources.reading.remote import Remote

botocore_session = pytest.importorskip("botocore.session")

NOWHERE = "127.0.0.1:1"

shared_loader = cache(botocore_session.create_loader)
"""Each session of botocore would parse megabytes that describe the services, and no settings."""


@pytest.fixture(autouse=True)
def own_environment(tmp_path: Path) -> Iterator[None]:
    """No settings of whoever runs the tests, and no library asks a real metadata service."""
    (tmp_path / ".aws").mkdir()
    environ = {"HOME": str(tmp_path), "PATH": str(tmp_path), "AWS_EC2_METADATA_DISABLED": "true"}
    environ |= {"GCE_METADATA_HOST": NOWHERE, "GCE_METADATA_IP": NOWHERE}
    endpoints = ("AWS_METADATA_ENDPOINT", "AZURE_MSI_ENDPOINT", "AZURE_AUTHORITY_HOST")
    environ |= dict.fromkeys((*endpoints, "AZURE_POD_IDENTITY_AUTHORITY_HOST"), f"http://{NOWHERE}")
    with (
        mock.patch.dict(os.environ, environ, clear=True),
        mock.patch.object(botocore_session, "create_loader", shared_loader),
    ):
        yield


def granted(token: str) -> web.Response:
    """A token in the forms of OAuth, of Google's impersonation, and of the agent of AWS."""
    ends = "2099-01-01T00:00:00Z"
    fields = {"access_token": token, "expires_in": 3600, "expires_on": "4000000000"}
    fields |= {"accessToken": token, "expireTime": ends}
    fields |= {"AccessKeyId": "a", "SecretAccessKey": "b", "Token": token, "Expiration": ends}
    return web.json_response(fields)


class Store:
    """Has every object, unless `answer` says otherwise, and keeps the requests."""

    def __init__(self) -> None:
        self.url = ""
        self.seen: list[web.BaseRequest] = []
        self.forms: list[tuple[web.BaseRequest, dict[str, Any]]] = []
        """The requests for tokens."""
        self.answer: Callable[[web.BaseRequest], web.Response | None] = lambda _: None
        self.grant: Callable[[web.BaseRequest], web.Response] = lambda _: granted("issued")

    async def handle(self, request: web.BaseRequest) -> web.Response:
        self.seen.append(request)
        if "token" in request.path.lower():
            self.forms.append((request, dict(await request.post())))
            return self.grant(request)
        headers = {"ETag": '"1"', "Last-Modified": "Thu, 01 Jan 2026 00:00:00 GMT"}
        answer = self.answer(request)
        return web.Response(body=b"content", headers=headers) if answer is None else answer

    async def shown_for(self, address: str) -> str:
        await look_up(address)
        return self.seen[-1].headers.get("Authorization", "")


@pytest.fixture
async def store() -> AsyncIterator[Store]:
    store = Store()
    async with RawTestServer(store.handle) as server:
        store.url = f"http://127.0.0.1:{server.port}"
        yield store


async def look_up(address: str) -> Remote:
    async with aclosing(Buckets(Allowed(["127.0.0.1", "store.test"]))) as buckets:
        return await buckets.remote(address, policy=LoginPolicy.PERSONAL)


def refusal(status: int, code: str, more: str = "") -> web.Response:
    return web.Response(status=status, text=f"<Error><Code>{code}</Code>{more}</Error>")


def printing(path: Path, **values: object) -> Path:
    """A program that prints JSON."""
    path.write_text(f"#!/bin/sh\necho '{json.dumps(values)}'\n")
    path.chmod(0o755)
    return path
