"""The default names of workers and schedulers are valid whatever their host is called."""

from __future__ import annotations

from hypothesis import example, given
from hypothesis import strategies as st
from pydantic import TypeAdapter

from warrener.config.settings import WorkerSettings
from warrener.messages.base import WorkerNameText
from warrener.model.task_kinds import TaskKind
from warrener.worker.startup import get_worker_name

NAME_ADAPTER = TypeAdapter(WorkerNameText)


@given(host=st.text(min_size=1, max_size=25))
@example(host="a" * 54)
@example(host="Node_1.example.org")
def test_default_worker_name_is_valid(host: str) -> None:
    settings = WorkerSettings(host=host)
    NAME_ADAPTER.validate_python(f"scheduler-{settings.host}")
    NAME_ADAPTER.validate_python(get_worker_name(settings, TaskKind.JOB))
