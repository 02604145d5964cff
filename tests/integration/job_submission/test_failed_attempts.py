"""The files of a failed attempt are kept, and the end of a file with its errors is logged."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.integration.job_submission.test_function_jobs import project, remote_worker, worker  # noqa: F401 - fixtures
from warrener.workflows.command_words import list_stderr_targets


@pytest.mark.parametrize("is_remote", [False, True])
async def test_files_of_failed_attempt_are_kept_until_the_next_attempt(
    worker,  # noqa: F811
    remote_worker,  # noqa: F811
    project: Path,  # noqa: F811
    is_remote: bool,
) -> None:
    worker = remote_worker if is_remote else worker
    worker.write_secret("token", "hunter2hunter2")
    script = "echo part > out; (echo bad $TOKEN >&2; exit 1) 2> logs/a.log"
    fields = {"inputs": ["products.csv"], "outputs": ["out", "logs/a.log"], "directory": str(project)}
    await worker.expect_failure(failed := worker.make_assignment(script, secrets={"TOKEN": "secret://token"}, **fields))
    await worker.executor.clean_up(failed.ref)
    directory = failed.partial_output_dir
    assert directory.is_relative_to(worker.site.root) != is_remote
    assert failed.files is None
    assert {str(path.relative_to(directory)) for path in directory.rglob("*")} == {"out", "logs", "logs/a.log"}
    assert worker.output["stderr"].startswith("note: the end of logs/a.log:\nbad ")
    assert "hunter2" not in worker.output["stderr"]
    await worker.executor.execute(worker.make_assignment("touch out logs/a.log", attempt=2, **fields))
    assert not directory.exists()


@pytest.mark.parametrize(
    ("script", "targets"),
    [
        ("a > out 2> 'my log'", ["my log"]),
        ("a 2>>./x | b &> y", ["x", "y"]),
        ("a > x 2>&1", ["x"]),
        ("a > x; b 2>&1; c >&2 2> /dev/null", []),
    ],
)
def test_redirections_of_stderr_are_found(script: str, targets: list[str]) -> None:
    assert list_stderr_targets(["bash", "-c", script], {}) == targets
