"""Tests for applying the targets file to jobs: programs, options, default resources and resource limits."""

from __future__ import annotations

import json

import pytest

from warrener.core.errors import InvalidWorkflowError, TaskFailedError
from warrener.scheduling.task_policy import parse_policy
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes
from warrener.workflows.planning.unresolved_spec import resolve_spec
from warrener.workflows.spec.task_kinds import JobSpec
from warrener.workflows.targets_config import EMPTY_TARGETS_CONFIG, parse_targets_config
from warrener_services.control_plane.configuration.target_plans import apply_targets, validate_jobs

GIB = 1024**3
TARGETS_CONFIG = parse_targets_config(
    {
        "targets": {
            "hpc": {
                "defaults": {"memory": "2GiB", "timeout": "1h"},
                "max": {"cpus": 16, "memory": "64GiB", "timeout": "2d"},
                "options": {"partition": ["cpu", "gpu"]},
                "init": ["source modules.sh"],
            },
            "plain": {},
        },
        "programs": {
            "gromacs": {"hpc": {"modules": ["gromacs/2024"], "argv": ["gmx"]}, "local": {"argv": ["/opt/gmx", "-q"]}}
        },
    }
)


def planned(job, config=TARGETS_CONFIG, *, given=None, **fields):
    params = dict.fromkeys(given or {}, "")
    definition = WorkflowDefinition.parse({"workflow": "w", "params": params, "tasks": {"t": {**job, **fields}}})
    return apply_targets(definition.plan(given or {}, run=RunAttributes("0123456789abcdef", "me")), config).tasks[0]


def get_problems(job, config=TARGETS_CONFIG, **fields):
    with pytest.raises(InvalidWorkflowError) as wrong:
        planned(job, config, **fields)
    return wrong.value.problems


def test_program_is_resolved_to_its_command_on_target():
    task = planned(
        {"program": "gromacs", "args": ["mdrun", 3], "target": "hpc", "target_options": {"partition": "gpu"}}
    )
    spec = JobSpec.model_validate(json.loads(task.spec_json))
    assert spec.argv == ("gmx", "mdrun", "3")
    assert spec.setup is not None
    assert (spec.setup.init, spec.setup.modules) == (("source modules.sh",), ("gromacs/2024",))
    assert spec.target_options == {"partition": "gpu"}
    assert (spec.program, spec.args) == (None, ())


@pytest.mark.parametrize("target", [{}, {"target": "local"}])
def test_program_can_be_defined_for_default_target(target):
    task = planned({"program": "gromacs", **target})
    assert task.spec["argv"] == ["/opt/gmx", "-q"]
    assert task.scheduling_key.task_queue == "job"


def test_target_defaults_fill_unset_resources():
    task = planned({"argv": ["a"], "target": "hpc", "resources": {"cpus": 4}})
    assert task.spec["resources"] == {"cpus": 4, "memory": 2 * GIB}
    assert task.policy.timeout_s == 3600
    assert task.policy.model_dump() == parse_policy(task.policy.text).model_dump()


def test_plan_is_unchanged_without_targets_file():
    definition = WorkflowDefinition.parse({"workflow": "w", "tasks": {"t": {"argv": ["a"], "target": "any"}}})
    plan = definition.plan({}, run=RunAttributes("0123456789abcdef", "me"))
    assert apply_targets(plan, EMPTY_TARGETS_CONFIG) == plan
    assert apply_targets(plan, EMPTY_TARGETS_CONFIG).tasks[0] is plan.tasks[0]


