"""Tests for the autoscaler's configuration file. Errors give the line and suggest the nearest known field."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

import pytest

from warrener.core.errors import InvalidSettingsError
from warrener_plugins.autoscaler.config import AutoscalerConfig, ProcessDriverConfig, read_autoscaler_config

GOOD = """\
every: 500ms
groups:
  jobs:
    serves: job
    maximum: 4
    slots: 2
    clear_backlog_within: 1m
    processes:
  images:
    serves: [call.images, call.text]
    site: east
    minimum: 1
    maximum: 3
    max_wait: 10s
    compose: {service: images, directory: /srv}
"""


def read(tmp_path: Path, text: str) -> AutoscalerConfig:
    path = tmp_path / "autoscaler.yaml"
    path.write_text(text)
    return read_autoscaler_config(path)


def test_valid_config_is_parsed(tmp_path: Path) -> None:
    rules = read(tmp_path, GOOD)
    assert rules.every == timedelta(seconds=0.5)
    jobs, images = rules.groups["jobs"], rules.groups["images"]
    assert (jobs.serves, jobs.processes) == (("job",), ProcessDriverConfig())
    assert images.serves == ("call.images", "call.text")
    rule = images.build_policy(8)
    assert (rule.minimum, rule.slots, rule.clear_backlog_within_s, rule.max_wait_s) == (1, 8, 30, 10)


def test_example_config_is_valid() -> None:
    assert read_autoscaler_config(Path(__file__).parents[3] / "examples" / "autoscaler.yaml").groups


@pytest.mark.parametrize(
    ("old", "new", "description"),
    [
        ("maximum: 4", "maximun: 4", "autoscaler.yaml:3: groups.jobs: the field 'maximum' is missing"),
        ("maximum: 4", "maximun: 4", "unknown field 'maximun'; did you mean 'maximum'?"),
        ("directory: /srv", "directry: /srv", ("groups.images.compose.directry: unknown field 'directry'; "
"did you mean 'directory'?")),
        ("every: 500ms", "evry: 500ms", "unknown field 'evry'; did you mean 'every'?"),
        ("serves: job", "serves: jobs", "serves: there is no task queue 'jobs'; write env, stage, job, or call.APP"),
        ("serves: job", "serves: [job, job]", "serves: job is listed twice"),
        ("    processes:\n", "", ("a group needs exactly one of processes, compose and command to start its workers; "
"it has none")),
        ("processes:", "processes: {}\n    command: {argv: [x], count: [y]}", "it has processes and command"),
        ("processes:", "command: {argv: [x]}", "groups.jobs.command: count is missing: add a command that prints the"),
        ("minimum: 1", "minimum: 9", "minimum 9 is more than maximum 3; swap them"),
        ("clear_backlog_within: 1m", "clear_backlog_within: soon", "'soon' is not a duration"),
        ("serves: job", "serves: call.x", "a group that serves calls needs argv"),
        ("  images:", "  Images:", "a group's name must have 1 to 24 characters from a-z"),
        (
            "serves: [call.images, call.text]\n    site: east", "serves: job",
            "autoscaler.yaml:10: groups.images.serves: the group jobs already serves job at the same site",
        ),
        ("groups:", "groups", "a colon or the space after it is missing"),
        (GOOD, "", "expected a mapping with the key groups"),
        (GOOD, "groups: {}", "groups: must not be empty"),
    ],
)  # fmt: skip
def test_invalid_config_error_describes_problem(tmp_path: Path, old: str, new: str, description: str) -> None:
    with pytest.raises(InvalidSettingsError) as caught:
        read(tmp_path, GOOD.replace(old, new))
    assert description in str(caught.value)


def test_groups_of_different_pools_may_serve_the_same_queue(tmp_path: Path) -> None:
    text = GOOD.replace("serves: [call.images, call.text]\n    site: east", "serves: job\n    pool: lab")
    assert [(group.pool, group.serves) for group in read(tmp_path, text).groups.values()] == [
        ("default", ("job",)),
        ("lab", ("job",)),
    ]


def test_error_names_missing_file(tmp_path: Path) -> None:
    with pytest.raises(InvalidSettingsError, match=r"nowhere\.yaml: cannot be read: No such file"):
        read_autoscaler_config(tmp_path / "nowhere.yaml")
