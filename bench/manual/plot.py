"""Draws the time of the last machine against the number of machines."""

import math
from collections.abc import Mapping, Sequence

from strew_experiments.sim.plot import document, text

WIDTH, HEIGHT = 720, 400
LEFT, RIGHT, TOP, BOTTOM = 64, 170, 72, 56
"""Margins. The names of the lines are in the right one."""
NAME_HEIGHT = 16

_LOOKS = ("curve best", "curve h0", "bound")


def _ticks(largest: float) -> list[float]:
    """Return round numbers from 0 to at least `largest`."""
    power = 10.0 ** math.floor(math.log10(largest / 5))
    step = next(power * digit for digit in (1, 2, 5, 10) if 5 * power * digit >= largest)
    return [step * number for number in range(math.ceil(largest / step) + 1)]


def growth_svg(machines: Sequence[float], lines: Mapping[str, Sequence[float]], title: str) -> str:
    """`lines` has the seconds for each number of machines: of strew, its rival, and the limit."""
    across, up = _ticks(max(machines)), _ticks(max(map(max, lines.values())))

    def x(count: float) -> float:
        return round(LEFT + count / across[-1] * (WIDTH - LEFT - RIGHT), 1)

    def y(seconds: float) -> float:
        return round(HEIGHT - BOTTOM - seconds / up[-1] * (HEIGHT - TOP - BOTTOM), 1)

    parts = [
        text(20, 52, "time until the last machine has the file", "quiet"),
        text(x(across[-1] / 2), HEIGHT - 14, "machines", "quiet", "middle"),
        *(text(x(count), y(0) + 20, f"{count:g}", "quiet", "middle") for count in across),
    ]
    for seconds in up:
        look = "grid" if seconds else "axis"
        parts.append(f'<path class="{look}" d="M{LEFT} {y(seconds)}H{WIDTH - RIGHT}"/>')
        parts.append(text(LEFT - 8, y(seconds) + 4.5, f"{seconds:g} s", "quiet", "end"))
    name_y = 0.0
    styled = zip(lines.items(), _LOOKS, strict=True)
    for (name, times), look in sorted(styled, key=lambda line: -line[0][1][-1]):
        points = [(x(count), y(seconds)) for count, seconds in zip(machines, times, strict=True)]
        parts.append(f'<path class="{look}" d="M{"L".join(f"{a} {b}" for a, b in points)}"/>')
        if look != "bound":
            parts += (
                f'<circle class="{look} surface" cx="{a}" cy="{b}" r="4"/>' for a, b in points
            )
        name_y = max(points[-1][1] + 4.5, name_y + NAME_HEIGHT)
        parts.append(text(WIDTH - RIGHT + 12, name_y, f"{name}: {times[-1]:.0f} s", "name"))
    return document(title, WIDTH, HEIGHT, parts)
