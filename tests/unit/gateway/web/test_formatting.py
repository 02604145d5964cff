"""The conversion of API values into what the pages display."""

from __future__ import annotations

import json
import re
import subprocess
from datetime import UTC, datetime
from pathlib import Path

import pytest
from bs4 import BeautifulSoup
from hypothesis import given
from hypothesis import strategies as st

from warrener.api.runs import AuditEntryView, RunDetailView
from warrener.formats.redaction import redact_param, redact_secrets
from warrener.model.run_states import RunState
from warrener.model.task_states import TaskState
from warrener_services.gateway.web import formatting
from warrener_services.gateway.web.charts import common as charts
from warrener_services.gateway.web.pages.run import list_overrides
from warrener_services.gateway.web.pages.runs import RunFilters
from warrener_services.gateway.web.static_files import load_static_files

NOW = datetime(2026, 3, 4, tzinfo=UTC)
TEMPLATES = [path.read_text() for path in Path(formatting.__file__).with_name("templates").rglob("*.html")]


@given(st.dictionaries(st.sampled_from(TaskState), st.integers(0, 10**6)), st.integers(0, 10**6))
def test_bar_shows_every_state_without_overlap(counts, total):
    parts = formatting.split_bar(counts, total)
    assert {part.state for part in parts} == {state for state, number in counts.items() if number} - {"waiting"}
    end = 0.0
    for part in parts:
        assert part.start == pytest.approx(end, abs=0.02)
        assert part.width >= 1
        end = part.start + part.width
    is_full = parts and not counts.get("waiting") and total <= sum(counts.values())
    assert end == pytest.approx(100, abs=0.02) if is_full else end < 99


@given(st.lists(st.sampled_from(["`", "<b>", "&amp;", '"', "a", " ", "\x1b[31m", "\ud800"])).map("".join))
def test_prose_has_no_markup_other_than_code(text):
    html = formatting.format_prose(text)
    assert {element.name for element in BeautifulSoup(html, "html.parser").find_all()} <= {"code"}
    assert b"\x1b" not in html.encode()


def test_exact_json_is_neither_shortened_nor_cleaned():
    value = ["x" * 50_000, "\u202e\x1b"]
    assert json.loads(formatting.format_json(value, max_chars=None)) == value
    assert len(formatting.format_json(value)) <= 20_000


def test_every_state_has_an_icon_and_a_colour():
    files = load_static_files()
    for state in (*TaskState, *RunState, "cached", "paused"):
        assert f'id="icon-{state}"'.encode() in files["icons.svg"]
        assert re.search(rf"\.state-{state}\b", files["app.css"].decode())
    assert {*TaskState} <= {*formatting.STATE_ORDER}


def test_templates_use_only_existing_icons():
    used = {name for text in TEMPLATES for name in re.findall(r'\bicon\("([\w-]+)"\)', text)}
    assert used
    assert used <= {*re.findall(r'id="icon-([\w-]+)"', load_static_files()["icons.svg"].decode())}


def test_override_ends_when_its_task_is_rerun_in_full():
    def entry(action, task, problem=None, **options):
        return AuditEntryView(run="r", action=action, at=NOW, detail={"tasks": [task], **options}, problem=problem)

    log = [
        entry("skip", "a"),
        entry("skip", "b"),
        entry("skip", "c", problem="it is running"),
        entry("rerun", "d", skip_downstream=True),
        entry("rerun", "a"),
        entry("rerun", "b", problem="it is running"),
    ]
    run = RunDetailView(id="r", workflow="w", owner="o", key="k", state="running", accepted_at=NOW, audit_log=log)
    assert list_overrides(run) == [log[1], log[3]]


def test_command_from_a_link_has_no_control_characters_and_keeps_its_arguments():
    tags = ["it's plain", "\x03touch pwned\n", "\x1b[201~'; echo é\\", "\u202eabc"]
    command = RunFilters({"tag": tags}).format_command()
    assert command.isprintable()
    printed = subprocess.run(["bash", "-c", rf"printf '%s\0' {command}"], capture_output=True, check=True).stdout
    assert printed.decode().split("\0")[3::2] == tags


@given(st.integers(1, 60), st.sampled_from(["https://ada:QQQQQQQQ@host/a", "get[https://host/a?signature=QQQQQQQQ]"]))
def test_shortened_url_has_no_secret_wherever_it_is_cut(length, url):
    assert "Q" not in formatting.shorten(url, length) + charts.shorten(url, 8 * length, 13)


def test_templates_do_not_redact_what_the_browser_submits_or_copies():
    values = [found for text in TEMPLATES for found in re.findall(r' (?:value|data-copy)="\{\{(.*?)\}\}', text)]
    assert values
    assert [value for value in values if not value.endswith("| exact ")] == []


@pytest.mark.parametrize(
    ("name", "expected"),
    [("secreted", "IL6"), ("secretome_size", "IL6"), ("secretIngest", "***"), ("secretOmega", "***")],
)
def test_only_whole_words_are_exempt_from_hiding_a_secret(name: str, expected: str) -> None:
    assert (redact_param(name, "IL6"), redact_secrets(f"{name}=IL6")) == (expected, f"{name}={expected}")
