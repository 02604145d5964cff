"""Tests for the setting `pilots` and the flag `--pilots`."""

from __future__ import annotations

from pathlib import Path

import pytest

from warrener.config.config_file import load_configuration
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
from warrener.local.embedded import PilotsFlag, apply_target_flags, connect
from warrener.model.pilots import PilotConfig
from warrener_services.cli.launch.target_workers import get_target_name


@pytest.mark.parametrize(
    ("setting", "flag", "expected"),
    [
        ('""', None, None),
        ("2", None, PilotConfig(2)),
        ("{cpus = 32}", None, PilotConfig(4, cpus=32)),
        ('{max = 2, time = "2h"}', 0, None),
        ('{max = 2, time = "2h"}', "8", PilotConfig(8, time_s=7200)),
        ("{max = 2, cpus = 32}", {"cpus": 8}, PilotConfig(2, cpus=8)),
        ("{max = 0, cpus = 32}", "gpus=1", PilotConfig(4, cpus=32, gpus=1)),
        ("0", "max=3, cpus=2,memory=1GiB,gpus=1,time=1m,idle=5s", PilotConfig(3, 2, 2**30, 1, 60, 5)),
    ],
)
def test_flag_is_merged_over_the_file(
    tmp_path: Path, setting: str, flag: PilotsFlag, expected: PilotConfig | None
) -> None:
    (tmp_path / "warrener.toml").write_text(f"pilots = {setting}")
    settings = apply_target_flags(load_configuration(tmp_path).read_settings(Settings), "slurm+ssh://hpc", pilots=flag)
    assert Settings.read().replace_target_settings(settings.dump_target_settings()).pilot_config == expected


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("cpu=2", "there is no key 'cpu'; did you mean 'cpus'"),
        ("true", "write the maximum number of pilots"),
        ("cpus=1.5", "cpus: '1.5' is not a whole number"),
        ("time=59s", "time must be between 1m and 365d, not 59s"),
        ("memory=64", "memory must be between 1MiB"),
    ],
)
def test_error_names_the_source_and_the_key(text: str, message: str) -> None:
    with pytest.raises(InvalidSettingsError, match=f"^--pilots: {message}"):
        apply_target_flags(Settings.read(), "slurm", pilots=text)
    with pytest.raises(InvalidSettingsError, match=f"^WARRENER_PILOTS: {message}"):
        Settings.read(pilots=text)


@pytest.mark.parametrize("target", ["local", "ssh://hpc", "kubernetes"])
def test_other_targets_ignore_the_setting_and_reject_the_flag(target: str) -> None:
    assert apply_target_flags(Settings.read(target="slurm", pilots="4"), target).pilot_config is None
    with pytest.raises(InvalidSettingsError, match="--pilots needs a batch system"):
        apply_target_flags(Settings.read(), target, pilots=4)


def test_shared_server_rejects_the_flag(tmp_path: Path) -> None:
    (tmp_path / "warrener.toml").write_text('gateway = "http://127.0.0.1:1"\ntoken = "t"')
    with pytest.raises(InvalidSettingsError, match="does not accept --pilots"), connect(tmp_path, pilots=4):
        pass


def test_target_name_depends_on_the_pilots_but_not_on_their_spelling(tmp_path: Path) -> None:
    texts = ["", "0", "4", "max=4,idle=60s", "time=1h", "time=60m,max=4"]
    names = [get_target_name(Settings.read(state=tmp_path, target="slurm", pilots=text)) for text in texts]
    assert [names.index(name) for name in names] == [0, 0, 2, 2, 4, 4]
