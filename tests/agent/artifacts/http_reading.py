"""Reads the files and chunks of an artifact from a node over HTTP."""

import random

import aiohttp

from tests.support.keyrings import keyring_of

DATA = random.Random(1).randbytes(1_000_000)


def url_of(node, artifact, path="app"):
    host, port = node.address
    return f"https://{host}:{port}/files/{artifact}/{path}"


async def fetch(url, **headers):
    """The status and the body, over a connection of its own."""
    async with (
        aiohttp.ClientSession() as session,
        session.get(url, headers=headers, ssl=keyring_of().client) as answer,
    ):
        return answer.status, await answer.read()


async def chunk(node, artifact, index):
    return await fetch(f"{url_of(node, artifact, '')}?chunk={index}")
