"""Tests for parsing and validating the targets file."""

from __future__ import annotations

import pytest

from warrener.core.errors import InvalidWorkflowError
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes
from warrener.workflows.targets_config import EMPTY_TARGETS_CONFIG, parse_targets_config
from warrener_services.control_plane.configuration.target_plans import apply_targets, validate_jobs

HPC = {
    "defaults": {"memory": "2GiB", "timeout": "1h"},
    "max": {"cpus": 128, "memory": "500GiB", "timeout": "2d"},
    "options": {"partition": ["batch", "gpu"], "account": ["chem1"]},
    "init": ["source /etc/profile.d/modules.sh"],
}
GROMACS = {"hpc": {"modules": ["gromacs/2024"], "argv": ["gmx"]}, "local": {"argv": ["/opt/gmx"]}}


def get_problems(value):
    with pytest.raises(InvalidWorkflowError) as wrong:
        parse_targets_config(value)
    return wrong.value.problems


def hpc(**fields):
    return get_problems({"targets": {"hpc": fields}})


def test_valid_file_is_parsed():
    found = parse_targets_config({"targets": {"hpc": HPC}, "programs": {"gromacs": GROMACS}})
    assert found.targets["hpc"].options["partition"] == ("batch", "gpu")
    assert found.targets["hpc"].default_resources == {"cpus": 1, "memory": 2 * 1024**3}
    assert found.programs["gromacs"]["local"].argv == ("/opt/gmx",)


@pytest.mark.parametrize("value", [None, {}, {"targets": {}}])
def test_empty_file_gives_empty_config(value):
    assert parse_targets_config(value) == EMPTY_TARGETS_CONFIG
    assert not parse_targets_config(value)


def test_all_problems_are_reported_together_with_locations():
    wrong = {
        "targets": {"HPC": {}, "hpc": {"defualts": {}, "options": {"partition": ["a b"]}}},
        "programs": {"gromacs": {"hcp": {"argv": []}}},
        "more": 1,
    }
    text = "\n".join(get_problems(wrong))
    for one in (
        "targets.HPC: 'HPC' is not a valid target name",
        "targets.hpc.defualts: unknown field 'defualts'; did you mean 'defaults'?",
        "targets.hpc.options: 'a b' is not a valid partition",
        "programs.gromacs.hcp: there is no target 'hcp' in targets:; did you mean 'hpc'?",
        "programs.gromacs.hcp.argv: ",
        "more: unknown field 'more'",
    ):
        assert one in text


@pytest.mark.parametrize(
    "value", ["--wrap=x", "a\n#SBATCH --uid=0", "a b", "", "a\0b", "$(id)", "x" * 257, "{{ params.p }}", "gpu\n"]
)
@pytest.mark.parametrize("option", ["partition", "qos", "account"])
def test_option_value_must_be_plain_name(option, value):
    assert get_problems({"targets": {"hpc": {"options": {option: [value]}}}})


def test_only_known_options_can_be_offered():
    (description,) = hpc(options={"uid": ["0"]})
    assert (
        description == "targets.hpc.options: there is no option 'uid'; pass it for the whole run with --batch-options"
    )
    assert hpc(options={"partition": []})


@pytest.mark.parametrize("module", ["a; rm -rf ~", "-f", "a b", "a'b", "$(id)", "a\nb", "a//b", "/a", "a/", "a:b", ""])
def test_module_name_cannot_contain_shell_syntax(module):
    programs = {"p": {"local": {"argv": ["p"], "modules": [module]}}}
    (description,) = get_problems({"programs": programs})
    assert description.startswith("programs.p.local.modules")


@pytest.mark.parametrize("line", ["a\nb", "a\rb", "a\x1b[2Jb", "", " ", "x" * 501])
def test_init_command_must_be_single_printable_line(line):
    assert hpc(init=[line])[0].startswith("targets.hpc.init[0]: ")


def test_connection_field_error_points_to_worker_setting():
    (description,) = hpc(reach={"ssh": "login.example.org"})
    assert "WARRENER_TARGET" in description


def test_maximum_requires_default_that_does_not_exceed_it():
    (description,) = hpc(max={"memory": "4GiB"})
    assert description == (
        "targets.hpc: max.memory requires defaults.memory; otherwise a job that does not set it would have no limit"
    )
    assert hpc(max={"timeout": "1h"}, defaults={"timeout": "2h"}) == (
        "targets.hpc: defaults.timeout is more than max.timeout",
    )


@pytest.mark.parametrize("value", [[], "x", 3, {"targets": []}, {"targets": {"a": []}}, {"programs": {"p": 1}}])
def test_malformed_structure_is_rejected(value):
    assert get_problems(value)


def test_file_size_is_limited():
    many = {f"t{n}": {"init": ["x" * 500] * 20} for n in range(30)}
    assert get_problems({"targets": many}) == ("the targets file: is larger than 256 KiB",)


@pytest.mark.parametrize(
    "task", [{"environment": {"pip": [], "target": "hcp"}}, {"argv": ["a"], "pip": [], "target": "hcp"}]
)
def test_unknown_target_of_an_environment_is_reported_once(task):
    definition = WorkflowDefinition.parse({"workflow": "w", "tasks": {"t": task}})
    config = parse_targets_config({"targets": {"hpc": {}}})
    with pytest.raises(InvalidWorkflowError, match="there is no target 'hcp'") as caught:
        apply_targets(definition.plan({}, run=RunAttributes("0123456789abcdef", "me")), config)
    assert len(caught.value.problems) == len([*validate_jobs(definition, config)]) == 1
