"""Completion curves as an SVG: the share of machines that are done over time.

Colours follow the viewer's light or dark theme.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from xml.sax.saxutils import escape

from strew.errors import UsageError

WIDTH = 960
PLOT_HEIGHT = 320
LEFT, RIGHT = 56, 232
"""Margins. The legend is in the right one."""
TOP, BOTTOM = 72, 44
LEGEND_STEP = 22
NAME_CHARS = 16
"""Longer names are cut in the legend."""

LOG_FROM = 12.0
"""The time axis is logarithmic by default if the slowest curve takes this many times the
fastest."""

THEMES = {
    "all": ("#ffffff", "#1f2328", "#59636e", "#e4e7eb", "#b6bec8", "#0b62d6"),
    "(prefers-color-scheme:dark)": (
        "#0d1117",
        "#e6edf3",
        "#9198a1",
        "#222932",
        "#4b5563",
        "#5cabff",
    ),
}
"""Background, text, secondary text, grid, axes, and the best curve."""

HUES = ("#c2410c", "#0f8a6d", "#9333a8", "#a16a07", "#0e7fa6", "#be2a5b", "#4f7a1c", "#6d5bd0")
"""The other curves, on either background."""

NICE_S = (
    0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 2, 5, 10, 20, 60, 120, 300, 600,
    1200, 3600, 7200, 18000, 36000, 86400, 172800, 432000, 864000,
)  # fmt: skip
"""Round times for ticks."""
TICKS_MAX = 12


def _style() -> str:
    """CSS without variables, which not every viewer supports."""
    rules = [
        'text{font:13px system-ui,-apple-system,"Segoe UI",Helvetica,Arial,sans-serif}'
        ".title{font-size:17px;font-weight:600}path{fill:none}.curve{stroke-width:2}"
        ".best{stroke-width:3.5}.bound{stroke-dasharray:4 4}",
        *(f".h{number}{{stroke:{hue}}}" for number, hue in enumerate(HUES)),
    ]
    for media, (surface, ink, quiet, grid, axis, best) in THEMES.items():
        rules.append(
            f"@media {media}{{text{{fill:{ink}}}.quiet{{fill:{quiet}}}.surface{{fill:{surface}}}"
            f".grid{{stroke:{grid}}}.axis{{stroke:{axis}}}.bound{{stroke:{quiet}}}"
            f".best{{stroke:{best}}}}}"
        )
    return "".join(rules)


class _Axis:
    """The time axis."""

    def __init__(self, first_s: float, last_s: float, *, log: bool) -> None:
        self._scale = math.log if log else float
        self._low_s, self._high_s = (first_s * 0.93, last_s * 1.12) if log else (0.0, last_s * 1.06)
        if log:
            ticks = [tick_s for tick_s in NICE_S if self._low_s <= tick_s <= self._high_s]
            self.ticks_s = ticks[:: 1 + len(ticks) // TICKS_MAX] or [self._low_s, self._high_s]
        else:
            step_s = next((nice_s for nice_s in NICE_S if nice_s >= last_s / 8), NICE_S[-1])
            self.ticks_s = [step_s * number for number in range(int(self._high_s / step_s) + 1)]

    def x(self, seconds: float) -> float:
        low, high = self._scale(self._low_s), self._scale(self._high_s)
        share = (self._scale(max(seconds, self._low_s)) - low) / (high - low)
        return round(LEFT + share * (WIDTH - LEFT - RIGHT), 1)


def completion_svg(
    curves: Mapping[str, Sequence[float]],
    bounds: Mapping[str, float] | None = None,
    *,
    title: str,
    best: str = "swarm",
    machines: int | None = None,
    log_time: bool | None = None,
) -> str:
    """Draw when the machines were done: name of a curve -> seconds, in rising order.

    `bounds` are vertical lines, name -> seconds. The curve named `best` is drawn stronger. A curve
    reaches len(seconds)/`machines`, where `machines` is the longest curve's length if not given.
    `log_time` None chooses by the times. UsageError if there is nothing to draw.
    """
    bounds = bounds or {}
    drawn = {name: list(seconds) for name, seconds in curves.items() if seconds}
    if not drawn or min(seconds[0] for seconds in drawn.values()) <= 0:
        raise UsageError("no curve to draw", hint="give at least one machine's time, above 0 s")
    ends = {name: seconds[-1] for name, seconds in drawn.items()} | dict(bounds)
    if log_time is None:
        last = [seconds[-1] for seconds in drawn.values()]
        log_time = max(last) > LOG_FROM * min(last)
    first_s = min(*bounds.values(), *(seconds[0] for seconds in drawn.values()), math.inf)
    axis = _Axis(first_s, max(ends.values()), log=log_time)
    others = [name for name in drawn if name != best]
    shown = [*others, best] if best in drawn else others
    looks = {name: f"curve h{place % len(HUES)}" for place, name in enumerate(others)}
    looks |= {best: "curve best"} | dict.fromkeys(bounds, "bound")
    height = max(TOP + PLOT_HEIGHT + BOTTOM, TOP + LEGEND_STEP * len(ends))
    machines = machines or max(map(len, drawn.values()))
    parts = [
        text(20, 52, f"machines that are done{', logarithmic time' if log_time else ''}", "quiet"),
        *_grid(axis),
        *(f'<path class="bound" d="M{axis.x(s)} {TOP}v{PLOT_HEIGHT}"/>' for s in bounds.values()),
        *(_curve(axis, drawn[name], machines, looks[name]) for name in shown),
    ]
    for place, (name, end_s) in enumerate(sorted(ends.items(), key=lambda end: end[1])):
        x, y = WIDTH - RIGHT + 16, TOP + 8 + LEGEND_STEP * place
        short = name if len(name) <= NAME_CHARS else name[: NAME_CHARS - 1] + "…"
        parts.append(f'<path class="{looks[name]}" d="M{x} {y}h22"/>')
        parts.append(text(x + 30, y + 4.5, f"{short} {duration(end_s)}", "name"))
    return document(title, WIDTH, height, parts)


def document(title: str, width: int, height: int, parts: Sequence[str]) -> str:
    """Return an SVG with a background, a heading, and these elements."""
    surface = f'<rect class="surface" width="{width}" height="{height}" rx="8"/>'
    body = "\n".join([surface, text(20, 32, title, "title"), *parts])
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" '
        f'width="{width}" height="{height}" role="img">\n<title>{escape(title)}</title>\n'
        f"<style>{_style()}</style>\n{body}\n</svg>\n"
    )


def _grid(axis: _Axis) -> list[str]:
    """Grid, axes and ticks."""
    parts = []
    for percent in (0, 25, 50, 75, 100):
        y, look = _y(percent / 100), "grid" if percent else "axis"
        parts.append(f'<path class="{look}" d="M{LEFT} {y}H{WIDTH - RIGHT}"/>')
        parts.append(text(LEFT - 8, y + 4.5, f"{percent} %", "quiet", "end"))
    for tick_s in axis.ticks_s:
        x, bottom = axis.x(tick_s), TOP + PLOT_HEIGHT
        parts.append(f'<path class="axis" d="M{x} {bottom}v5"/>')
        parts.append(text(x, bottom + 21, _tick_name(tick_s), "quiet tick", "middle"))
    return parts


def _curve(axis: _Axis, seconds: Sequence[float], machines: int, look: str) -> str:
    """Steps, no finer than half a pixel."""
    path = [f"M{axis.x(seconds[0])} {_y(0)}"]
    for number, at_s in enumerate(seconds, 1):
        x = round(axis.x(at_s) * 2)
        if number == len(seconds) or round(axis.x(seconds[number]) * 2) != x:
            path.append(f"H{x / 2:g}V{_y(number / machines)}")
    return f'<path class="{look}" d="{"".join(path)}"/>'


def text(x: float, y: float, words: str, look: str, anchor: str = "start") -> str:
    return f'<text class="{look}" x="{x}" y="{y}" text-anchor="{anchor}">{escape(words)}</text>'


def _y(share: float) -> float:
    return round(TOP + PLOT_HEIGHT * (1 - share), 1)


def duration(seconds: float) -> str:
    """A time with three digits: 8.07 s, 16.1 s, 33.8 min, 2.22 h."""
    unit, name = (3600.0, "h") if seconds >= 7200 else (60.0, "min") if seconds >= 120 else (1, "s")
    value = seconds / unit
    digits = 2 if value < 9.995 else 1 if value < 99.95 else 0
    return f"{value:.{digits}f} {name}"


def _tick_name(seconds: float) -> str:
    for unit, name in ((86400.0, "d"), (3600.0, "h"), (60.0, "min")):
        if seconds >= unit and seconds % unit == 0:
            return f"{seconds / unit:g} {name}"
    return f"{seconds:.4g} s"
