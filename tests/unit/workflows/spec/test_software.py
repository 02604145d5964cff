"""The fields `pip` and `conda`: their files, their defaults, and the tasks that are generated for them."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from warrener.core.errors import InvalidWorkflowError
from warrener.model.ids import RunId
from warrener.targets.environments.base import EnvironmentRequest
from warrener.workflows.loader import load_workflow
from warrener.workflows.planning.plan import RunAttributes, RunPlan
from warrener.workflows.spec.task_kinds import EnvironmentTaskSpec
from warrener.workflows.targets_config import parse_targets_config
from warrener_services.control_plane.configuration.target_plans import apply_targets

FILES = {
    "envs/requirements.txt": "# comment\n-r base.txt\nb  # why\n-c limits.txt\n",
    "envs/base.txt": "--extra-index-url https://user:${TOKEN}@host/simple\na==1\n",
    "envs/limits.txt": "b<2\n",
    "envs/environment.yml": "name: x\nchannels: [mine]\ndependencies: [jq=1.7, {pip: [-r limits.txt]}]\n",
    "explicit.txt": "@EXPLICIT\nhttps://host/linux-64/jq-1.7-0.conda\n",
    "editable.txt": "-e .\n",
    "loop.txt": "-r loop.txt\n",
}


def plan(directory: Path, *jobs: dict[str, Any], **top: Any) -> RunPlan:
    (directory / "envs").mkdir(exist_ok=True)
    tasks = {f"t{n}": job if "function" in job else {"argv": ["true"], **job} for n, job in enumerate(jobs)}
    for name, text in (FILES | {"w.yaml": json.dumps({"workflow": "w", "tasks": tasks, **top})}).items():
        (directory / name).write_text(text)
    return load_workflow(directory / "w.yaml").plan({}, run=RunAttributes(RunId("0" * 16), owner="ada"))


def list_requests(planned: RunPlan) -> list[EnvironmentRequest]:
    return [EnvironmentTaskSpec.model_validate(task.spec).to_request() for task in planned.tasks if task.kind == "env"]


def test_files_are_embedded_with_those_that_they_include(tmp_path: Path) -> None:
    jobs = {}, {"conda": "envs/environment.yml"}, {"conda": "explicit.txt"}, {"pip": False}
    pip, conda, locked = list_requests(plan(tmp_path, *jobs, defaults={"pip": "envs/requirements.txt"}))
    assert (pip.text, pip.constraints) == (FILES["envs/base.txt"] + "b\n", "b<2\n")
    assert (conda.channels, conda.requirements, conda.pip.text) == (("mine",), ("jq=1.7", "python"), "b<2\n")
    assert (locked.text, locked.pip) == (FILES["explicit.txt"].strip(), None)


def test_conda_environment_of_a_function_gets_python(tmp_path: Path) -> None:
    assert list_requests(plan(tmp_path, {"function": "m:f", "conda": ["jq"]}))[0].requirements == ("jq", "python")


def test_there_is_one_task_for_each_place_with_the_account_and_setup_of_its_jobs(tmp_path: Path) -> None:
    planned = plan(tmp_path, *[{}, {"site": "west"}, {"target": "hpc"}] * 3, defaults={"pip": ["a"]})
    hpc = {"init": ["setup"], "account": "per owner", "accounts": {"ada": "ada42"}}
    tasks = apply_targets(planned, parse_targets_config({"targets": {"hpc": hpc}})).tasks
    assert [task.needs for task in tasks[:9]] == [(9,), (10,), (11,)] * 3
    places = [(task.scheduling_key.task_queue, task.scheduling_key.site, task.spec.get("init")) for task in tasks[9:]]
    assert places == [
        ("env", "", None), ("env", "west", None), ("env.hpc--ada42", "", ["setup"]),
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("job", "message"),
    [
        ({"pip": "numpy"}, "or a list of packages"),
        ({"pip": True}, "expected a list of packages"),
        ({"pip": 0}, "expected a list of packages"),
        ({"pip": "../requirements.txt"}, "outside"),
        ({"pip": "poetry.lock"}, "convert it with `poetry export"),
        ({"pip": "editable.txt"}, "'-e .' is editable"),
        ({"pip": "loop.txt"}, "includes itself"),
        ({"pip": "envs/environment.yml"}, "write conda: envs/environment.yml"),
        ({"pip": ["a @ https://me:s3cr3t@host/a.whl"]}, "has a password"),
        ({"pip": ["a @ https://me@lab.org:s3cr3t@host/a.whl"]}, "has a password"),
        ({"pip": [f"a @ git+https://{'s3cr3t' * 5}@host/a"]}, "or a token"),
        ({"conda": {"channels": [f"https://host/t/{'s3cr3t' * 5}/lab"], "dependencies": ["a"]}}, "or a token"),
        ({"pip": ["a=={{ item }}"], "for_each": [1]}, "only params and run"),
        ({"pip": ["a=={{ params.missing }}"]}, "no such parameter"),
        ({"conda": ["--yes"]}, "is not a conda package"),
        ({"conda": "envs/limits.txt"}, "must be an environment.yml"),
        ({"conda": "envs/environment.yml", "pip": ["a"]}, "already has a pip section"),
        ({"conda": ["jq"], "pip": {"python": "3.12"}}, "add python=3.12"),
        ({"conda": "explicit.txt", "pip": ["a"]}, "pip needs Python"),
        ({"conda": "explicit.txt", "function": "m:f"}, "a function needs Python"),
        ({"conda": ["python=3.7"], "function": "m:f"}, "a function needs Python 3"),
        ({"pip": {"python": "3.8"}, "function": "m:f"}, "a function needs Python 3"),
    ],
)
def test_what_cannot_work_is_rejected_at_the_job(tmp_path: Path, job: dict[str, Any], message: str) -> None:
    with pytest.raises(InvalidWorkflowError) as rejected:
        plan(tmp_path, job)
    (problem,) = rejected.value.problems
    assert "tasks.t0" in problem
    assert message in problem
    assert "s3cr3t" not in problem


@pytest.mark.parametrize(
    "task", ["environment: {zzz: 1}", "environment: {pined: 1}", "{shell: a, fingerprnt: 1}", "{shell: a, producd: 1}"]
)
def test_unknown_field_hint_names_no_internal_field(task: str) -> None:
    with pytest.raises(InvalidWorkflowError, match="unknown field") as rejected:
        load_workflow(f"workflow: w\ntasks:\n  a:\n    {task}\n")
    assert not any(name in str(rejected.value.problems) for name in ("init", "pinned", "fingerprint", "produced"))
