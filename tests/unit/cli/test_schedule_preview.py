"""Tests for `warrener workflows schedules preview`, using schedules taken from other projects."""

from __future__ import annotations

import json
import re
from datetime import datetime
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from warrener.core.errors import InvalidRequestError
from warrener.formats.durations import parse_duration
from warrener.workflows.yaml_reader import parse_yaml
from warrener_services.cli.__main__ import app

CASES = parse_yaml(Path(__file__).with_name("third_party_schedules.yaml").read_text(), "cases")[0]


def preview(*args: str) -> Any:
    return CliRunner().invoke(app, ["workflows", "schedules", "preview", *args], catch_exceptions=False)


@pytest.mark.sampled
@pytest.mark.parametrize("case", CASES, ids=lambda case: f"{case.get('cron')} {case.get('zone', '')}")
def test_schedule_from_other_project_fires_at_intended_times(case: dict[str, Any]) -> None:
    lines = [case["cron"]] if isinstance(case.get("cron"), str) else case.get("cron", [])
    args = [f"--cron={line}" for line in lines] or [f"--every={case['every']}"]
    args += [f"--{name}={case[name]}" for name in ("zone", "days", "from", "to", "anchor") if name in case]
    if "refused" in case:
        with pytest.raises(InvalidRequestError, match=re.escape(case["refused"])):
            preview(*args)
        return
    result = preview(*args, "--json")
    occurrences = [item.removesuffix(":00Z") + "Z" for item in json.loads(result.stdout)["occurrences"]]
    found = {"fires": occurrences, "count": len(occurrences), "first": occurrences[0], "last": occurrences[-1]}
    assert found | case == case | found
    assert ("warning" in result.stderr) == case.get("warned", False)
    if "every" in case:
        assert {b - a for a, b in pairwise(map(datetime.fromisoformat, occurrences))} == {parse_duration(case["every"])}


def test_preview_uses_time_zone_of_file_and_includes_end_date(tmp_path: Path) -> None:
    file = tmp_path / "w.yaml"
    file.write_text("{workflow: w, schedule: {cron: 30 2 * * *, zone: Europe/Berlin}, tasks: {a: {argv: [a]}}}")
    assert preview(str(file), "--from=2026-03-28", "--to=2026-03-29").stdout.splitlines() == [
        "2026-03-28T01:30:00Z  Sat 2026-03-28 02:30 CET",
        "2026-03-29T01:00:00Z  Sun 2026-03-29 03:00 CEST",
    ]


@pytest.mark.parametrize(
    ("args", "description"),
    [
        ([], "either a workflow FILE"),
        (["w.yaml", "--zone=UTC"], "either a workflow FILE"),
        (["--every=1h", "--to=soon"], "is not a valid date or time"),
        (["--every=1h", "--to=2001-01-01"], "is earlier than"),
        (["--every=1h", "--zone=Europe/Berln"], "--zone: .* 'Europe/Berlin'"),
    ],
)
def test_invalid_options_are_rejected_with_reason(args: list[str], description: str) -> None:
    with pytest.raises(InvalidRequestError, match=description):
        preview(*args)
