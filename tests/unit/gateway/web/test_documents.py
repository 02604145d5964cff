"""Which file is a run's main report, and what is made of hostile documents."""

from __future__ import annotations

import pytest

from warrener_services.gateway.web.documents import insert_at_start, render_markdown, sort_reports


def test_main_report_is_chosen_by_depth_then_name_then_type() -> None:
    expected = ["index.html", "report.pdf", "a.HTML", "README.md", "qc/index.html"]
    assert sort_reports(["plot.png", *reversed(expected)]) == expected


@pytest.mark.parametrize(
    "text",
    [
        "[" * 100_000,
        ("|a" * 300 + "\n" + "|-" * 300 + "\n" + "a\n" * 200 + "\n") * 50,
        f"[a]: {'b' * 50_000}\n\n{'[a] ' * 999}",
    ],
    ids=["brackets", "cells", "references"],
)
def test_markdown_that_takes_too_much_work_is_shown_as_text(text: str) -> None:
    html = render_markdown(f"{text}\n\n<b>", "a.md", str, str)
    assert html.endswith(f"<pre>{text}\n\n&lt;b&gt;</pre>")


@pytest.mark.parametrize("prolog", [b"", b"<!DOCTYPE html>", b"\xef\xbb\xbf\n<!-- a > b -->\n<!doctype html>"])
def test_inserted_script_does_not_displace_the_doctype(prolog: bytes) -> None:
    assert insert_at_start(prolog + b"<html>", b"<script>") == prolog + b"<script><html>"
