"""A command's old outputs never pass for new ones, and are never lost, wherever its worker is killed."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import tempfile
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path
from random import Random
from unittest.mock import patch

import pytest

from warrener.core.errors import TaskFailedError
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import Entry, FileView, Manifest
from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import Dispatch
from warrener.model.ids import new_run_id
from warrener.model.task_kinds import TaskKind
from warrener.targets.processes import get_current_process
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.project.output_makers import hash_name
from warrener_services.job_submission.project.output_swap import OutputSwaps, check_complete

OUTPUTS = ["r/table", "r/dir", "r/*.part"]


def write_all(text: str) -> str:
    return f"mkdir r/dir; echo {text} >> r/table; echo {text} > r/dir/{text}; echo {text} > r/{text}.part"


def expect(text: str) -> dict[str, str]:
    return dict.fromkeys(["table", f"dir/{text}", f"{text}.part"], f"{text}\n")


class Project:
    """Runs jobs whose outputs are in the directory `r`, each in a run of its own."""

    def __init__(self, root: Path, results: Path | None = None) -> None:
        self.directory = root / "project"
        self.directory.mkdir(parents=True)
        self.results = self.directory / "r"
        self.results.symlink_to(results) if results else self.results.mkdir()
        self.site = SiteLayout("local", self.directory / ".warrener/site")
        self.swaps = OutputSwaps(self.site, LocalAccess(trusts_workflows=True))
        self._runs = count()

    def start(self, task: str = "t", run: str = "", upstream: FileView | None = None, **fields) -> Dispatch:
        n = next(self._runs)
        run = run or new_run_id(datetime.now(UTC) + timedelta(minutes=1), 0, Random(n))
        body = {"argv": ["true"], "workdir": "project", "outputs": OUTPUTS, "old_outputs": "replace", **fields}
        dispatch = Dispatch(
            run=run, n=0, attempt=n + 1, task_name=task, workflow="w", task_kind=TaskKind.JOB, body=body
        )
        self.site.get_attempt_work_dir(dispatch.ref).mkdir(parents=True)
        spec = JobSpec.model_validate(body)
        places = self.swaps.claim_places(spec, self.directory)
        self.swaps.begin(dispatch, spec, self.directory, upstream or FileView(), places=places)
        return dispatch

    def run(self, script: str, **fields) -> list[str]:
        ref = self.start(**fields).ref
        if self.bash(script):
            return self.swaps.commit(ref)
        self.swaps.roll_back(ref)
        return []

    def bash(self, script: str) -> bool:
        return subprocess.run(["bash", "-ec", script], cwd=self.directory, check=False).returncode == 0

    def read(self) -> dict[str, str]:
        files = (path for path in self.results.resolve().rglob("*") if path.is_file() and ".warrener" not in str(path))
        return {str(path.relative_to(self.results.resolve())): path.read_text() for path in files}

    def list_hidden(self, part: str) -> list[str]:
        roots = (self.directory / ".warrener", self.results / ".warrener")
        return sorted(path.read_text() for root in roots for path in (root / part).rglob("*") if path.is_file())


@pytest.fixture(params=["one file system", "two file systems"])
def create_project(request: pytest.FixtureRequest, tmp_path: Path):
    if request.param == "two file systems" and not Path("/dev/shm").is_dir():
        pytest.skip("there is no second file system")
    with ExitStack() as stack:

        def create() -> Project:
            is_apart = request.param == "two file systems"
            results = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm"))) if is_apart else None
            return Project(Path(tempfile.mkdtemp(dir=tmp_path)), results)

        yield create


def test_replaced_outputs_are_those_of_a_fresh_run_and_return_after_a_failure(create_project) -> None:
    project = create_project()
    project.run(write_all("one"))
    inode = (project.results / "table").stat().st_ino
    project.run(f"{write_all('half')}; false")
    assert (project.read(), (project.results / "table").stat().st_ino) == (expect("one"), inode)
    [warning] = project.run(write_all("two"))
    assert "the old r/dir/one, r/one.part to" in warning
    assert project.read() == expect("two")
    assert project.list_hidden("outputs/old") == project.list_hidden("outputs/jobs") == []
    assert project.list_hidden("backups").count("one\n") == 2


def test_job_that_keeps_its_directories_starts_without_its_single_files(create_project) -> None:
    project = create_project()
    for text in ("one", "two", "three"):
        project.run(write_all(text).replace("mkdir", "mkdir -p"), old_outputs="keep_directories")
    project.run("echo half >> r/table; false", old_outputs="keep_directories")
    assert project.read() == expect("one") | expect("two") | expect("three")
    assert project.list_hidden("outputs/old") == project.list_hidden("backups") == []


def test_what_no_job_has_made_goes_to_the_backups(create_project) -> None:
    project = create_project()
    project.bash("echo database > r/table")
    assert "r/table" in project.run(write_all("one"))[0]
    project.bash("echo notes > r/dir/notes; echo edit >> r/one.part")
    project.run(write_all("two"))
    assert project.read() == expect("two")
    assert project.list_hidden("backups") == ["database\n", "notes\n", "one\n", "one\nedit\n"]


@pytest.mark.parametrize("is_own", [False, True])
def test_command_without_a_setting_stops_at_its_old_output(tmp_path: Path, *, is_own: bool) -> None:
    project = Project(tmp_path)
    project.run("echo day 1 > r/table", old_outputs=None) if is_own else project.bash("echo day 1 > r/table")
    with pytest.raises(TaskFailedError, match=r"`old_outputs: replace`.*`old_outputs: keep`.*r/table"):
        project.start(old_outputs=None)
    project.run("echo day 2 >> r/table", old_outputs="keep")
    assert project.read() == {"table": "day 1\nday 2\n"}


def test_kept_output_of_a_failed_job_can_be_continued_but_not_adopted(tmp_path: Path) -> None:
    project = Project(tmp_path)
    spec = JobSpec.model_validate({"argv": ["true"], "outputs": OUTPUTS})
    project.run("echo first half > r/table; false", old_outputs="keep")
    with pytest.raises(TaskFailedError, match="r/table"):
        check_complete(project.directory, spec, "w/t")
    ref = project.start(old_outputs="keep").ref
    project.bash("echo second half >> r/table")
    with pytest.raises(TaskFailedError, match="r/table"):
        check_complete(project.directory, spec, "w/t")
    project.swaps.commit(ref)
    check_complete(project.directory, spec, "w/t")
    assert project.read() == {"table": "first half\nsecond half\n"}


def test_job_finds_the_outputs_that_it_declares_as_inputs_or_that_upstream_tasks_wrote(tmp_path: Path) -> None:
    project = Project(tmp_path)
    project.bash(write_all("one"))
    upstream = FileView([(0, Manifest([Entry("r/dir/one", "file", is_in_project=True)]))])
    project.start(inputs=["r/table", "r"], upstream=upstream)
    assert project.read().keys() == {"table", "dir/one"}


def test_file_that_was_prepared_during_the_run_is_not_replaced(tmp_path: Path) -> None:
    project = Project(tmp_path)
    project.bash("echo header > r/table")
    with pytest.raises(TaskFailedError, match="r/table has been written since the run began"):
        project.start(run=new_run_id(datetime.now(UTC) - timedelta(minutes=1), 0, Random(0)))


def test_empty_directory_of_the_user_is_there_in_every_run(tmp_path: Path) -> None:
    project = Project(tmp_path)
    project.bash("mkdir r/dir")
    for name in "abc":
        project.run(f"touch r/dir/{name}")
        assert project.read() == {f"dir/{name}": ""}


@pytest.mark.parametrize("setting", [None, "replace"])
@pytest.mark.parametrize("has_ended", [False, True])
def test_two_tasks_with_one_directory_are_refused(tmp_path: Path, setting: str | None, *, has_ended: bool) -> None:
    project = Project(tmp_path)
    fields = {"outputs": ["r/dir"], "run": "1" * 16, "old_outputs": setting}
    ref = project.start("first", **fields).ref
    project.bash("mkdir r/dir; touch r/dir/a")
    if has_ended:
        project.swaps.commit(ref)
    with pytest.raises(TaskFailedError, match=r"first.*give each its own outputs"):
        project.start("second", **fields)
    assert project.read() == {"dir/a": ""}


def test_job_with_a_checkpoint_continues_its_new_outputs(tmp_path: Path) -> None:
    project = Project(tmp_path)
    project.run("echo old > r/table")
    for script in ("echo 1 >> r/table; false", "echo 2 >> r/table"):
        project.run(script, run="1" * 16, checkpoint={})
    assert (project.read(), project.list_hidden("backups")) == ({"table": "1\n2\n"}, [])


def test_failed_job_loses_no_file_that_it_has_moved_or_linked_to_its_outputs(tmp_path: Path) -> None:
    project = Project(tmp_path)
    project.bash("mkdir data; echo a > data/a; echo b > data/b; touch -t 202001010000 data/*")
    project.run("mv data/a r/table; sleep 0.02; ln -s ../data r/link; false", outputs=["r/table", "r/link/*"])
    assert (project.list_hidden("backups"), (project.directory / "data/b").read_text()) == (["a\n"], "b\n")


@pytest.mark.parametrize("ending", ["commit", "roll_back"])
@pytest.mark.parametrize("name", ["r/mine.part", "r/dir/mine"])
def test_file_that_the_user_saves_among_new_outputs_is_not_lost(tmp_path: Path, name: str, ending: str) -> None:
    project = Project(tmp_path)
    ref = project.start().ref
    project.bash(f"{write_all('one')}; echo mine > {name}")
    getattr(project.swaps, ending)(ref)
    project.run(write_all("two"))
    assert (project.read(), project.list_hidden("backups").count("mine\n")) == (expect("two"), 1)


def test_old_file_is_deleted_if_the_job_makes_its_path_again(create_project) -> None:
    project = create_project()
    project.run("mkdir -p r/dir/sub; echo one > r/dir/sub/a; echo one > r/table")
    assert project.run("mkdir -p r/dir/sub; echo two > r/dir/sub/a; echo two > r/table") == []
    assert project.list_hidden("backups") == []


def test_search_finds_no_old_output_no_backup_and_no_file_of_a_failed_job(create_project) -> None:
    project = create_project()
    write = "mkdir -p r/dir/sub.d; echo 1 | tee r/dir/sub.d/a.csv > r/total.csv"
    outputs = ["r/dir", "r/total.csv"]
    project.bash(f"{write}; touch r/dir/mine.csv")
    for script in (write, f"{write}; false"):
        project.run(script, outputs=outputs)
    project.start(outputs=outputs)
    assert [*project.directory.rglob("*.csv"), *project.results.resolve().rglob("*.csv")] == []
    assert [path for path in project.results.resolve().rglob("sub.d") if "backups" not in path.parts] == []
    backups = (path for root in (project.directory, project.results) for path in root.glob(".warrener/backups/*/r/*/*"))
    assert "mine.csv~" in {path.name for path in backups}


def test_old_outputs_return_that_version_0_4_0_had_moved_aside_before_a_crash(tmp_path: Path) -> None:
    project = Project(tmp_path)
    key = hash_name(json.dumps([sorted(OUTPUTS), ""]))
    aside = f".warrener/outputs/old/{key}/r"
    project.bash(f"mkdir -p .warrener/outputs/jobs {aside}/dir; echo old | tee {aside}/table > {aside}/dir/a")
    leaving = ["r/dir", "r/dir/a", "r/table"]
    plan = ["", "", [*get_current_process()], ["w/t", "1" * 16], "", False, "backups/1", OUTPUTS, {}, leaving, []]
    (project.directory / ".warrener/outputs/jobs" / key).write_text(json.dumps(plan))
    project.bash("echo half > r/table")
    project.run("false")
    assert (project.read(), project.list_hidden("backups")) == ({"table": "old\n", "dir/a": "old\n"}, ["half\n"])


@pytest.fixture(params=["same disk", "other disk", "root of another disk"])
def scratch(request: pytest.FixtureRequest, tmp_path: Path):
    """An empty directory outside the project. Nothing can be put beside the last one."""
    if request.param != "same disk" and not Path("/dev/shm").is_dir():
        pytest.skip("there is no second file system")
    with tempfile.TemporaryDirectory(dir=tmp_path if request.param == "same disk" else "/dev/shm") as root:
        path = Path(root, "" if request.param == "root of another disk" else "scratch")
        path.mkdir(exist_ok=True)
        yield path


def read_visible(directory: Path) -> dict[str, str]:
    return {path.name: path.read_text() for path in directory.glob("[!.]*")}


@pytest.mark.parametrize(("link", "output"), [("out", "out"), ("r/dir/out", "r/dir")])
def test_job_writes_through_a_link_to_a_directory(tmp_path: Path, scratch: Path, link: str, output: str) -> None:
    project = Project(tmp_path)
    project.bash(f"mkdir r/dir; ln -s {scratch} {link}")
    project.run(f"echo 1 >> {link}/a; echo only > {link}/b", outputs=[output], old_outputs=None)
    project.run(f"echo half >> {link}/a; false", outputs=[output])
    assert read_visible(scratch) == {"a": "1\n", "b": "only\n"}
    [warning] = project.run(f"test -z $(find {link}/ -name a); echo 2 >> {link}/a", outputs=[output])
    assert f"moved the old {link}/b to" in warning
    assert ((project.directory / link).readlink(), read_visible(scratch)) == (scratch, {"a": "2\n"})
    assert project.run(f"echo 3 >> {link}/a", outputs=[output]) == []


def test_job_writes_through_a_link_to_a_file(tmp_path: Path, scratch: Path) -> None:
    project = Project(tmp_path)
    project.bash(f"ln -s {scratch}/big out")
    for script in ("echo 1 >> out", "echo 2 >> out", "echo half >> out; false"):
        assert project.run(script, outputs=["out"]) == []
    assert ((project.directory / "out").is_symlink(), read_visible(scratch)) == (True, {"big": "2\n"})


@pytest.mark.parametrize("ending", ["true", "false"])
def test_job_that_removes_a_link_leaves_its_target_as_it_was(tmp_path: Path, scratch: Path, ending: str) -> None:
    project = Project(tmp_path)
    project.bash(f"ln -s {scratch} out; echo old > out/a")
    project.run(f"rm -r out; mkdir out; echo new > out/a; {ending}", outputs=["out"])
    assert read_visible(scratch) == {"a": "old\n"}


@pytest.mark.parametrize("maker", ["the job", "the user, to a declared input", "the user, to a named input"])
def test_link_that_is_an_output_is_replaced_without_its_target(tmp_path: Path, maker: str) -> None:
    project = Project(tmp_path)
    (source := tmp_path / "reference").write_text("data")
    script = f"test -e {source}; ln -s {source} out"
    project.run(script, outputs=["out"]) if maker == "the job" else project.bash(script)
    fields = {"inputs": [str(tmp_path)]} if "declared" in maker else {}
    fields |= {"argv": ["ln", "-s", str(source), "out"]} if "named" in maker else {}
    project.start(outputs=["out"], **fields)
    assert (os.path.lexists(project.directory / "out"), source.read_text()) == (False, "data")


def test_read_only_directory_is_replaced_and_returns_as_it_was(tmp_path: Path) -> None:
    project = Project(tmp_path)
    for script in (write_all("one"), write_all("two"), "false"):
        project.run(f"{script}; chmod -R a-w r/dir")
    assert (project.read(), (project.results / "dir").stat().st_mode & 0o222) == (expect("two"), 0)


class Killed(BaseException):
    pass


@contextmanager
def kill_after(steps: int):
    """Let the block change the file system only some times. Yield a list that has an item if it was stopped."""
    killed, calls = [], count()

    def wrap(function):
        def change(*args, **kwargs):
            if next(calls) >= steps:
                killed.append(True)
                raise Killed
            return function(*args, **kwargs)

        return change

    with ExitStack() as stack, suppress(Killed):
        for name in ("rename", "replace", "unlink", "symlink", "rmdir"):
            stack.enter_context(patch.object(os, name, wrap(getattr(os, name))))
        yield killed


@pytest.mark.parametrize("ending", ["true", "false"])
def test_kill_at_any_step_leaves_one_whole_version_and_the_users_file(create_project, ending: str) -> None:
    for steps in count():
        project = create_project()
        project.run(write_all("one"))
        project.bash("echo notes > r/dir/notes")
        with kill_after(steps) as killed:
            project.run(f"{write_all('two')}; {ending}")
        shutil.rmtree(project.site.work_dir)
        project.run("false")
        old = expect("one") | {"dir/notes": "notes\n"}
        assert project.read() in ([old, expect("two")] if ending == "true" else [old])
        project.run(write_all("three"))
        assert project.read() == expect("three")
        assert "notes\n" in project.list_hidden("backups")
        assert project.list_hidden("outputs/old") == []
        if not killed:
            assert steps > 5
            break
