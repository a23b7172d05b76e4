"""Draws ratios as horizontal bars in SVG."""

import math
from html import escape

WIDTH = 820
PLOT_LEFT = 310
PLOT_WIDTH = 450
PLOT_TOP = 62
BAR_HEIGHT = 12
ROW_GAP = 11
LABEL_WIDTH = 32
# A longer bar is cut off here and marked with an arrow, so that one outlier cannot shrink the others.
MAX_RATIO = 3.0

# The background is transparent. These colours have a contrast of at least 3:1 on white and on near-black.
INK = "#737b85"
SERIES_COLOURS = ("#2f81f7", "#d2691e")


def text(x: float, y: float, content: str, anchor: str = "start", size: int = 13) -> str:
    position = f'x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}"'
    return f'<text {position} font-size="{size}" fill="{INK}">{escape(content)}</text>'


def rectangle(x: float, y: float, width: float, height: float, colour: str, opacity: float = 1) -> str:
    geometry = f'x="{x:.1f}" y="{y:.1f}" width="{width:.1f}" height="{height:.1f}"'
    return f'<rect {geometry} fill="{colour}" fill-opacity="{opacity}"/>'


def render(series: list[str], rows: list[tuple[str, list[float | None]]]) -> str:
    """Each row has a title and one ratio per series, or None where there is no valid pair of runs."""
    largest = max([1.0, *(ratio for _, ratios in rows for ratio in ratios if ratio is not None)])
    half_steps = math.ceil(min(largest, MAX_RATIO) * 2)
    scale = PLOT_WIDTH / (half_steps / 2)
    bars_height = max(len(series), 1) * (BAR_HEIGHT + 1)
    plot_height = len(rows) * (bars_height + ROW_GAP)
    title = "CPU time of mast relative to other brokers (below 1, mast uses less)"
    parts = [f"<title>{title}</title>", text(WIDTH / 2, 22, title, "middle", 15)]
    for index, name in enumerate(series):
        left = PLOT_LEFT + index * 180
        parts += [rectangle(left, 37, 12, 12, SERIES_COLOURS[index]), text(left + 18, 48, name)]
    for step in range(half_steps + 1):
        x = PLOT_LEFT + step / 2 * scale
        parts.append(rectangle(x - 0.5, PLOT_TOP, 1, plot_height, INK, 1 if step == 2 else 0.25))
        parts.append(text(x, PLOT_TOP + plot_height + 16, f"{step / 2:g}", "middle", 12))
    for number, (name, ratios) in enumerate(rows):
        top = PLOT_TOP + ROW_GAP / 2 + number * (bars_height + ROW_GAP)
        parts.append(text(PLOT_LEFT - 10, top + bars_height / 2 + 4, name, "end"))
        for index, ratio in enumerate(ratios):
            y = top + index * (BAR_HEIGHT + 1)
            if ratio is None:
                parts.append(text(PLOT_LEFT + 5, y + 10, "no valid pair", size=11))
                continue
            length = min(ratio, MAX_RATIO) * scale
            label = f"→ {ratio:.2f}" if ratio > MAX_RATIO else f"{ratio:.2f}"
            parts.append(rectangle(PLOT_LEFT, y, length, BAR_HEIGHT, SERIES_COLOURS[index]))
            # A label that would cross the line at 1 goes after it.
            label_offset = scale if 0 < scale - length < LABEL_WIDTH else length
            parts.append(text(PLOT_LEFT + label_offset + 5, y + 10, label, size=11))
    height = PLOT_TOP + plot_height + 28
    size = f'width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"'
    opening = f'<svg xmlns="http://www.w3.org/2000/svg" {size} role="img" font-family="sans-serif">'
    return "\n".join([opening, *parts, "</svg>", ""])
