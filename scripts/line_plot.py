"""Draws curves as SVG."""

import math
from collections.abc import Sequence
from html import escape
from typing import NamedTuple

WIDTH, HEIGHT, MARGIN = 900, 300, 45
"""Of the whole picture, and around the curves, in pixels."""
NAMED_MAX = 4
"""Curves whose names fit above the plot."""
STEPS = 5
"""Numbers along each axis, apart from 0."""


class Curve(NamedTuple):
    name: str
    points: Sequence[tuple[float, float]]


def plot(curves: Sequence[Curve], *, x: str, y: str) -> str:
    """Draw all curves with common axes, which start at 0 and are named `x` and `y`."""
    right = max(point[0] for curve in curves for point in curve.points)
    top = STEPS * math.ceil(max(point[1] for curve in curves for point in curve.points) / STEPS)

    def place(point: tuple[float, float]) -> tuple[float, float]:
        return (
            MARGIN + point[0] / right * (WIDTH - 2 * MARGIN),
            HEIGHT - MARGIN - point[1] / top * (HEIGHT - 2 * MARGIN),
        )

    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{HEIGHT}" '
        'font-family="sans-serif" font-size="12">',
        '<rect width="100%" height="100%" fill="white"/>',
        f'<text x="{MARGIN}" y="20">{escape(y)}</text>',
        f'<text x="{WIDTH - MARGIN}" y="{HEIGHT - 8}" text-anchor="end">{escape(x)}</text>',
    ]
    for step in range(STEPS + 1):
        left, height = place((0, top * step / STEPS))
        parts.append(
            f'<line x1="{left}" x2="{WIDTH - MARGIN}" y1="{height:.0f}" y2="{height:.0f}" '
            f'stroke="#ddd"/><text x="{left - 5}" y="{height + 4:.0f}" text-anchor="end">'
            f"{top * step / STEPS:.0f}</text>"
        )
        along, bottom = place((right * step / STEPS, 0))
        parts.append(
            f'<text x="{along:.0f}" y="{bottom + 16:.0f}" text-anchor="middle">'
            f"{right * step / STEPS:.0f}</text>"
        )
    for number, curve in enumerate(curves):
        points = " ".join("{:.1f},{:.1f}".format(*place(point)) for point in curve.points)
        colour = f"hsl({number * 137 % 360},60%,45%)"
        if len(curves) <= NAMED_MAX:
            parts.append(
                f'<text x="{WIDTH - 150 * (len(curves) - number)}" y="20" fill="{colour}">'
                f"{escape(curve.name)}</text>"
            )
        parts.append(
            f'<polyline points="{points}" fill="none" stroke="{colour}">'
            f"<title>{escape(curve.name)}</title></polyline>"
        )
    return "\n".join([*parts, "</svg>\n"])
