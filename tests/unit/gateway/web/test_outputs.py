"""How pages display the outputs of tasks."""

from __future__ import annotations

import json

import pytest

from warrener.api.tasks import OutputPreviewView
from warrener_services.gateway.web.outputs import format_output, format_output_preview

DIGEST = "d" * 64
DAY = {"$type": "date", "value": "2026-12-30"}
FILE = {"$type": "file", "value": {"$type": "stored", "value": DIGEST, "format": "file", "name": "report.txt"}}
NESTED = {"day": DAY, "pair": {"$type": "tuple", "value": [FILE, DAY]}, "map": {"$type": "dict", "value": [[1, DAY]]}}


def test_typed_values_are_plain_and_files_have_their_names() -> None:
    text, files = format_output(NESTED)
    assert json.loads(text) == {"day": "2026-12-30", "pair": ["report.txt", "2026-12-30"], "map": {"1": "2026-12-30"}}
    assert files == {f".values/{DIGEST}/report.txt": "report.txt"}
    assert format_output(FILE) == ("", files)
    assert format_output({"$type": "file", "value": {"value": "..", "name": "x"}}) == ('"<file>"', {})


@pytest.mark.parametrize("output", [DAY, FILE, NESTED, [NESTED, NESTED]])
def test_preview_has_no_tags_wherever_it_is_cut_off(output: object) -> None:
    text = json.dumps(output, separators=(",", ":"))
    for length in range(1, len(text) + 1):
        formatted = format_output_preview(OutputPreviewView(text=text[:length], length=len(text)))
        assert "$type" not in formatted.text
        assert "without a preview" not in formatted.text
        assert {*formatted.files.values()} <= {"report.txt"}
    assert formatted == format_output(output)
