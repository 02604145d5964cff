"""Tests for parsing the `--kinds` option."""

from __future__ import annotations

import pytest

from warrener.core.errors import InvalidSettingsError
from warrener_services.cli.launch.multi_kind_worker import parse_kinds


def test_kinds_without_a_number_have_the_default_slots() -> None:
    assert parse_kinds("env, stage:2,job:8", [], 4) == {"env": 4, "stage": 2, "job": 8}


def test_apps_are_served_even_if_not_listed_in_kinds() -> None:
    assert parse_kinds("job,images:2", ["images", "text"], 4) == {"job": 4, "call.images": 2, "call.text": 4}


@pytest.mark.parametrize(
    ("text", "description"),
    [
        ("jobs", "there is no kind 'jobs', only env"),
        ("job:", "'job:' is not valid"),
        ("job:0", "'job:0' is not valid"),
        ("job:2-8", "'job:2-8' is not valid; write a kind, optionally with a fixed number of slots"),
        ("job,env,job", "job is listed twice"),
        (" , ", "specify at least one kind"),
    ],
)
def test_invalid_kinds_error_describes_problem(text: str, description: str) -> None:
    with pytest.raises(InvalidSettingsError) as caught:
        parse_kinds(text, [], 4)
    assert description in str(caught.value)
