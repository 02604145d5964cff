"""Plot the medians as an SVG bar chart that fits the width of a README and works on light and dark pages."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from html import escape

from benchmarks.queues.compared_systems import WARRENER
from benchmarks.queues.results import RoundMetrics, SystemResult

_WIDTH, _LABELS, _PANEL, _GAP = 880, 186, 312, 30
_TOP, _STEP, _BAR, _FOOTER = 74, 34, 20, 58
_VALUE_LABEL_WIDTH = 92
_FONT = "system-ui, -apple-system, 'Segoe UI', 'Helvetica Neue', Arial, sans-serif"
_NOTES = (
    "No-op tasks over one RabbitMQ node: durable queues, persistent messages, publisher confirms, acknowledged after",
    "the work. Warrener takes 100 tasks in a submission and commits every one; the others take one task in a message.",
)
_LIGHT = {
    "page": "fill: #ffffff; stroke: #d0d7de", "text": "fill: #1f2328", "faint": "fill: #59636e",
    "ours": "fill: #1a7f64", "ours-far": "fill: #1a7f64; fill-opacity: 0.35",
    "other": "fill: #8c959f", "other-far": "fill: #8c959f; fill-opacity: 0.4", "axis": "stroke: #d0d7de",
}  # fmt: skip
_DARK = {
    "page": "fill: #0d1117; stroke: #30363d", "text": "fill: #e6edf3", "faint": "fill: #9198a1",
    "ours": "fill: #3fb950", "ours-far": "fill: #3fb950; fill-opacity: 0.4",
    "other": "fill: #6e7681", "other-far": "fill: #6e7681; fill-opacity: 0.5", "axis": "stroke: #30363d",
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class _Panel:
    """One bar chart. `primary` is the solid bar. `secondary`, if it is not zero, is a paler bar behind it."""

    left: int
    title: str
    hint: str
    primary: Callable[[RoundMetrics], float]
    secondary: Callable[[RoundMetrics], float]
    format_label: Callable[[RoundMetrics], str]


_PANELS = (
    _Panel(
        _LABELS, "Tasks per second", "more is better",
        lambda metrics: metrics.tasks_per_s, lambda _: 0.0, lambda metrics: f"{metrics.tasks_per_s:,.0f}",
    ),
    _Panel(
        _LABELS + _PANEL + _GAP, "Start of a task at idle, ms", "p50, paler p99; less is better",
        lambda metrics: metrics.start_p50_ms, lambda metrics: metrics.start_p99_ms,
        lambda metrics: f"{metrics.start_p50_ms:.1f} / {metrics.start_p99_ms:.1f}",
    ),
)  # fmt: skip


def render_svg(rows: Sequence[SystemResult]) -> str:
    """Return the SVG document. Warrener comes first, and systems without results are omitted."""
    displayed = [(row, row.medians) for row in sorted(rows, key=lambda row: row.system is not WARRENER)]
    drawn = [(row, medians) for row, medians in displayed if medians is not None]
    height = _TOP + _STEP * len(drawn) + _FOOTER
    opening = (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {_WIDTH} {height}" width="{_WIDTH}" height="{height}"'
        f' role="img" aria-label="{escape(_format_alt_text(drawn))}" font-family="{_FONT}" font-size="13">'
    )
    lines = [
        opening,
        f"<style>{_format_style(_LIGHT)} @media (prefers-color-scheme: dark) {{ {_format_style(_DARK)} }}</style>",
        f'<rect class="page" x="0.5" y="0.5" width="{_WIDTH - 1}" height="{height - 1}" rx="8"/>',
        *_render_labels(drawn),
        *(line for panel in _PANELS for line in _render_bars(panel, drawn)),
        *(
            f'<text class="faint" x="20" y="{height - _FOOTER + 24 + 17 * number}" font-size="12">{note}</text>'
            for number, note in enumerate(_NOTES)
        ),
        "</svg>",
    ]
    return "\n".join(lines) + "\n"


def _render_labels(drawn: Sequence[tuple[SystemResult, RoundMetrics]]) -> Iterator[str]:
    for number, (row, _) in enumerate(drawn):
        middle = _TOP + _STEP * number + _BAR / 2
        weight = ' font-weight="600"' if row.system is WARRENER else ""
        yield f'<text class="text" x="20" y="{middle:g}"{weight}>{escape(row.system.title)}</text>'
        label = escape(row.system.persists_label)
        yield f'<text class="faint" x="20" y="{middle + 13:g}" font-size="11">{label}</text>'


def _render_bars(panel: _Panel, drawn: Sequence[tuple[SystemResult, RoundMetrics]]) -> Iterator[str]:
    maximum = max((max(panel.primary(metrics), panel.secondary(metrics)) for _, metrics in drawn), default=1.0) or 1.0
    scale = (_PANEL - _VALUE_LABEL_WIDTH) / maximum
    bottom = _TOP + _STEP * len(drawn) - (_STEP - _BAR) / 2
    yield f'<text class="text" x="{panel.left}" y="34" font-size="14" font-weight="600">{panel.title}</text>'
    yield f'<text class="faint" x="{panel.left}" y="52" font-size="12">{panel.hint}</text>'
    yield f'<line class="axis" x1="{panel.left}" x2="{panel.left}" y1="{_TOP - 6}" y2="{bottom:g}"/>'
    for number, (row, metrics) in enumerate(drawn):
        top, kind = _TOP + _STEP * number, "ours" if row.system is WARRENER else "other"
        primary, secondary = panel.primary(metrics) * scale, panel.secondary(metrics) * scale
        if secondary:
            size = f'width="{secondary:.1f}" height="{_BAR}"'
            yield f'<rect class="{kind}-far" x="{panel.left}" y="{top}" {size} rx="2"/>'
        yield f'<rect class="{kind}" x="{panel.left}" y="{top}" width="{primary:.1f}" height="{_BAR}" rx="2"/>'
        end = panel.left + max(primary, secondary) + 7
        yield f'<text class="text" x="{end:.1f}" y="{top + 15}">{panel.format_label(metrics)}</text>'


def _format_alt_text(drawn: Sequence[tuple[SystemResult, RoundMetrics]]) -> str:
    return "; ".join(
        f"{row.system.title}: {metrics.tasks_per_s:,.0f} tasks per second, start after {metrics.start_p50_ms:.1f} ms"
        for row, metrics in drawn
    )


def _format_style(colours: dict[str, str]) -> str:
    return " ".join(f".{name} {{ {style}; }}" for name, style in colours.items())
