"""Tests for creating a group's driver from its configuration."""

from __future__ import annotations

from pathlib import Path

import pytest

from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
from warrener_plugins.autoscaler.config import ProcessDriverConfig, ScalingGroupConfig
from warrener_plugins.autoscaler.drivers import create_driver


def test_multi_kind_worker_needs_one_slot_per_kind(tmp_path: Path) -> None:
    group = ScalingGroupConfig(serves=("env", "stage", "job"), maximum=3, processes=ProcessDriverConfig())
    with pytest.raises(
        InvalidSettingsError, match=r"^groups\.work: a worker of 3 kinds needs one slot per kind, but has 2; "
    ):
        create_driver("work", group, Settings(state=tmp_path, slots=2))
    create_driver("work", group, Settings(state=tmp_path, slots=3))
    own = group.model_copy(update={"processes": ProcessDriverConfig(argv=("my-worker",))})
    create_driver("work", own, Settings(state=tmp_path, slots=2))
