"""Rates over time, with a limited number of points. When it is reached, every other point is
dropped and the interval doubled."""

from typing import Final

import msgspec

POINTS_MAX: Final = 240
"""Maximum number of points of a curve; each has a value per zone."""

ZONES_MAX: Final = 32
"""Maximum number of zones with their own curve; the fleet's curve includes all."""

FIRST_APART_S: Final = 1.0


class Rates(msgspec.Struct, frozen=True):
    """Received bytes per second. `at_s`: seconds since the publication; `zones`: a list for each of
    the board's first ZONES_MAX zones."""

    at_s: list[float]
    fleet: list[float]
    origin: list[float]
    """The rates at which origins sent."""
    zones: list[list[float]]


Point = tuple[float, float, float, list[float]]
"""Time, fleet, origin, zones."""


class Series:
    __slots__ = ("_apart_s", "_points")

    def __init__(self) -> None:
        self._points: list[Point] = []
        self._apart_s = FIRST_APART_S

    def due(self, at_s: float) -> bool:
        """Whether the next point is due."""
        return not self._points or at_s - self._points[-1][0] >= self._apart_s

    def add(self, point: Point) -> None:
        """Add a point, later than the last."""
        self._points.append(point)
        if len(self._points) > POINTS_MAX:
            self._points = self._points[::2]
            self._apart_s *= 2

    def shift(self, by_s: float) -> None:
        """Count all times from `by_s` seconds earlier."""
        self._points = [(round(point[0] + by_s, 2), *point[1:]) for point in self._points]

    def after(self, at_s: float) -> Point | None:
        """The first point after `at_s`."""
        return next((point for point in self._points if point[0] > at_s), None)

    @property
    def last_s(self) -> float:
        """Time of the last point; minus infinity if there is none."""
        return self._points[-1][0] if self._points else float("-inf")

    def rates(self, zones: int, until_s: float) -> Rates:
        """All points up to `until_s`, with `zones` lists."""
        points = [point for point in self._points if point[0] <= until_s]
        return Rates(
            [point[0] for point in points],
            [point[1] for point in points],
            [point[2] for point in points],
            [
                [point[3][zone] if zone < len(point[3]) else 0.0 for point in points]
                for zone in range(min(zones, ZONES_MAX))
            ],
        )
