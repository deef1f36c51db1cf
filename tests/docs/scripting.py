"""Writes the exit codes and the fields of --json in docs/scripting.md.

    .venv/bin/python -m tests.docs.scripting

The fields are those that the commands print in a small fleet (tests/released/listing.py).
"""

import re
import tempfile
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path

from packages.exit_codes import exit_codes
from tests.docs.generated import with_generated
from tests.released import listing
from tests.released.listing import EMPTY, Listing

PAGE = Path(__file__).parents[2] / "docs/scripting.md"

RELEASED = sorted(Path(listing.__file__).parent.glob("*.txt"))

EVERY_COMMAND = "..."

_AWAY = """result.away[].address result.away[].name result.away[].node result.away[].refusal
  result.away[].silent_s"""

_VOLUMES = """result.volumes[].artifact result.volumes[].mounted result.volumes[].reference
  result.volumes[].waiting result.volumes[].machines[].address result.volumes[].machines[].away_s
  result.volumes[].machines[].mounted result.volumes[].machines[].name
  result.volumes[].machines[].node result.volumes[].machines[].waiting"""

RARE = listing.read(f"""\
strew activate --json: pause.seconds pause.wave {_AWAY}
  result.waves[].failed[].address result.waves[].failed[].node result.waves[].failed[].why
strew gc --json: result.leftovers[].path result.leftovers[].size_bytes result.leftovers[].what
  result.leftovers_kept[].path result.leftovers_kept[].size_bytes result.leftovers_kept[].what
strew lock --json: shut-out.host shut-out.name shut-out.reason shut-out.what
  result.shut_out[].host result.shut_out[].kind result.shut_out[].name result.shut_out[].reason
strew node --json: failed.artifact failed.code failed.hint failed.message failed.reference
  leaving.chunks
strew push --json: result.missing[].address result.missing[].cause result.missing[].name
  result.missing[].node result.missing[].remedy result.missing[].state result.missing[].why {_AWAY}
strew rm --json: {_VOLUMES}
strew rollback --json: result.failed[].address result.failed[].node result.failed[].why {_AWAY}
strew serve --json: failed.artifact failed.code failed.hint failed.message failed.reference
  leaving.chunks
strew status --json: {_VOLUMES}
""")
"""Fields that appear only with pods, a failure or a pause, which that fleet does not have."""

Fields = dict[tuple[str, str], set[str]]
"""The names of the fields, by command and by the path of their object, such as `result.nodes[]`."""


def page(today: Listing) -> str:
    """The whole page. The fields of releases count too: one run does not show all of them."""
    released = map(listing.promised, RELEASED)
    fields = fields_in([today, *released, RARE])
    lines = [
        *("## Exit codes", "| exit code | `code` of the error | meaning |", "|---|---|---|"),
        *(
            f"| {row.status} | {f'`{row.code}`' if row.code else 'none'} | {row.meaning} |"
            for row in exit_codes()
        ),
        *("", "## Results", "| command | fields |", "|---|---|"),
        *(
            f"| `{command}` | {_spans(sorted(names))} |"
            for (command, path), names in fields.items()
            if path == "result"
        ),
        *("", "`{}` marks an object, `[]` a list of objects and `.*` a map of them:", ""),
        *_objects({key: names for key, names in fields.items() if "." in key[1]}),
        *("", "## Events and errors"),
        *_objects({key: names for key, names in fields.items() if _is_event(key[1])}),
    ]
    return with_generated(PAGE, "tests.docs.scripting", "\n".join(lines) + "\n")


def fields_in(listings: Iterable[Listing]) -> Fields:
    """The fields of --json in these listings. One that has fields itself ends in [], {} or .*."""
    fields: Fields = defaultdict(set)
    for name, paths in (entry for listed in listings for entry in listed.items()):
        if not name.endswith(" --json"):
            continue
        command = name.removeprefix("strew ").removesuffix(" --json")
        for path in paths:
            if path.endswith(EMPTY):
                continue
            kind, *steps = re.findall(r"[^.]+(?:\.\*)?", path)
            steps[:-1] = [step if step[-1] in "]*" else f"{step}{{}}" for step in steps[:-1]]
            for depth, step in enumerate(steps):
                fields[command, ".".join([kind, *steps[:depth]])].add(step)
    for names in fields.values():
        names -= {name.rstrip("[]{}.*") for name in names if name[-1] in "]}*"}
    return dict(sorted(fields.items()))


def _is_event(path: str) -> bool:
    return "." not in path and path != "result"


def _objects(fields: Fields) -> Iterator[str]:
    """One list entry for each set of fields, with its names and the commands that print it."""
    places: dict[str, list[tuple[str, str]]] = defaultdict(list)
    for (command, path), names in fields.items():
        places[_spans(sorted(names))].append((command, path.removeprefix("result.")))
    for spans, found in places.items():
        commands, paths = (list(dict.fromkeys(column)) for column in zip(*found, strict=True))
        source = "any command" if commands == [EVERY_COMMAND] else _spans(commands)
        yield f"- {_spans(paths)} of {source}: {spans}."


def _spans(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as home:
        PAGE.write_text(page(listing.everything(Path(home))))
