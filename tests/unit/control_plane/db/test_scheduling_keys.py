"""Tests for the stored form of scheduling keys."""

from __future__ import annotations

import pytest

from warrener.model.resources import ResourceVector
from warrener.model.site_location import SiteLocation
from warrener.model.task_queues import TaskQueue
from warrener.scheduling.limits import LimitUse
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener_services.control_plane.db.scheduling_keys import decode_scheduling_key, encode_scheduling_key

JOB = SchedulingKey(TaskQueue("job"))


def test_ordinary_key_is_stored_as_its_task_queue() -> None:
    assert encode_scheduling_key(JOB) == "job"


@pytest.mark.parametrize(
    "name", [name for name in SchedulingKey._field_defaults if name not in ("run_location", "limits")]
)
def test_every_field_survives_a_round_trip(name: str) -> None:
    value = {str: "x", int: 2, bool: True, ResourceVector: ResourceVector(4, 0, 0, 1)}[type(getattr(JOB, name))]
    key = JOB._replace(**{name: value})
    assert decode_scheduling_key(encode_scheduling_key(key)) == key


@pytest.mark.parametrize("location", [SiteLocation("north"), SiteLocation("north", "k7f2")])
def test_run_location_survives_a_round_trip(location: SiteLocation) -> None:
    key = JOB._replace(run_location=location)
    assert decode_scheduling_key(encode_scheduling_key(key)) == key


@pytest.mark.parametrize("owner", ["ada@example.org", "a;p9", "a%40b", "a?b/c"])
def test_separators_in_an_owner_do_not_change_other_fields(owner: str) -> None:
    key = JOB._replace(limits=(LimitUse("licence", 1),), site="west", owner=owner)
    assert decode_scheduling_key(encode_scheduling_key(key)) == key


@pytest.mark.parametrize("text", ["job?px", "job?z1", "job?n1.2.3.4.5.6", "job?", "job?d;p9", "job?sa~b~c", "a*x@job"])
def test_invalid_key_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="is invalid"):
        decode_scheduling_key(text)


def test_limits_survive_a_round_trip() -> None:
    key = JOB._replace(limits=(LimitUse("licence", 1), LimitUse("tape", 2), LimitUse("writer", 3, "task")))
    assert encode_scheduling_key(key) == "licence,tape*2,writer*3!task@job"
    assert decode_scheduling_key(encode_scheduling_key(key)) == key
