"""Applies random edits, failures, interruptions and clean-ups to a project, and checks every run.

The project is a Git repository with uncommitted work, in a directory that belongs to a group. Every run must succeed
with the results of bash. The only exceptions are those in which bash has no result to compare with: a job was told to
fail or edits its input, a source is missing, or a source changes during the run. The error must then name the cause.
A task with a `Mistake` may also stop the first runs, with an error that says what to add.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import stat
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from random import Random

import yaml

from tests.reference.files.generator import TOOL_SCRIPT, Project, Source, Task
from tests.reference.files.installation import Command, Installation, use_umask
from tests.reference.files.plain import FileState, commit, read_tree, run_git, run_plain, write_source

_WORKFLOW = "workflow.yaml"
_OWN_RESULT = "results/README"
_DRAFT = "paper.md"
_STAGED = "plan.md"
_EMBEDDED_EVERY = 10


class ViolationError(Exception):
    """Warrener has broken a guarantee. `kind` groups the violations of a campaign."""

    def __init__(self, kind: str, detail: str) -> None:
        super().__init__(f"{kind}: {detail}")
        self.kind = kind


class Scenario:
    """The life of one project.

    Attributes:
        directory: Contains the project, and is kept after a violation.
        log: The actions so far, and what the commands have printed.
        counts: The numbers of steps, commands and comparisons.
    """

    def __init__(self, seed: int, installation: Installation) -> None:
        self.directory = installation.directory / f"seed-{seed}"
        self.log: list[str] = []
        self.counts: Counter[str] = Counter()
        self._installation = installation
        self._random = Random(f"steps {seed}")
        self._project = Project(seed, is_visible=installation.is_local and installation.options.target in ("", "slurm"))
        self._umask = self._random.choice([0o002, 0o022])
        if not installation.is_local:  # The jobs of a shared server have the umask of its workers.
            self._umask = 0o022
        self._root = self.directory / "project"
        # Only an embedded server has its jobs' directories inside the project, where a search upwards can go wrong.
        self._is_embedded = installation.is_local and (
            installation.options.server == "embedded"
            or seed % _EMBEDDED_EVERY == _EMBEDDED_EVERY - 1
            or self._project.searches_upwards
        )
        self._state = self._root / ".warrener" if self._is_embedded else installation.state
        self._written: dict[str, Source] = {}
        self._other_files = {
            _OWN_RESULT: Source("written by hand\n", 16, 0o640, 1_500_000_000),
            _DRAFT: Source("committed\n", 10, 0o664, 1_500_000_000),
            ".gitignore": Source("/results/\n", 10, 0o664, 1_500_000_000),
        }
        if config := installation.options.config:
            self._other_files["warrener.toml"] = Source(config, len(config.encode()), 0o644, 1_500_000_000)
        self._edited_results: dict[str, bytes] = {}
        self._moved: dict[str, bytes] = {}
        self._project_paths: set[str] = set()  # The starts of the paths that jobs in the project have read or written.
        self._git_states: dict[Path, str] = {}
        self._is_cache_complete = True
        self._damaged: dict[Path, int] = {}
        self._started_ns = time.time_ns()

    def run(self) -> None:
        """Run the scenario. Raises `ViolationError` at the first difference."""
        steps = [self._step_edit] * 3 + [self._step_clean, self._step_disturb] * 2
        steps += [self._step_user_file, self._step_write_input, self._step_delete_results, self._step_remove_source]
        steps += [self._step_disturb] * (7 if any(task.works_in_project for task in self._project.tasks) else 1)
        faults = [self._step_fail, self._step_fail, self._step_interrupt, self._step_interrupt, self._step_race]
        faults = faults if self._installation.options.has_switches else []
        has_failed = True
        try:
            with use_umask(self._umask):
                self._create_project()
                self._correct_mistakes()
                self._run_step(self._random.choice([*faults, *[self._finish] * 5]))
                for _ in range(2):
                    self._run_step(self._random.choice([*steps, *faults, *faults[-1:]]))
            has_failed = False
        finally:
            self._remove_switches()
            self._installation.stop_project(self._root, is_embedded=self._is_embedded, has_failed=has_failed)
            for path, mtime_ns in self._damaged.items():  # Later projects may have the same content.
                with suppress(FileNotFoundError):
                    if path.stat().st_mtime_ns == mtime_ns:
                        path.unlink()
        shutil.rmtree(self.directory)

    def _run_step(self, step: Callable[[], None]) -> None:
        self._note(step.__name__.removeprefix("_step").strip("_").replace("_", " "))
        step()

    def _correct_mistakes(self) -> None:
        """Run the workflow as it was first written, and follow the advice of each stop."""
        while mistakes := [(task, task.mistake.advice) for task in self._project.tasks if task.mistake]:
            command = self._run_workflow()
            self._check_user_files()
            if command.exit_code == 0:
                self._note("mistake without effect")
                self._compare()
            else:
                self._note("stop with advice")
                mistakes = [(task, advice) for task, advice in mistakes if re.search(advice, command.output)]
                if not mistakes:
                    raise ViolationError("unexpected failure", command.output)
            for task, _ in mistakes:
                task.mistake = None
            self._save()

    def _step_edit(self) -> None:
        for _ in range(self._random.randint(1, 2)):
            self._edit()
        self._finish()

    def _step_fail(self) -> None:
        """Make one job fail, perhaps correct something, and continue with `rerun` or `run`."""
        with self._set_switch("fail"):
            failed = self._run_workflow()
        if failed.exit_code == 0:
            raise ViolationError("ignored failure", failed.output)
        self._check_failure(failed, "exit code 17")
        project, choice = self._project, self._random.random()
        if choice < 0.45:
            if self._random.random() < 0.7:
                self._edit(project.edit_source)
            self._finish("rerun", "last", "--watch")
        elif choice < 0.6 and "--with" in self._installation.get_help("rerun"):
            self._edit(project.edit_workflow)
            self._finish("rerun", "last", "--watch", "--with", _WORKFLOW)
        else:
            self._random.choice([self._edit, self._clean, lambda: None])()
            self._finish()

    def _step_interrupt(self) -> None:
        """Stop a run while a job waits, or shortly after it has continued, and repeat the command."""
        how = self._random.choice(["Ctrl-C", "Ctrl-C", "kill command", "kill command", "kill command and server"])
        delay_s = self._random.choice([None, self._random.uniform(0, 0.4)])
        with self._set_switch("hold"):
            command = self._start_until_held()
            if delay_s is not None:
                self._remove_switches()
                time.sleep(
                    delay_s
                )  # This only varies the moment of the fault. Every moment must give the same results.
            self._note(how)
            command.send_signal(signal.SIGINT if how == "Ctrl-C" else signal.SIGKILL)
            self._wait(command)
            if how.endswith("server"):
                self._installation.kill_server(self._root if self._is_embedded else None)
            if self._random.random() < 0.5:
                self._edit()
        self._finish()

    def _step_race(self) -> None:
        """Edit a source during a run. That run must use one version or name the file, and not mislead the next one."""
        with self._set_switch("hold"):
            before = run_plain(self._project, self.directory).published
            command = self._start_until_held()
            path = self._edit(self._project.edit_source)
        if self._wait(command).exit_code:
            self._check_failure(command, path)
            self._note("the run names the edited source")
        else:
            try:
                self._compare(before)
            except ViolationError:
                self._compare()
        self._finish()

    def _step_clean(self) -> None:
        self._clean()
        self._random.choice([self._edit, self._edit, lambda: None])()
        self._finish()

    def _step_user_file(self) -> None:
        """Leave a file in the project where the outputs of a map belong, or else edit a published file."""
        maps = [task for task in self._project.tasks if task.is_map]
        if maps:
            path = re.sub(r"\{+[^}]*}+", "leftover", self._random.choice(maps).output)
            self._other_files[path] = Source("leftover\n", 9, 0o644, 1_500_000_000)
            self.log.append(f"the user writes {path}")
        else:
            self._disturb(self._choose_result(), "edit")
        self._edit()
        self._finish()

    def _step_disturb(self) -> None:
        """Edit, move or delete a published result or an output in the project, which may be the only copy."""
        if self._random.random() < 0.5:
            self._run_clean()
        outputs = run_plain(self._project, self.directory).outputs
        roots = tuple(task.output.partition("{")[0] for task in self._project.tasks if task.works_in_project)
        in_project = [path for path in sorted(outputs) if path.startswith(roots) and (self._root / path).is_file()]
        paths = [self._choose_result()]
        if in_project:
            output = self._random.choice(in_project)
            paths = self._random.choice([[output], [output], [output, *paths]])
        for path in paths:
            self._disturb(path, self._random.choice(["edit", "overwrite", "move", "delete"]))
        if self._random.random() < 0.6:
            self._edit(self._project.edit_workflow)
        self._finish()

    def _step_delete_results(self) -> None:
        """Delete `results/`. No job may run again, unless a clean-up has freed the other copies."""
        if self._random.random() < 0.6:
            self._run_clean()
        shutil.rmtree(self._root / "results")
        self._other_files.pop(_OWN_RESULT, None)
        self._written.pop(_OWN_RESULT, None)
        self._edited_results.clear()
        tasks = self._project.tasks
        if self._is_cache_complete and all(task.declares_output for task in tasks):
            self._note("no job may run")
            for task in tasks:
                for sample in self._project.samples if task.is_map else [""]:
                    (self.directory / f"switch-{task.name}{sample}.fail").touch()
        self._finish()
        self._remove_switches()

    def _step_remove_source(self) -> None:
        """Move a source away, which must stop a run that declares it, and then put a copy in its place."""
        path = "ref/table.txt"
        (self._root / path).rename(self.directory / "table.txt")
        source = self._written.pop(path)
        if any(path in task.inputs for task in self._project.tasks):
            command = self._run_workflow()
            if command.exit_code == 0:
                raise ViolationError("ignored failure", f"{path} is missing, and the run has succeeded")
            self._check_failure(command, path)
        write_source(self.directory / "table.txt", Source("changed\n", source.size_bytes, 0o644, source.mtime_s))
        self._edit(self._project.edit_workflow)
        self._finish()

    def _step_write_input(self) -> None:
        """Run a job that appends to its input. It must fail, and neither the original nor a later result may change."""
        tasks = self._project.tasks
        outputs = [task.output for task in tasks if task.declares_output and task.output.endswith(".out")]
        path = self._random.choice(["ref/table.txt", self._random.choice(outputs or ["ref/table.txt"])])
        script = f"chmod u+w {path}; echo damage >> {path}; echo $V > overwrite.out"
        tasks.append(Task("overwrite", script, "overwrite.out", [path]))
        self._save()
        command = self._run_workflow()
        if command.exit_code == 0:
            raise ViolationError("lost write", f"a job has changed its input {path}, and the run has succeeded")
        self._check_failure(command, path)
        tasks.pop()
        self._edit(self._project.edit_workflow)
        self._finish()

    def _choose_result(self) -> str:
        path = self._random.choice(sorted(run_plain(self._project, self.directory).published))
        return str((self._root / "results" / path).resolve().relative_to(self._root.resolve()))

    def _disturb(self, path: str, how: str) -> None:
        """Change a file that a run has written. `overwrite` keeps its size and its time."""
        is_result = path.startswith("results/")
        self._note(f"{how} {'result' if is_result else 'output in the project'}")
        self.log.append(path)
        file = self._root / path
        info = file.stat()
        if how == "delete":
            file.unlink()
        elif how == "move":
            new_path = f"moved-{len(self.log)}"
            self._moved[new_path] = file.read_bytes()
            file.rename(self._root / new_path)
        else:
            file.chmod(0o600)
            with file.open("ab" if how == "edit" else "r+b") as stream:
                stream.write(b"edited by hand %d\n" % len(self.log) if how == "edit" else b"#")
            file.chmod(info.st_mode)
            if how == "overwrite":
                os.utime(file, ns=(info.st_atime_ns, info.st_mtime_ns))
            if is_result:
                self._edited_results[path] = file.read_bytes()

    def _edit(self, edit: Callable[[], str] | None = None) -> str:
        project = self._project
        edit = edit or self._random.choice([*[project.edit_source] * 2, project.edit_samples, project.edit_workflow])
        name = edit()
        self.log.append(f"{edit.__name__} {name}: {self._written.get(name)} -> {project.sources.get(name)}")
        self._save()
        return name

    def _clean(self) -> None:
        """Run `warrener clean`, or delete or damage some of the files that this project has added to the store."""
        random = Random(self._random.random())  # The store's content must not affect the later steps.
        if random.random() < 0.4:
            self._run_clean()
            return
        self._is_cache_complete = False
        for path in sorted((self._state / "site/store").rglob("*")):
            with suppress(FileNotFoundError):
                info = path.lstat()
                if stat.S_ISREG(info.st_mode) and info.st_ctime_ns > self._started_ns and random.random() < 0.3:
                    self._damage(path, info, random.choice(["delete", "truncate", "overwrite"]))

    def _run_clean(self) -> None:
        if self._installation.is_local:
            self._note("warrener clean")
            self._is_cache_complete = False
            self._check_success(self._wait(self._start("clean", "--yes")))

    def _damage(self, path: Path, info: os.stat_result, how: str) -> None:
        self.counts[f"{how} stored file"] += 1
        self.log.append(f"{how} {path}")
        self._damaged[path] = 0
        if how == "delete":
            path.unlink()
            return
        path.chmod(0o600)
        with path.open("r+b") as stream:
            if how == "truncate":
                stream.truncate(info.st_size // 2)
            else:
                stream.write(b"#")
        path.chmod(info.st_mode)
        self._damaged[path] = path.stat().st_mtime_ns

    def _save(self) -> None:
        """Write the files that have changed."""
        text = yaml.safe_dump(self._project.format_workflow(f"{self.directory}/switch"), sort_keys=False)
        files = self._project.sources | self._other_files
        old = self._written.get(_WORKFLOW)
        files[_WORKFLOW] = old if old and old.text == text else Source(text, len(text), 0o644, int(time.time()))
        for path in self._written.keys() - files.keys():
            (self._root / path).unlink()
        for path, source in files.items():
            if source != self._written.get(path):
                write_source(self._root / path, source)
                self._installation.give_to_user(self._root / path)
        if files[TOOL_SCRIPT] != self._written.get(TOOL_SCRIPT):
            repository = (self._root / TOOL_SCRIPT).parent
            commit(repository, Path(TOOL_SCRIPT).name)
            self._record_repository(repository)
        self._written = files
        for task in self._project.tasks:
            if task.works_in_project:
                self._project_paths |= {re.split(r"[{*]", path)[0] for path in (task.output, *task.inputs)}
        self._project_paths -= {"data/"}

    def _create_project(self) -> None:
        self._root.mkdir(parents=True)
        os.chown(self._root, -1, self._installation.lab_gid)
        self._root.chmod(0o2775)
        self._save()
        commit(self._root, _DRAFT, ".gitignore", _WORKFLOW, "scripts", "notes")
        self._other_files[_DRAFT] = Source("not committed\n", 14, 0o664, 1_500_000_100)
        self._other_files[_STAGED] = Source("staged\n", 7, 0o664, 1_500_000_100)
        self._save()
        run_git(self._root, "add", _STAGED)
        self._record_repository(self._root)

    def _record_repository(self, repository: Path) -> None:
        for path in (repository / ".git").rglob("*"):
            self._installation.give_to_user(path)
        self._git_states[repository] = _read_git_state(repository)

    @contextmanager
    def _set_switch(self, action: str) -> Iterator[None]:
        """Make one job fail or wait. Its command gets a new version, so that it cannot be cached."""
        task = self._random.choice([task for task in self._project.tasks if task.has_switches])
        task.version = max(each.version for each in self._project.tasks) + 3 + self.counts["switch"] * 10
        self.counts["switch"] += 1
        self._save()
        name = task.name + (self._random.choice(self._project.samples) if task.is_map else "")
        self.log.append(f"{name} will {action}")
        (self.directory / f"switch-{name}.{action}").touch()
        yield
        self._remove_switches()

    def _remove_switches(self) -> None:
        for pattern in ("switch-*.*", "switch-reached"):
            for path in self.directory.glob(pattern):
                path.unlink()

    def _start(self, *arguments: str) -> Command:
        self.log.append(f"$ warrener {' '.join(arguments)}")
        self.counts["commands"] += 1
        return self._installation.start(arguments, self._root, is_embedded=self._is_embedded)

    def _start_workflow(self) -> Command:
        return self._start("run", _WORKFLOW, "--quiet", *self._installation.run_options)

    def _run_workflow(self) -> Command:
        return self._wait(self._start_workflow())

    def _start_until_held(self) -> Command:
        (reached := self.directory / "switch-reached").unlink(missing_ok=True)
        command = self._start_workflow()
        if not command.wait(until=reached.exists):
            raise ViolationError("timeout", command.output)
        if command.exit_code is None:
            return command
        self._check_success(self._wait(command))
        raise ViolationError("job did not run", command.output)

    def _wait(self, command: Command) -> Command:
        if not command.wait():
            raise ViolationError("timeout", command.output)
        self.log.append(f"{command.output}exit code {command.exit_code}")
        if "Traceback (most recent call last)" in command.output:
            raise ViolationError("traceback", command.output)
        return command

    def _finish(self, *arguments: str) -> None:
        """Run this command, or else the workflow, and check the results."""
        if arguments:
            self._note(" ".join(word for word in arguments if word in ("rerun", "--with")))
        self._check_success(self._wait(self._start(*arguments)) if arguments else self._run_workflow())
        self._compare()
        self._check_sharing()

    def _check_success(self, command: Command) -> None:
        self._check_user_files()
        if command.exit_code:
            raise ViolationError("unexpected failure", command.output)

    def _check_failure(self, command: Command, cause: str) -> None:
        self._check_user_files()
        if cause not in command.output:
            raise ViolationError("unexpected failure", command.output)

    def _check_user_files(self) -> None:
        for path, source in self._written.items():
            file = self._root / path
            if file.is_symlink() or not file.is_file() or file.read_bytes() != source.content:
                raise ViolationError("damaged source", f"the content of {path} has changed")
            info = file.stat()
            if (stat.S_IMODE(info.st_mode), info.st_mtime_ns) != (source.mode, source.mtime_s * 10**9):
                raise ViolationError("damaged source", f"{path} was {source}, and is {info}")
        for path, content in self._moved.items():
            if not (self._root / path).is_file() or (self._root / path).read_bytes() != content:
                raise ViolationError("damaged source", f"{path}, which the user has moved there, has changed")
        for repository, state in self._git_states.items():
            if (actual := _read_git_state(repository)) != state:
                raise ViolationError("damaged repository", f"{repository} had\n{state}and has\n{actual}")
        allowed = ("results/", ".warrener/", ".git/", "tool/.git/", "scripts/__pycache__/", *self._project_paths)
        for file in self._root.rglob("*"):
            path = str(file.relative_to(self._root))
            if not (file.is_dir() or path in self._written or path in self._moved or path.startswith(allowed)):
                raise ViolationError("stray file", f"{path} has appeared in the project")
        for path, content in self._edited_results.items():
            files = (file for file in self._root.rglob("*") if file.is_file())
            if not any(file.stat().st_size == len(content) and file.read_bytes() == content for file in files):
                raise ViolationError("lost edit", f"the project has no copy of the edited {path}")

    def _check_sharing(self) -> None:
        """Check that the results belong to the group, that it can reach the run's files, and that Git ignores those."""
        for path in (self._root / "results").rglob("*"):
            if path.lstat().st_gid != self._installation.lab_gid:
                raise ViolationError("wrong group", str(path))
        if untracked := run_git(self._root, "ls-files", "--others", "--exclude-standard", ".warrener"):
            raise ViolationError("stray file", f"`git add .` would add {untracked}")
        for file in (self._root / ".warrener/latest").rglob("*") if self._is_embedded else ():
            for parent in file.resolve().parents:
                if file.exists() and self._root in parent.parents and not parent.stat().st_mode & stat.S_IXGRP:
                    raise ViolationError("not shared", f"the group cannot enter {parent} to read {file}")

    def _compare(self, expected: dict[str, FileState] | None = None) -> None:
        self.counts["compared runs"] += 1
        results = self._root / "results"
        expected = expected or run_plain(self._project, self.directory).published
        actual = read_tree(results)
        for path, state in expected.items():
            if path not in actual:
                raise ViolationError("missing result", f"results/{path}")
            if actual[path] != state:
                kind = "wrong mode" if actual[path].digest == state.digest else "wrong content"
                raise ViolationError(kind, f"results/{path}\n  bash:     {state}\n  Warrener: {actual[path]}")
        # Earlier results may remain beside the present ones, but a published directory is replaced as a unit.
        directories = tuple(entry for entry in self._project.publish if entry.endswith("/"))
        for path in sorted(actual.keys() - expected.keys()):
            if path.startswith(directories) and (results / path).read_bytes() not in self._edited_results.values():
                raise ViolationError("extra result", f"results/{path}")

    def _note(self, action: str) -> None:
        self.counts[action] += 1
        self.log.append(f"-- {action}")


def _read_git_state(repository: Path) -> str:
    """Return the history of a repository's HEAD, and what is staged."""
    return run_git(repository, "reflog") + run_git(repository, "ls-files", "--stage")