@pytest.mark.parametrize(
    ("job", "description"),
    [
        ({"argv": ["a"], "target": "hcp"}, ("target: there is no target 'hcp' in this installation; "
"did you mean 'hpc'?")),
        ({"program": "gromax"}, ("program: there is no program 'gromax' in this installation; "
"did you mean 'gromacs'?")),
        ({"program": "gromacs", "target": "plain"}, ("program: gromacs is available on hpc and local, "
"not on plain")),
        (
            {"argv": ["a"], "target": "hpc", "target_options": {"partition": "gpuu"}},
            ("target_options.partition: jobs on hpc cannot use the partition 'gpuu'; allowed values: cpu, gpu; "
"did you mean 'gpu'?"),
        ),
        (
            {"argv": ["a"], "target": "hpc", "target_options": {"qos": "high"}},
            ("target_options.qos: jobs on hpc cannot set qos; it offers partition. "
"An admin can add `options: {qos: [high]}` "
"under `targets: hpc:` in the targets file, and apply it with `warrener admin apply FILE`"),
        ),
        (
            {"argv": ["a"], "target": "hpc", "resources": {"memory": "65GiB"}},
            "resources.memory: 65 GiB exceeds the maximum per job on hpc: 64 GiB",
        ),
        (
            {"argv": ["a"], "target": "hpc", "resources": {"cpus": 17}},
            "resources.cpus: 17 exceeds the maximum per job on hpc: 16",
        ),
    ],
)  # fmt: skip
def test_request_that_target_cannot_satisfy_is_rejected_with_location(job, description):
    assert get_problems(job) == (f"tasks.t.{description}",)


def test_any_option_is_accepted_only_where_that_is_allowed():
    job = {"argv": ["a"], "target_options": {"partition": "main"}}
    task = planned(job, parse_targets_config({"allow_any_options": True}))
    assert JobSpec.model_validate(json.loads(task.spec_json)).target_options == {"partition": "main"}
    (problem,) = get_problems(job, EMPTY_TARGETS_CONFIG)
    assert "`options: {partition: [main]}` under `targets: local:`" in problem


def test_timeout_over_time_limit_of_target_is_rejected():
    description = "tasks.t.timeout: 3d exceeds the time limit on hpc: 2d"
    assert get_problems({"argv": ["a"], "target": "hpc"}, timeout="3d") == (description,)


def test_time_limit_bounds_sum_of_all_job_steps():
    job = {
        "argv": ["a"],
        "target": "hpc",
        "after": {"argv": ["b"], "timeout": "1d5m"},
        "checkpoint": {"stop_grace_period": "61m"},
    }
    assert planned(job, timeout="23h")
    assert get_problems(job, timeout="1d") == (
        (
            "tasks.t: timeout (1d), after.timeout and checkpoint.stop_grace_period together are 1h over the "
            "time limit "
            "on hpc (2d); lower one of them"
        ),
    )


def test_default_step_timeouts_do_not_count_towards_time_limit():
    assert planned({"argv": ["a"], "target": "hpc", "after": {"argv": ["b"]}, "checkpoint": {}}, timeout="2d")


def test_default_timeout_and_parameters_count_towards_the_sum():
    job = {"argv": ["a"], "target": "hpc", "after": {"argv": ["b"], "timeout": "{{ params.time }}"}}
    assert planned(job, given={"time": "47h"})
    assert "lower one of them" in get_problems(job, given={"time": "48h"})[0]


def test_timeout_growth_leaves_time_for_other_job_steps():
    job = {"argv": ["a"], "target": "hpc", "after": {"argv": ["b"], "timeout": "1d5m"}}
    task = planned(job, timeout="1h", retries={"count": 9, "grow": {"timeout": "2x"}})
    assert task.policy.retries.grow.max.timeout.total_seconds() == 24 * 3600


def test_programs_and_options_are_rejected_without_targets_file():
    (description,) = get_problems({"program": "gromacs"}, EMPTY_TARGETS_CONFIG)
    assert "`warrener admin apply`" in description
    (description,) = get_problems(
        {"argv": ["a"], "target": "hpc", "target_options": {"partition": "gpu"}}, EMPTY_TARGETS_CONFIG
    )
    assert description.startswith(
        "tasks.t.target_options.partition: jobs on hpc cannot set partition; it offers no options. "
    )
    assert "under `targets: hpc:` in the targets file" in description


def test_resource_limit_applies_to_parameter_values():
    job = {"argv": ["a"], "target": "hpc", "resources": {"memory": "{{ params.memory }}"}}
    assert planned(job, given={"memory": "4GiB"}).spec["resources"]["memory"] == 4 * GIB
    (description,) = get_problems(job, given={"memory": "1TiB"})
    assert description.startswith("tasks.t.resources.memory: 1 TiB exceeds the maximum")


