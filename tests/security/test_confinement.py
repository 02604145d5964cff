"""What a worker of a pool that requires containers rejects. `test_containers.py` attacks real engines."""

from __future__ import annotations

import json

import pytest

from tests.support.job_executor_harness import JobExecutorHarness, create_image_environment
from warrener.core.errors import InvalidWorkflowError, TaskFailedError
from warrener.files.local_access import LocalAccess
from warrener.fs.safe_io import open_resolved_file
from warrener.messages.dispatches import Dispatch
from warrener.messages.files import FILES_FIELD
from warrener.targets.base import ContainerMount
from warrener.workflows.loader import load_workflow
from warrener.workflows.spec.confinement import check_dispatch
from warrener.workflows.spec.task_kinds import EnvironmentTaskOutput
from warrener_services.job_submission.building.confinement import check_image, list_root_mounts

JOB = {"argv": ["true"], "environment": {"manager": "container"}}
IMAGE = f"sha256:{'0' * 64}"


@pytest.mark.parametrize(
    ("kind", "body"),
    [
        ("call", {"function": "app.f"}),
        ("job", {"argv": ["true"]}),
        *(
            ("job", JOB | {name: "x"})
            for name in ("function", "modules", "target_options", "target", "field_of_the_future")
        ),
        ("job", JOB | {"checkpoint": {}}),
        ("job", JOB | {"workdir": "project"}),
        ("job", JOB | {"inputs": ["./../x"]}),
        ("job", {FILES_FIELD: {"queries": [{"job": JOB | {"function": "m:f"}}]}}),
        ("env", {}),
        *(("env", {"container": "debian", name: ["x"]}) for name in ("pip", "conda", "packages", "modules")),
        *(("env", {"container": name}) for name in ("/a.sif", "~/a", "/{{/../a", "https://h/a", "oras://h/a")),
    ],
)
def test_worker_rejects_what_is_not_on_the_allow_list(kind, body):
    dispatch = Dispatch(run="0" * 16, n=0, attempt=1, task_name="t", workflow="w", task_kind=kind, body=body)
    check_dispatch(dispatch)
    with pytest.raises(TaskFailedError, match="requires containers"):
        check_dispatch(dispatch.model_copy(update={"is_confined": True}))


def test_confined_worker_may_check_the_trace_of_a_cached_result():
    body = {FILES_FIELD: {"queries": [{"kind": "trace", "n": 1, "trace": "x"}, {"job": JOB}]}}
    dispatch = Dispatch(run="0" * 16, n=0, attempt=1, task_name="t", workflow="w", task_kind="job", body=body)
    assert check_dispatch(dispatch.model_copy(update={"is_confined": True})) is None


@pytest.mark.parametrize(
    "task",
    [
        *({"argv": ["x"], "setup": value} for value in ({"init": ["id"]}, "{{ run.id }}")),
        *({"environment": {"container": "debian", "init": value}} for value in (["id"], "{{ run.id }}")),
        {"job": "{{ run.id }}"},
        {"argv": ["x"], "{{ 'setup' }}": {"init": ["id"]}},
    ],
)
def test_workflow_cannot_set_the_shell_lines_that_run_on_the_host(task):
    with pytest.raises(InvalidWorkflowError):
        load_workflow(json.dumps({"workflow": "w", "tasks": {"t": task}}), "w")


async def test_forged_output_of_an_env_task_starts_nothing(tmp_path):
    worker = JobExecutorHarness(tmp_path)
    site, executor = worker.site, worker.restart().executor
    executor._files.access = LocalAccess()  # Unlike that of the harness, it trusts no workflow.
    podman = create_image_environment(site, "default", "podman", image=IMAGE)
    sif = create_image_environment(site, "default", "apptainer", file="image.sif")
    for genuine in (podman, sif):
        check_image(EnvironmentTaskOutput.model_validate(genuine), site, "default")
    forgeries = [
        podman | {"manager": "modules"},
        *(podman | {"details": {"engine": name, "image": IMAGE}} for name in ("/bin/sh", "docker-rootless", "")),
        podman | {"details": {"engine": "podman", "image": "dir:etc"}},
        *(sif | {"details": sif["details"] | {name: "/"}} for name in ("file", "image")),
        sif | {"path": f"{sif['path']}/../default-apptainer"},
        create_image_environment(site, "other", "apptainer", file="image.sif"),
    ]
    for environment in forgeries:
        assignment = worker.make_assignment(environment=environment)
        assignment.dispatch = assignment.dispatch.model_copy(update={"is_confined": True})
        with pytest.raises(TaskFailedError, match=r"requires containers|not on this host"):
            await executor.execute(assignment)
        assert not await worker.target.list_jobs()
    assert "WARRENER_TRUST_WORKFLOW_DIRECTORIES=false" in str(await worker.expect_failure(assignment))


def test_only_outermost_staging_roots_without_files_of_the_worker_are_mounted(tmp_path):
    roots = (tmp_path / "a", tmp_path / "a/inner", tmp_path / "unused")
    inputs = [ContainerMount(name, name) for name in (f"{tmp_path}/a/inner/x", "/etc/shadow")]
    assert list_root_mounts(inputs, LocalAccess(roots)) == [ContainerMount(str(roots[0]), str(roots[0]))]
    with pytest.raises(TaskFailedError, match="contains the worker's directory"):
        list_root_mounts(inputs, LocalAccess(roots, forbidden=(tmp_path / "a/keys",)))


def test_checked_path_cannot_be_redirected_through_any_of_its_directories(tmp_path):
    (path := tmp_path / "a/b/file").parent.mkdir(parents=True)
    path.touch()
    open_resolved_file(path).close()
    (tmp_path / "a").symlink_to((tmp_path / "a").rename(tmp_path / "other"))
    with pytest.raises(NotADirectoryError):
        open_resolved_file(path)
