"""The selection of the Slurm and SSH plug-ins, and the settings that they reject."""

from __future__ import annotations

import pytest

from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
from warrener.targets.provider import LocalTargetProvider
from warrener.worker.targets import create_provider
from warrener_plugins.hpc.providers import BatchTargetProvider, SshTargetProvider


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ({}, LocalTargetProvider),
        ({"target": "slurm"}, BatchTargetProvider),
        ({"target": "ssh://hpc/scratch"}, SshTargetProvider),
        ({"target": "slurm+ssh://hpc/scratch"}, SshTargetProvider),
    ],
)
def test_settings_select_provider(values: dict[str, str], expected: type) -> None:
    assert type(create_provider(Settings(**values))) is expected


@pytest.mark.parametrize(
    ("values", "advice"),
    [
        ({"target": "ssh:///scratch"}, "ssh://HOST"),
        ({"target": "slurm://hpc"}, "ssh://HOST"),
        ({"target": "ssh"}, "ssh://HOST"),
    ],
)
def test_invalid_target_is_explained(values: dict[str, str], advice: str) -> None:
    with pytest.raises(InvalidSettingsError, match=advice):
        create_provider(Settings(**values))