def test_resource_limit_applies_to_values_resolved_at_run_time():
    tasks = {
        "first": {"argv": ["a"]},
        "then": {
            "program": "gromacs", "args": ["{{ tasks.first.output.x }}"], "target": "hpc",
                "resources": {"cpus": "{{ tasks.first.output.n }}"}
        },
    }  # fmt: skip
    plan = WorkflowDefinition.parse({"workflow": "w", "tasks": tasks}).plan(
        {}, run=RunAttributes("0123456789abcdef", "me")
    )
    unresolved = json.loads(apply_targets(plan, TARGETS_CONFIG).tasks[1].spec_json)
    body = resolve_spec(
        unresolved,
        {"first": {"state": "succeeded", "output": {"x": "$(id)", "n": 2}}},
    )
    assert body["argv"] == ["gmx", "$(id)"]
    assert body["resources"] == {"cpus": 2, "memory": 2 * GIB}
    with pytest.raises(TaskFailedError, match="resources\\.cpus: 99 exceeds the maximum per job on hpc: 16"):
        resolve_spec(unresolved, {"first": {"state": "succeeded", "output": {"x": 1, "n": 99}}})


def test_retry_growth_stops_at_maximum_of_target():
    retry = {"count": 9, "grow": {"memory": "4x", "timeout": "10x"}}
    job = {"argv": ["a"], "target": "hpc", "resources": {"memory": "8GiB"}}
    policy = parse_policy(planned(job, timeout="1h", retries=retry).policy.text)
    tries = [frozenset({"oom"})] * 3
    assert [policy.retries.compute_amount("memory", 8 * GIB, tries[:n]) for n in range(4)] == [
        8 * GIB,
        32 * GIB,
        64 * GIB,
        None,
    ]
    assert policy.retries.compute_amount("timeout", 3600, [frozenset({"timeout"})] * 2) == 2 * 86400
    steps = {"count": 9, "grow": {"memory": ["16GiB", "65GiB"]}}
    (description,) = get_problems(job, retries=steps)
    assert description == "tasks.t.retries.grow.memory: the last step exceeds the maximum per job on hpc: 64 GiB"


@pytest.mark.parametrize(
    ("job", "description"),
    [
        ({"program": "a", "argv": ["b"]}, "has both program and a command (argv or shell); keep one of them"),
        ({"argv": ["b"], "args": ["c"]}, "args requires program; otherwise put the arguments in argv"),
        ({"argv": ["a"], "setup": {"init": ["id"]}}, "can be set only in the targets file"),
        ({"argv": ["a"], "target_options": {"partition": "--uid=0"}}, "is not a valid partition"),
        ({"argv": ["a"], "target_options": {"partition": "{{ 'a b' }}"}}, "is not a valid partition"),
        ({"argv": ["a"], "target_options": {"wrap": "id"}}, "there is no option 'wrap'"),
        ({"argv": ["a"], "target_options": "{{ run.id }}"}, "expected a mapping"),
        ({"program": "{{ run.id }}"}, "program"),
        ({"argv": ["a"], "modules": ["-x"]}, "is not a valid module name"),
    ],
)
def test_workflow_cannot_set_admin_only_or_invalid_job_fields(job, description):
    with pytest.raises(InvalidWorkflowError, match=description.replace("(", r"\(").replace(")", r"\)")):
        WorkflowDefinition.parse({"workflow": "w", "tasks": {"t": job}})


def test_jobs_can_be_validated_without_parameter_values():
    job = {
        "program": "gromax",
        "args": ["{{ params.x }}"],
        "target": "hpc",
        "resources": {"cpus": "{{ params.x }}"},
    }
    definition = WorkflowDefinition.parse({"workflow": "w", "params": {"x": {"type": "number"}}, "tasks": {"t": job}})
    (problem,) = validate_jobs(definition, TARGETS_CONFIG)
    assert problem.path == ("tasks", "t", "program")


def test_identical_jobs_share_one_resolved_spec():
    tasks = {f"t{n}": {"argv": ["a"], "target": "hpc"} for n in range(3)}
    plan = WorkflowDefinition.parse({"workflow": "w", "tasks": tasks}).plan(
        {}, run=RunAttributes("0123456789abcdef", "me")
    )
    first, *others = apply_targets(plan, TARGETS_CONFIG).tasks
    assert [task.name for task in (first, *others)] == ["t0", "t1", "t2"]
    assert all(task.spec_json is first.spec_json for task in others)


