"""Jobs that pass files to each other have the results of bash, or fail with the name of the file."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Sequence
from itertools import product
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from warrener.config.settings import SiteSettings
from warrener.core.errors import TaskFailedError
from warrener.files.local_access import LocalAccess
from warrener.files.run_files import SiteFiles
from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import Dispatch
from warrener.messages.file_requests import (
    DigestQuery,
    FilesRequest,
    MergeRequest,
)
from warrener.messages.files import Layer
from warrener.messages.run_files import (
    AnswerQueries,
    RunFileRequest,
)
from warrener.model.ids import InstanceId
from warrener.model.task_kinds import TaskKind
from warrener.targets import programs
from warrener.worker.attempt_runner import discard_log
from warrener.worker.executor import AssignedAttempt
from warrener.workflows import job_inputs
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.files import input_examination
from warrener_services.job_submission.files.job_files import JobFiles
from warrener_services.job_submission.files.local_host import LocalJobHost
from warrener_services.job_submission.inputs.url_inputs import UrlInputFetcher

SOURCES = "mkdir data; echo a > data/a.txt; echo old > notes"


def bash(script: str, directory: Path) -> str:
    return subprocess.run(["bash", "-euc", script], cwd=directory, check=True, capture_output=True, text=True).stdout


class Jobs:
    """Runs the jobs of one run. `stdout` is that of the latest one."""

    def __init__(self, root: Path) -> None:
        self.project, self._site, self._count = root / "project", SiteLayout("local", root / "site"), 0
        self.project.mkdir()
        bash(SOURCES, self.project)
        access = LocalAccess(trusts_workflows=True)
        host = LocalJobHost(self._site, access)
        self._files = JobFiles(host, SiteFiles(self._site), access, UrlInputFetcher(SiteSettings()))
        self.stdout = ""

    async def ask(self, bodies: Sequence[dict[str, Any]]) -> list[Any]:
        """Return the answers to one batch of queries."""
        queries = [DigestQuery(n=0, job={"directory": str(self.project), **body}) for body in bodies]
        return await self._files.examiner.answer(
            Dispatch.model_construct(), queries, {"PATH": f"{self.project}/bin"}, print, is_dry_run=True
        )

    async def run(self, script: str, layers: Sequence[Layer] = (), **fields: Any) -> list[Layer]:
        """Run a job, and return the layer with its outputs, if it has any."""
        self._count += 1
        body = {"argv": ["bash", "-c", script], "directory": str(self.project), **fields}
        dispatch = Dispatch(
            run="0" * 16, n=self._count, attempt=self._count, task_name="t", workflow="w", task_kind=TaskKind.JOB,
            body=body, layers=[*layers],
        )  # fmt: skip
        assignment = AssignedAttempt(dispatch, self._site, "0" * 32, InstanceId("b1"), None, discard_log)
        await self._files.stage(assignment, spec := JobSpec.model_validate(body), {}, print)
        self.stdout = bash(script, self._files.get_job_dir(dispatch, spec))
        await self._files.collect(assignment, spec, print)
        assert assignment.files is not None
        return [Layer(dispatch.n, assignment.files.outputs)] if assignment.files.outputs else []

    async def merge(self, layers: Sequence[Layer]) -> list[Layer]:
        request = FilesRequest(merge=MergeRequest(layers=[*layers]))
        return [Layer(1_000, str(await self._files.stores.open("default").handle(request)))]


@pytest.fixture
def jobs(tmp_path: Path) -> Jobs:
    return Jobs(tmp_path)


NOTES, PROJECT, PARTS = {"inputs": ["notes"]}, {"workdir": "project"}, {"inputs": ["*.p"], "outputs": ["*.p"]}
MAKE_DIR = "mkdir d; echo a > d/a.p; echo b > d/b.p", {**PROJECT, "outputs": ["d"]}
READ_DIR = [("find . -path './d/*' | sort", {}), ("find d | sort", {"inputs": ["d"]}), ("cat d/*.p d/e/f", NOTES)]


@pytest.mark.sampled
@pytest.mark.parametrize("steps", [
    [("echo head > t", {}), ("cat notes >> t", NOTES), ("cat t", {})],
    [("echo head > t", {}), ("cat notes >> t", {**NOTES, "outputs": ["t"]}), ("cat t", {})],
    [("echo head > t", {}), ("echo row >> t", {**PROJECT, "outputs": ["t"]}), ("cat t", {})],
    [("echo head > t", {}), ("cat notes > t", NOTES), ("echo row >> t", {}), ("cat t", {})],
    [("echo new > notes; echo row >> notes", {}), ("cat notes", {})],
    [("mv data/a.txt data/b.txt", {}), ("cat data/*.txt", {})],
    [("touch a.p b.p", {}), ("mv a.p c.p", PARTS), ("echo *.p", {})],
    *([MAKE_DIR, ("rm d/a.p; mkdir d/e; echo c | tee d/c.p d/e/f", PROJECT), last] for last in READ_DIR),
    [MAKE_DIR, ("rm d/b.p", {}), ("find d | sort", {})],
    [MAKE_DIR, ("rm -r d; mkdir d; touch d/z", {"outputs": ["d"]}), ("find d | sort", {})],
    [("ln -s notes link", {}), ("cat link", {})],
    [("cat /etc/../etc/passwd; echo new > notes", {}), ("cat notes", {})],
    [("mkdir more; echo b > more/b.txt", {}), ("cat */*.txt", {})],
    [("find data -name '*.txt' > data/list", {"outputs": ["data/list"]}), ("cat data/list", {})],
])  # fmt: skip
async def test_chain_of_jobs_prints_what_bash_prints(jobs: Jobs, tmp_path: Path, steps: list[tuple[str, Any]]) -> None:
    (plain := tmp_path / "plain").mkdir()
    bash(SOURCES, plain)
    layers = list[Layer]()
    for script, fields in steps:
        layers += await jobs.run(script, layers, **fields)
        assert jobs.stdout == bash(script, plain)


@pytest.mark.sampled
@pytest.mark.parametrize("padding", ["", "touch pad{1..101}$RANDOM"], ids=["small", "large"])
@pytest.mark.parametrize("is_merged", [False, True])
@pytest.mark.parametrize("first", ["true", "echo head > log"])
async def test_file_with_independent_writers_is_never_an_input(
    jobs: Jobs, first: str, padding: str, is_merged: bool
) -> None:
    root = await jobs.run(first)
    branches = [
        layer for name in "ab" for layer in await jobs.run(f"echo 1 >> log; touch {name} done; {padding}", root)
    ]
    layers = [*root, *(await jobs.merge(branches) if is_merged else branches)]

    with pytest.raises(TaskFailedError, match="input log was written by several tasks"):
        await jobs.run("wc -l log", layers)
    await jobs.run("ls done; ls -I 'pad*' -I 'don?'", layers)
    assert jobs.stdout.split() == ["done", "a", "b"]


async def test_inline_file_hides_an_upstream_output(jobs: Jobs) -> None:
    await jobs.run("ls", await jobs.run("touch conf other"), files={"conf": "written by the target"})
    assert jobs.stdout == "other\n"


async def test_appending_to_a_source_fails(jobs: Jobs) -> None:
    with pytest.raises(TaskFailedError, match="the input notes was modified"):
        await jobs.run("echo new >> notes")


@pytest.mark.parametrize("script", ["sed -i s/a/b/ f", "echo b > f"])
async def test_undeclared_change_of_a_file_that_was_delivered_to_the_project_fails(jobs: Jobs, script: str) -> None:
    layers = await jobs.run("echo a > f", outputs=["f"])
    with pytest.raises(TaskFailedError, match="the input f changed in the workflow's directory"):
        await jobs.run(script, layers, **PROJECT)


async def test_undeclared_change_of_a_published_output_fails(jobs: Jobs) -> None:
    layers = await jobs.run("echo a > f; echo a > g", outputs=["f", "g"])
    await jobs.run("echo b >> g", layers, published=["f"])
    with pytest.raises(TaskFailedError, match="the job changed f, but `publish`"):
        await jobs.run("echo b >> f", layers, published=["f"])


async def test_batch_gives_the_answers_of_single_queries_and_examines_shared_files_once(tmp_path, monkeypatch) -> None:
    for limit in ("_MAX_SELECTION_S", "_MAX_BATCH_S"):
        monkeypatch.setattr(input_examination, limit, float("inf"))
    jobs = Jobs(tmp_path)
    bash("echo 'cat $FILE' > run.sh", jobs.project)
    files = ["notes", "data/a.txt"] * 5
    bodies = [{"shell": f"sh run.sh sample{n}", "env": {"FILE": name}} for n, name in enumerate(files)]
    bodies[1:1] = [{"shell": "true", "inputs": ["absent"]}, {"shell": 1}, {"shell": "true", "code": "../x"}]
    singles = [answer for body in bodies for answer in await jobs.ask([body])]
    with (
        patch.object(input_examination, "run_in_thread", wraps=input_examination.run_in_thread) as threads,
        patch.object(job_inputs, "list_script_words", wraps=job_inputs.list_script_words) as scans,
        patch.object(jobs._files.host, "hash_programs", wraps=jobs._files.host.hash_programs) as searches,
    ):
        assert await jobs.ask(bodies) == singles
    assert ["problem" in answer for answer in singles[:5]] == [False, True, True, True, False]
    assert (threads.call_count, scans.call_count, searches.call_count) == (1, 2, 1)


@pytest.mark.parametrize(("change", "is_same"), [
    ("chmod a-w notes", True), ("chmod go-rwx notes", True),
    ("md5sum notes > notes.md5", True), ("chmod +x notes", False),
])  # fmt: skip
async def test_key_follows_only_what_a_result_can_depend_on(jobs: Jobs, change: str, is_same: bool) -> None:
    [before] = await jobs.ask([{"shell": "true", **NOTES}])
    bash(change, jobs.project)
    [after] = await jobs.ask([{"shell": "true", **NOTES}])
    assert (before["digest"] == after["digest"]) == is_same


@pytest.mark.parametrize(("declared", "name", "is_same"), [
    ("data", "data/.git/index", True),
    ("data", "data/.git/logs/HEAD", True),
    ("data", "data/__pycache__/a.pyc", True),
    ("data", "data/.git/HEAD", False),
    ("data", "data/.git/refs/heads/index", False),
    ("data/.git/index", "data/.git/index", False),
])  # fmt: skip
async def test_volatile_file_arrives_but_does_not_count(jobs: Jobs, declared: str, name: str, is_same: bool) -> None:
    bash("mkdir data/.git; touch data/.git/index", jobs.project)
    [before] = await jobs.ask([{"shell": "true", "inputs": [declared]}])
    bash(f"mkdir -p $(dirname {name}); echo new > {name}", jobs.project)
    [after] = await jobs.ask([{"shell": "true", "inputs": [declared]}])
    await jobs.run(f"cat {name}", inputs=[declared])
    assert jobs.stdout == "new\n"
    assert (before["digest"] == after["digest"]) == is_same


async def test_volatile_file_may_change_between_two_jobs_of_a_run(jobs: Jobs) -> None:
    bash("mkdir data/.git; echo old > data/.git/index", jobs.project)
    await jobs.run("true", inputs=["data"])
    bash("echo newer > data/.git/index", jobs.project)
    await jobs.run("cat data/.git/index", inputs=["data"])
    assert jobs.stdout == "newer\n"


async def test_remembered_program_is_hashed_again_after_a_change(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(programs, "is_settled", lambda _: True)
    jobs, digests = Jobs(tmp_path), []
    for text in "aba":
        bash(f"mkdir -p bin; echo {text} > new; chmod +x new; touch -d @1 new; mv -b new bin/tool", jobs.project)
        digests += [answer["digest"] for answer in await jobs.ask([{"shell": "tool"}])]
    assert digests[0] == digests[2] != digests[1]


async def test_program_follows_every_change_of_the_setup(tmp_path: Path) -> None:
    setup, digests = ["bash", "-c", '. "$0"; exec "$@"', str(tmp_path / "init")], []
    host = LocalJobHost(SiteLayout("local", tmp_path / "site"), LocalAccess())
    for name in "aba":
        bash(f"mkdir -p {name}; cd {name}; echo {name} > tool; chmod +x tool; echo PATH=$PWD > ../init", tmp_path)
        digests.append((await host.hash_programs(["tool"], "", setup))["tool"])
    assert digests[0] == digests[2] != digests[1]


def test_source_reader_resolves_paths_as_the_system_does(tmp_path: Path) -> None:
    bash("mkdir -p d/d; touch f d/f; ln -s d/d link; ln -s ../f d/link; ln -s bad bad; ln -s no d/bad", tmp_path)
    reader = job_inputs.SourceReader(LocalAccess(trusts_workflows=True), None)
    paths = ["/".join((str(tmp_path), *parts)) for parts in product(["d", "f", "link", "bad", ".", "..", ""], repeat=3)]
    found = {path: (one[0], one[1].st_ino) for path in paths if (one := reader.find(path))}
    existing = filter(os.path.exists, paths)
    assert found == {path: (os.path.realpath(path), Path(path).stat().st_ino) for path in existing}


@pytest.mark.parametrize(("project", "is_allowed"), [("project", True), ("other", False)])
async def test_dry_run_reads_only_the_staging_root_of_its_project(jobs: Jobs, project: str, is_allowed: bool) -> None:
    jobs._files.access = LocalAccess((jobs.project.with_name("{project}"),))
    query = DigestQuery(n=0, job={"argv": ["true"], "directory": str(jobs.project), **NOTES})
    action = AnswerQueries(queries=[query])
    response = await jobs._files.examiner.examine(RunFileRequest(project=project, action=action), action, {})
    assert bool(response.model_dump()["answers"][0].get("digest")) == is_allowed
