"""Tests for the environment variables and secrets that a job starts with."""

from __future__ import annotations

from pathlib import Path

import pytest

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.shell_and_paths import INHERITED_ENV_VARS
from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import Dispatch
from warrener.model.ids import InstanceId
from warrener.model.task_kinds import TaskKind
from warrener.targets.host_checks import get_base_env
from warrener.worker.attempt_runner import discard_log
from warrener.worker.executor import AssignedAttempt
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.building.job_builder import build_job

BASE = {"PATH": "/usr/bin", "LANG": "C.UTF-8"}


def make_dispatch(**body):
    body = {"argv": ["true"], **body}
    return Dispatch(
        run="0123456789abcdef",
        n=1,
        attempt=2,
        task_name="fit",
        workflow="w",
        task_kind=TaskKind.JOB,
        body=body,
        timeout_s=9,
    )


def assignment(dispatch):
    return AssignedAttempt(dispatch, SiteLayout("s", Path("/nowhere")), "a" * 32, InstanceId("b1"), None, discard_log)


def make_job(tmp_path, **body):
    dispatch = make_dispatch(**body)
    attempt = assignment(dispatch)
    return build_job(dispatch, attempt.parse_spec(JobSpec), tmp_path, BASE, tmp_path, site=attempt.site)


def test_job_env_has_run_task_and_attempt(tmp_path):
    job = make_job(tmp_path, env={"A": "b"})
    assert job.env == BASE | {
        "A": "b",
        "WARRENER_RUN": "0123456789abcdef",
        "WARRENER_TASK": "fit",
        "WARRENER_ATTEMPT": "2",
    }
    assert job.timeout_s == 9


def test_only_a_private_directory_hides_the_repository_of_a_git_hook(tmp_path):
    dispatch = make_dispatch()
    site = SiteLayout("s", Path("/site"))
    spec = JobSpec(argv=["true"])
    inherited = {"GIT_DIR": "/project/.git"}
    private = build_job(dispatch, spec, Path("/site/work/0123456789abcdef-1-2/files"), inherited, tmp_path, site=site)
    in_project = build_job(dispatch, spec, Path("/project"), inherited, tmp_path, site=site)
    assert "GIT_DIR" not in private.env
    assert private.env["GIT_CEILING_DIRECTORIES"] == "/site/work/0123456789abcdef-1-2"
    assert in_project.env["GIT_DIR"] == "/project/.git"
    assert "GIT_CEILING_DIRECTORIES" not in in_project.env


def test_secrets_are_kept_separate_from_env(tmp_path):
    (tmp_path / "db").touch(0o600)
    (tmp_path / "db").write_text("canary")
    job = make_job(tmp_path, secrets={"PASSWORD": "secret://db"}, env={"TITLE": "secret://db"})
    assert job.secrets == {"PASSWORD": "canary"}
    assert "PASSWORD" not in job.env
    assert job.env["TITLE"] == "secret://db"


def test_secret_cannot_override_warrener_variables(tmp_path):
    (tmp_path / "db").touch(0o600)
    (tmp_path / "db").write_text("canary")
    job = make_job(tmp_path, secrets={"WARRENER_RUN": "secret://db"})
    assert job.env["WARRENER_RUN"] == "0123456789abcdef"
    assert job.secrets == {}


def test_jobs_inherit_only_allowlisted_variables_from_worker(monkeypatch):
    monkeypatch.setenv("WARRENER_BROKER", "amqp://user:canary@host")
    assert get_base_env().keys() <= set(INHERITED_ENV_VARS)


def test_invalid_job_spec_is_rejected_with_location():
    with pytest.raises(TaskFailedError, match="the job of task fit: nonsense") as failed:
        assignment(make_dispatch(nonsense=1)).parse_spec(JobSpec)
    assert failed.value.cause is FailureCause.REJECTED
