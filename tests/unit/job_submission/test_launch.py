"""What a job finds when it starts."""

from __future__ import annotations

from pathlib import Path

import pytest

from warrener.core.errors import Cause, TaskFailed
from warrener.core.ids import BootId
from warrener.core.kinds import Kind
from warrener.fs.site import Site
from warrener.messages.dispatches import Order
from warrener.worker.attempt_runner import unheard
from warrener.worker.executor import Assignment
from warrener.workflow.spec.kinds import JobSection
from warrener_services.job_submission.launch import clean_surroundings, make_job

BASE = {"PATH": "/usr/bin", "LANG": "C.UTF-8"}
BUILT = {"path": "/site/envs/abc", "python": "/site/envs/abc/bin/python", "site_packages": "/x", "digest": "abc"}


def order(**body):
    body = {"argv": ["true"], **body}
    return Order(
        run="0123456789abcdef",
        n=1,
        attempt=2,
        task_name="fit",
        workflow="w",
        task_kind=Kind.JOB,
        body=body,
        timeout_s=9,
    )


def assignment(of):
    return Assignment(of, Site("s", Path("/nowhere")), "a" * 32, BootId("b1"), None, unheard)


def job_of(tmp_path, **body):
    of = order(**body)
    return make_job(of, assignment(of).section(JobSection), tmp_path, BASE, tmp_path)


def test_a_job_knows_its_run_task_and_attempt(tmp_path):
    job = job_of(tmp_path, env={"A": "b"})
    assert job.env == BASE | {
        "A": "b",
        "WARRENER_RUN": "0123456789abcdef",
        "WARRENER_TASK": "fit",
        "WARRENER_ATTEMPT": "2",
    }
    assert job.timeout_s == 9


def test_an_environment_comes_first_on_the_path(tmp_path):
    job = job_of(tmp_path, environment=BUILT, env={"PATH": "/mine"})
    assert job.env["PATH"] == "/site/envs/abc/bin:/mine"
    assert job.env["VIRTUAL_ENV"] == "/site/envs/abc"


def test_secrets_are_apart_from_the_rest(tmp_path):
    (tmp_path / "db").touch(0o600)
    (tmp_path / "db").write_text("canary")
    job = job_of(tmp_path, secrets={"PASSWORD": "secret://db"}, env={"TITLE": "secret://db"})
    assert job.secrets == {"PASSWORD": "canary"}
    assert "PASSWORD" not in job.env
    assert job.env["TITLE"] == "secret://db"


def test_a_secret_does_not_replace_what_warrener_says(tmp_path):
    (tmp_path / "db").touch(0o600)
    (tmp_path / "db").write_text("canary")
    job = job_of(tmp_path, secrets={"WARRENER_RUN": "secret://db"})
    assert job.env["WARRENER_RUN"] == "0123456789abcdef"
    assert job.secrets == {}


def test_a_program_gives_its_jobs_nothing_that_may_be_secret(monkeypatch):
    monkeypatch.setenv("WARRENER_BROKER", "amqp://user:canary@host")
    assert clean_surroundings().keys() <= {"PATH", "HOME", "LANG", "TMPDIR"}


def test_a_wrong_section_is_refused_with_its_place():
    with pytest.raises(TaskFailed, match="the job of task fit: nonsense") as failed:
        assignment(order(nonsense=1)).section(JobSection)
    assert failed.value.cause is Cause.REFUSED
