"""Draws values over time as SVG: panels above each other, with a line for each system."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from html import escape

# An image cannot know the theme of its page, so these colours have enough contrast on both white and black.
COLOURS = ["#3b82f6", "#d9730d"]
GREY = "#777c85"
WIDTH, LEFT, RIGHT = 800, 72, 776
HEADER_HEIGHT, PANEL_HEIGHT, PLOT_HEIGHT = 64, 190, 130

# For each system, one value a second.
Lines = Mapping[str, Sequence[float]]


@dataclass(frozen=True)
class Axis:
    """The vertical axis of a panel."""

    ticks: Sequence[float]
    is_logarithmic: bool

    @staticmethod
    def linear(values: Sequence[float]) -> "Axis":
        step = tick_step(max(values, default=0) or 1)
        return Axis([step * tick for tick in range(int(max(values, default=0) // step) + 2)], False)

    @staticmethod
    def logarithmic(values: Sequence[float]) -> "Axis":
        powers = [math.floor(math.log10(value)) for value in values if value] or [0]
        return Axis([10.0**power for power in range(min(powers), max(powers) + 2)], True)

    def height_of(self, value: float) -> float:
        if self.is_logarithmic:
            return PLOT_HEIGHT * math.log(value / self.ticks[0], self.ticks[-1] / self.ticks[0])
        return PLOT_HEIGHT * value / self.ticks[-1]


def tick_step(largest: float) -> float:
    """A round step that divides the range up to `largest` into at most six parts."""
    power = 10.0 ** math.floor(math.log10(largest / 6))
    return next(power * factor for factor in (1, 2, 5, 10) if 6 * power * factor >= largest)


def text(x: float, y: float, content: str, attributes: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" {attributes}>{escape(content)}</text>'


def x_of(second: float, seconds: int) -> float:
    return LEFT + (RIGHT - LEFT) * second / seconds


def path_of(values: Sequence[float], axis: Axis, seconds: int, bottom: int) -> str:
    """A logarithmic axis has no 0, so the line has a gap there."""
    steps, command = [], "M"
    for second, value in enumerate(values, 1):
        if axis.is_logarithmic and not value:
            command = "M"
            continue
        steps.append(f"{command}{x_of(second, seconds):.1f} {bottom - axis.height_of(value):.1f}")
        command = "L"
    return "".join(steps)


def panel(top: int, title: str, lines: Lines) -> list[str]:
    """Latencies, whose titles end with their unit, get a logarithmic axis."""
    values = [value for line in lines.values() for value in line]
    axis = Axis.logarithmic(values) if title.endswith("ms") else Axis.linear(values)
    seconds, bottom = max(map(len, lines.values())), top + 16 + PLOT_HEIGHT
    parts = [text(LEFT, top, title + ", logarithmic" * axis.is_logarithmic, 'font-weight="bold"')]
    for tick in axis.ticks:
        y = bottom - axis.height_of(tick)
        parts.append(f'<path d="M{LEFT} {y:.1f}H{RIGHT}" stroke="{GREY}" stroke-opacity="0.35"/>')
        parts.append(text(LEFT - 8, y + 4, f"{tick:,.10g}", 'text-anchor="end"'))
    for second in range(0, seconds + 1, math.ceil(tick_step(seconds))):
        parts.append(text(x_of(second, seconds), bottom + 18, f"{second} s", 'text-anchor="middle"'))
    for line, colour in zip(lines.values(), COLOURS, strict=False):
        parts.append(f'<path d="{path_of(line, axis, seconds, bottom)}" fill="none" stroke="{colour}" '
                     'stroke-width="1.3" stroke-linejoin="round"/>')
    return parts


def picture(caption: str, panels: Mapping[str, Lines]) -> str:
    height = HEADER_HEIGHT + PANEL_HEIGHT * len(panels)
    parts = [(f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" width="{WIDTH}" '
              f'height="{height}" font-family="sans-serif" font-size="13" fill="{GREY}">'), text(LEFT, 18, caption)]
    for number, (system, colour) in enumerate(zip(next(iter(panels.values())), COLOURS, strict=False)):
        parts.append(text(LEFT + 200 * number, 42, f"— {system}", f'fill="{colour}" font-weight="bold"'))
    for number, (title, lines) in enumerate(panels.items()):
        parts += panel(HEADER_HEIGHT + 10 + PANEL_HEIGHT * number, title, lines)
    return "\n".join([*parts, "</svg>\n"])
