"""The pages of the manual, and the commands on them with the output that they show."""

import re
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[2]
PAGES = {
    str(path.relative_to(ROOT)): path.read_text()
    for path in sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")])
}

PROMPT = r"([a-z0-9,]*)\$ "
"""`$ `, or with the machines on which the command is typed: `web2,web3$ `."""

_STEP = re.compile(rf"^    {PROMPT}((?:.*\\\n)*.+)\n((?:    (?![a-z0-9,]*\$ ).+\n)*)", re.MULTILINE)

_VARYING = re.compile(r"\b[\d.]+ +(?:m?s|(?:[KMG]i)?B(?:/s)?|chunks)\b|\b[0-9a-f]{6,}…")
"""Times, sizes and the beginnings of ids. Counts of machines must be exact."""

_ONE_COPY = re.compile(r"\b1\.0[12](?= \N{MULTIPLICATION SIGN})")
"""On a busy machine, a few chunks may cross a link twice."""


class Step(NamedTuple):
    """A command after a prompt. `machines` is empty if the prompt names none."""

    machines: tuple[str, ...]
    command: str
    shown: str


def section_of(page: str, heading: str) -> str:
    return PAGES[page].partition(f"\n## {heading}\n")[2].partition("\n## ")[0]


def steps_in(text: str) -> list[Step]:
    return [
        Step(tuple(filter(None, names.split(","))), re.sub(r"\\\n +", "", command), shown)
        for names, command, shown in _STEP.findall(text)
    ]


def lines_missing(shown: str, output: str) -> list[str]:
    """The lines on a page that are not in the output. What is measured may differ, and `…` stands
    for any text."""
    missing, output = [], _ONE_COPY.sub("1.00", output)
    for line in shown.splitlines():
        words = _VARYING.sub("…", _ONE_COPY.sub("1.00", line)).split()
        pattern = " +".join(map(re.escape, words)).replace("…", ".*")
        if not re.search(f"^ *{pattern} *$", output, re.MULTILINE):
            missing.append(line.strip())
    return missing
