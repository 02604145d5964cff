"""Draw the comparison as an SVG bar chart, with one panel for each workload. It suits light and dark pages."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from html import escape

from benchmarks.orchestrators.results import Result, format_duration, group_by_workload

_COLUMNS, _MARGIN = 2, 20
_PANEL_WIDTH, _LABEL_WIDTH, _MAX_BAR_WIDTH = 450, 195, 175
_TITLE_HEIGHT, _ROW_HEIGHT, _BAR_HEIGHT = 26, 21, 15
_STYLE = """
svg { font: 13px system-ui, 'Segoe UI', Arial, sans-serif }
.title { font-size: 14px; font-weight: 600 }
.page { fill: #ffffff; stroke: #d0d7de } text { fill: #1f2328 } .ours { fill: #1a7f64 } .peer { fill: #8c959f }
@media (prefers-color-scheme: dark) {
.page { fill: #0d1117; stroke: #30363d } text { fill: #e6edf3 } .ours { fill: #3fb950 } .peer { fill: #6e7681 }
}
"""
_CAPTION = "Median times; shorter is better. Each panel has its own linear scale. Warrener is green."


def render_chart(results: Sequence[Result]) -> str:
    """Return the SVG document, without the systems that have no result."""
    return render_panels(group_by_workload([result for result in results if not result.problem]))


def render_panels(results_by_title: Mapping[str, Sequence[Result]]) -> str:
    """Return an SVG document with a panel for each title. Each panel lists the fastest system first."""
    panels = list(results_by_title.items())
    elements: list[str] = []
    top = _MARGIN
    for first in range(0, len(panels), _COLUMNS):
        row = panels[first : first + _COLUMNS]
        for column, (title, group) in enumerate(row):
            elements += _render_panel(title, group, _MARGIN + column * _PANEL_WIDTH, top)
        top += _TITLE_HEIGHT + _ROW_HEIGHT * max(len(group) for _, group in row) + _MARGIN
    width, height = _MARGIN + _COLUMNS * _PANEL_WIDTH, top + 30
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" height="{height}">',
        "<title>Warrener and other orchestrators</title>",
        f"<style>{_STYLE}</style>",
        f'<rect class="page" x="0.5" y="0.5" width="{width - 1}" height="{height - 1}" rx="8"/>',
        *elements,
        f'<text x="{_MARGIN}" y="{top + 10}">{_CAPTION}</text>',
        "</svg>",
    ]
    return "\n".join(lines) + "\n"


def _render_panel(title: str, results: Sequence[Result], left: int, top: int) -> Iterator[str]:
    yield f'<text class="title" x="{left}" y="{top + 14}">{escape(title)}</text>'
    scale = _MAX_BAR_WIDTH / max(result.median_ms for result in results)
    for number, result in enumerate(sorted(results, key=lambda result: result.median_ms)):
        x, y, width = left + _LABEL_WIDTH, top + _TITLE_HEIGHT + number * _ROW_HEIGHT, result.median_ms * scale
        kind = "peer" if result.system.is_peer else "ours"
        yield f'<text x="{left}" y="{y + 12}">{escape(result.system.title)}</text>'
        yield f'<rect class="{kind}" x="{x}" y="{y}" width="{width:.1f}" height="{_BAR_HEIGHT}"/>'
        yield f'<text x="{x + width + 6:.1f}" y="{y + 12}">{format_duration(result.median_ms)}</text>'
