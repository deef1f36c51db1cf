"""The pages of the manual, and the commands on them with the output that they show."""

import re
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[2]
PROTOCOL_PAGE = "src/strew/protocol/README.md"
PAGES = {
    str(path.relative_to(ROOT)): path.read_text()
    for path in sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), ROOT / PROTOCOL_PAGE])
}

PROMPT = r"([a-z0-9,]*)\$ "
"""`$ `, or with the machines on which the command is typed: `web2,web3$ `."""

_STEP = re.compile(rf"^    {PROMPT}((?:.*\\\n)*.+)\n((?:    (?![a-z0-9,]*\$ ).+\n)*)", re.MULTILINE)

_VARYING = re.compile(r"\b[\d.]+ +(?:m?s|(?:[KMG]i)?B/s|chunks)\b|\b[0-9a-f]{6,}…")
"""Times, rates, counts of chunks and the beginnings of ids. Counts of machines must be exact."""

_UNITS = {"B": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30, "\N{MULTIPLICATION SIGN}": 1}
_AMOUNT = re.compile(rf"(?<![\w.])(\d[\d.]* +(?:{'|'.join(_UNITS)}))(?![\w/])")
"""A size, or a number of copies."""

_FEW_CHUNKS_BYTES = 1 << 20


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
    """The lines on a page that are not in the output. Times may differ, sizes must be similar, and
    `…` stands for any text."""
    return [line.strip() for line in shown.splitlines() if not _is_printed(line, output)]


def _is_printed(line: str, output: str) -> bool:
    parts = _AMOUNT.split(" ".join(_VARYING.sub("…", line).split()))
    texts, amounts = parts[::2], parts[1::2]
    patterns = (" +".join(map(re.escape, text.split(" "))).replace("…", ".*") for text in texts)
    return any(
        all(map(_is_similar, texts, amounts, found.groups()))
        for found in re.finditer(f"^ *{_AMOUNT.pattern.join(patterns)} *$", output, re.MULTILINE)
    )


def _is_similar(text_before: str, shown: str, printed: str) -> bool:
    """Whether two amounts differ by less than a whole copy. How many chunks cross a link twice
    depends on scheduling, so tests on the virtual clock judge that."""
    low, high = sorted(float(n) * _UNITS[unit] for n, unit in map(str.split, (shown, printed)))
    # the chunks of random files have random lengths, and each host may fetch one from the sender
    is_small_update = text_before.endswith(" sent ") and low > 0 and high < _FEW_CHUNKS_BYTES
    return low == high or high < 2 * low or is_small_update
