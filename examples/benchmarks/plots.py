"""Draws measurements over time as one SVG picture, in the colours of `examples/ring.svg`."""

from __future__ import annotations

import math
import textwrap
from dataclasses import dataclass

# The space for one plot with its labels, and the area of its lines.
CELL_WIDTH, CELL_HEIGHT = 325, 185
WIDTH, HEIGHT = 255, 120
LEGEND_HEIGHT = 40

STYLE = """<style>
text { font: 13px sans-serif; fill: #24292f }
.card { fill: #ffffff; stroke: #8c959f }
.grid { stroke: #8c959f; stroke-opacity: 0.4 }
polyline { fill: none; stroke-width: 2; stroke-linejoin: round }
.line0 { stroke: #0969da } .line1 { stroke: #bc4c00; stroke-dasharray: 5 3 }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3 }
  .card { fill: #161b22 }
  .line0 { stroke: #58a6ff } .line1 { stroke: #f0883e }
}
</style>"""


@dataclass
class Plot:
    """One or two lines. Each point is a time in minutes and a value."""

    title: str
    lines: list[list[tuple[float, float]]]


def ticks(highest: float) -> list[float]:
    """Returns up to six round numbers, from 0 to `highest` or just beyond."""
    power = 10.0 ** math.floor(math.log10(highest / 5))
    step = next(power * factor for factor in (1, 2, 5, 10) if 5 * power * factor >= highest)
    return [step * number for number in range(math.ceil(highest / step) + 1)]


def elements(plot: Plot, minutes: float) -> list[str]:
    times = ticks(minutes)
    values = ticks(max(value for line in plot.lines for _, value in line) or 1)

    def x(time: float) -> int:
        return round(WIDTH * time / times[-1])

    def y(value: float) -> int:
        return round(HEIGHT * (1 - value / values[-1]))

    parts = [f'<text y="-12">{plot.title}</text>']
    for value in values:
        parts.append(f'<path class="grid" d="M0 {y(value)}h{WIDTH}"/>')
        parts.append(f'<text x="-6" y="{y(value) + 4}" text-anchor="end">{value:g}</text>')
    for time in times:
        unit = " min" if time == times[-1] else ""
        parts.append(f'<text x="{x(time)}" y="{HEIGHT + 18}" text-anchor="middle">{time:g}{unit}</text>')
    for number, line in enumerate(plot.lines):
        points = " ".join(f"{x(time)},{y(value)}" for time, value in line)
        parts.append(textwrap.fill(f'<polyline class="line{number}" points="{points}"/>', 120))
    return parts


def picture(plots: list[Plot], names: list[str], minutes: float) -> str:
    """Returns the plots in two columns, below a legend with the names of the lines."""
    width, height = 2 * CELL_WIDTH + 10, LEGEND_HEIGHT + CELL_HEIGHT * math.ceil(len(plots) / 2)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" role="img"',
        f'  aria-label="Measurements of {" and ".join(names)} over {minutes:g} minutes">',
        STYLE,
        f'<rect class="card" x="1" y="1" width="{width - 2}" height="{height - 2}" rx="10"/>',
    ]
    for number, name in enumerate(names):
        left = 210 + 140 * number
        parts.append(f'<polyline class="line{number}" points="{left},22 {left + 29},22"/>')
        parts.append(f'<text x="{left + 36}" y="26">{name}</text>')
    for number, plot in enumerate(plots):
        row, column = divmod(number, 2)
        left, top = 48 + column * CELL_WIDTH, LEGEND_HEIGHT + 30 + row * CELL_HEIGHT
        parts += [f'<g transform="translate({left} {top})">', *elements(plot, minutes), "</g>"]
    return "\n".join([*parts, "</svg>\n"])
