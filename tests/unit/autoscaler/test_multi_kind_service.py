"""Tests for parsing the `--kinds` option."""

from __future__ import annotations

import pytest

from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
from warrener_plugins.autoscaler.multi_kind_service import create_multi_kind_worker, parse_kinds
from warrener_plugins.autoscaler.multi_kind_worker import REBALANCE_COOLDOWN
from warrener_plugins.autoscaler.queue_slot_shifting import SlotBounds


def test_kinds_have_optional_slot_bounds() -> None:
    assert parse_kinds("env, stage:2,job:0-8", []) == {
        "env": SlotBounds(),
        "stage": SlotBounds(2),
        "job": SlotBounds(0, 8),
    }


def test_apps_are_served_even_if_not_listed_in_kinds() -> None:
    assert parse_kinds("job,images:2-4", ["images", "text"]) == {
        "job": SlotBounds(), "call.images": SlotBounds(2, 4), "call.text": SlotBounds(),
    }  # fmt: skip


@pytest.mark.parametrize(
    ("text", "description"),
    [
        ("jobs", "there is no kind 'jobs', only env"),
        ("job:", "'job:' is not valid; write a kind, optionally with its minimum and maximum slots"),
        ("job:4-x", "'job:4-x' is not valid"),
        ("job,env,job", "job is listed twice"),
        (" , ", "specify at least one kind"),
    ],
)
def test_invalid_kinds_error_describes_problem(text: str, description: str) -> None:
    with pytest.raises(InvalidSettingsError) as caught:
        parse_kinds(text, [])
    assert description in str(caught.value)


def test_fewer_slots_than_kinds_is_rejected_only_if_set_explicitly() -> None:
    with pytest.raises(
        InvalidSettingsError, match=r"WARRENER_SLOTS: the kinds' minimums add up to 3 slots, but the worker has 2;"
    ):
        create_multi_kind_worker("env,stage,job", [], REBALANCE_COOLDOWN, Settings(slots=2))
    create_multi_kind_worker(
        "env,stage,job", [], REBALANCE_COOLDOWN, Settings.model_construct(slots=2, _fields_set=set())
    )