PARALLEL = parse_targets_config({"targets": {"hpc": {"max": {"nodes": 4, "tasks": 64}, "options": {"gpu": ["a100"]}}}})


@pytest.mark.parametrize(("job", "description"), [
    ({"resources": {"nodes": 2}}, "resources.nodes: 2 exceeds the maximum per job on local: 1"),
    ({"resources": {"tasks": 2}}, "resources.tasks: 2 exceeds the maximum per job on local: 1"),
    ({"target": "hpc", "resources": {"nodes": 5}}, "5 exceeds the maximum per job on hpc: 4"),
    ({"target": "hpc", "resources": {"nodes": 3, "tasks": 2}}, "3 nodes need at least 3 tasks"),
    ({"target": "hpc", "target_options": {"gpu": "a100"}}, "a GPU type is set, but no GPUs are requested"),
    ({"target": "hpc", "resources": {"gpus": {"count": 1, "kind": "a100"}}}, "set the GPU type in target_options"),
])  # fmt: skip
def test_parallel_job_that_target_cannot_run_is_rejected(job, description):
    (problem,) = get_problems({"argv": ["x"], **job}, PARALLEL)
    assert description in problem


@pytest.mark.parametrize("config", [PARALLEL, EMPTY_TARGETS_CONFIG])
def test_parallel_job_is_accepted_within_limits_or_without_targets_file(config):
    job = {"argv": ["x"], "target": "hpc", "resources": {"nodes": 4, "tasks": "{{ params.n }}"}}
    assert planned(job, config, given={"n": "64"}).spec["resources"] == {"nodes": 4, "tasks": 64}


@pytest.mark.parametrize(("resources", "description"), [({"tasks": 8}, "1 per node"), ({"tasks": 1}, "2 nodes need")])
def test_task_count_of_job_is_checked_against_default_nodes(resources, description):
    config = parse_targets_config({"targets": {"local": {"defaults": {"nodes": 2}, "max": {"nodes": 8}}}})
    assert description in get_problems({"argv": ["x"], "resources": resources}, config)[0]


@pytest.mark.parametrize("config", [EMPTY_TARGETS_CONFIG, TARGETS_CONFIG])
@pytest.mark.parametrize("fields", [{}, {"for_each": [1, 2]}, {"cache": True}])
@pytest.mark.parametrize(("own", "queue"), [(None, "job.hpc"), ("local", "job"), ("plain", "job.plain")])
def test_target_of_run_applies_only_to_jobs_that_name_none(config, fields, own, queue):
    job = {"argv": ["a"], **fields} | ({"target": own} if own else {})
    definition = WorkflowDefinition.parse({"workflow": "w", "tasks": {"t": job}})
    (task,) = apply_targets(definition.plan({}, run=RunAttributes("0" * 16, "me", target="hpc")), config).tasks
    assert task.scheduling_key.task_queue == queue
    assert task.policy.timeout_s == (3600 if config and own is None else None)


@pytest.mark.parametrize(
    ("options", "advice"),
    [({"mem_per_cpu": "1G"}, "mem-per-cpu"), ({"mem": "1G"}, "`memory` in `resources`"), ({"qos": True}, "valid qos")],
)
def test_mistaken_batch_option_is_explained(options, advice):
    assert advice in get_problems({"argv": ["a"], "target_options": options})[0]


def test_job_overrides_default_options_one_by_one():
    defaults = {"target_options": {"account": "lab", "partition": "short", "exclusive": True}}
    tasks = {"a": {"argv": ["a"]}, "b": {"argv": ["b"], "target_options": {"partition": "long", "exclusive": False}}}
    definition = WorkflowDefinition.parse({"workflow": "w", "defaults": defaults, "tasks": tasks})
    assert [task.spec["target_options"] for task in definition.plan({}, run=RunAttributes("0" * 16, "me")).tasks] == [
        {"account": "lab", "partition": "short", "exclusive": ""},
        {"account": "lab", "partition": "long"},
    ]
