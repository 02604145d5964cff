"""The selection of the Slurm and SSH plug-ins, and the settings that they reject."""

from __future__ import annotations

import pytest

from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
from warrener.targets.provider import LocalTargetProvider
from warrener_plugins.hpc.providers import SlurmTargetProvider, SshTargetProvider
from warrener_services.job_submission.factory import create_provider


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ({}, LocalTargetProvider),
        ({"batch_system": "slurm"}, SlurmTargetProvider),
        ({"target_url": "ssh://hpc/scratch"}, SshTargetProvider),
        ({"target_url": "ssh://hpc/scratch", "batch_system": "slurm"}, SshTargetProvider),
    ],
)
def test_settings_select_provider(values: dict[str, str], expected: type) -> None:
    assert type(create_provider(Settings(**values))) is expected


@pytest.mark.parametrize(
    ("values", "variable"),
    [
        ({"target_url": "ssh://hpc"}, "TARGET_URL"),
        ({"target_url": "ssh:///scratch"}, "TARGET_URL"),
        ({"target_url": "slurm://hpc"}, "TARGET_URL"),
        ({"batch_system": "ssh"}, "TARGET_URL"),
        ({"target_url": "ssh://hpc/scratch", "batch_system": "pbs"}, "BATCH_SYSTEM"),
    ],
)
def test_invalid_setting_is_named(values: dict[str, str], variable: str) -> None:
    with pytest.raises(InvalidSettingsError, match=f"^WARRENER_{variable}: "):
        create_provider(Settings(**values))
