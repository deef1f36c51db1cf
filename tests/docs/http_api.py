"""Writes the table of docs/http-api.md from the routes and the types that handlers read.

.venv/bin/python -m tests.docs.http_api
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

from strew.api.server.openapi import OPERATIONS, document
from strew.security.access.routes import OCI_WRITES, PUBLISH, READ, ROUTES, Pass, Route
from tests.docs.generated import with_generated

PAGE = Path(__file__).parents[2] / "docs/http-api.md"

_PASSES = {Pass.OPEN: "none", Pass.FILES: "file or node", Pass.JOIN: "join", Pass.MIRROR: "none"}


def table() -> str:
    """All routes, with what they take and give."""
    openapi = document(ROUTES)
    routes = "".join(_route(row, openapi) for row in ROUTES if row.op not in OCI_WRITES.values())
    return f"|route|token|takes|gives||\n|---|---|---|---|---|\n{routes}"


def page() -> str:
    """The whole page, with today's table."""
    return with_generated(PAGE, "tests.docs.http_api", table())


def _route(row: Route, openapi: dict[str, Any]) -> str:
    path = _plain(row.path)
    operation = openapi["paths"][path][row.method.lower()]
    query = [field["name"] for field in operation["parameters"] if field["in"] == "query"]
    status = str(OPERATIONS[row.op].status)
    takes = _types(operation.get("requestBody", {}).get("content", {}))
    gives = _types(operation["responses"][status]["content"])
    query_text = f"?{'&'.join(query)}" if query else ""
    cells = (f"`{row.method} {path}{query_text}`", _token(row), takes, gives, operation["summary"])
    return f"|{'|'.join(cells)}|\n"


def _plain(path: str) -> str:
    """The path without the rules that only the router needs."""
    return path.replace(":.+}", "}").replace(":.*}", "}")


def _token(row: Route) -> str:
    """Which roles are admitted, in a word or two."""
    if isinstance(row.admits, Pass):
        return _PASSES[row.admits]
    if row.admits == READ:
        return "any"
    scoped = ", in scope" if row.admits == PUBLISH and row.scoped else ""
    return ", ".join(sorted(role.name.lower() for role in row.admits)) + scoped


def _types(content: dict[str, Any]) -> str:
    """What a body is: a type by its name, a list of one, or a media type."""
    return " or ".join(
        dict.fromkeys(
            text for media, body in content.items() for text in _named(media, body.get("schema"))
        )
    )


def _named(media: str, schema: dict[str, Any] | None) -> Iterator[str]:
    if schema and "anyOf" in schema:
        for choice in schema["anyOf"]:
            yield from _named(media, choice)
    elif schema and (reference := schema.get("$ref") or schema.get("items", {}).get("$ref")):
        name = reference.rpartition("/")[2]
        yield f"list of `{_short(name)}`" if "items" in schema else f"`{_short(name)}`"
    else:
        yield f"`{media}`"


def _short(name: str) -> str:
    """Two types share a last name: these keep that of their module."""
    return ".".join(name.split(".")[-2:])


if __name__ == "__main__":
    PAGE.write_text(page())
