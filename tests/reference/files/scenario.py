"""Applies random edits, failures, interruptions and clean-ups to a project, and checks every run that succeeds.

A run may fail only if a failure was injected, or with an error that names a file that was edited during a run, damaged
in the store, written by a job that must not write it, or put by the user where a task's output belongs. The second kind
is counted as a refusal. The scenario then does what a user would do, and a later run must succeed.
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

from tests.reference.files.generator import Project, Source, Task
from tests.reference.files.installation import Command, Installation
from tests.reference.files.plain import read_tree, run_plain, write_source

_WORKFLOW = "workflow.yaml"
_OWN_RESULT = "results/README"
_MAX_REFUSALS = 3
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
        counts: The numbers of steps, comparisons and refusals.
    """

    def __init__(self, seed: int, installation: Installation) -> None:
        self.directory = installation.directory / f"seed-{seed}"
        self.log: list[str] = []
        self.counts: Counter[str] = Counter()
        self._installation, self._project, self._random = installation, Project(seed), Random(f"steps {seed}")
        self._root = self.directory / "project"
        self._is_embedded = installation.is_local and (
            installation.options.server == "embedded" or seed % _EMBEDDED_EVERY == _EMBEDDED_EVERY - 1
        )
        self._state = self._root / ".warrener" if self._is_embedded else installation.state
        self._written: dict[str, Source] = {}
        self._other_files = {_OWN_RESULT: Source("written by hand\n", 16, 0o640, 1_500_000_000)}
        if config := installation.options.config:
            self._other_files["warrener.toml"] = Source(config, len(config.encode()), 0o644, 1_500_000_000)
        self._edited_results: dict[str, bytes] = {}
        self._excuses: dict[str, str] = {}  # The paths that an error may name, with the reason.
        self._damaged: dict[Path, int] = {}
        self._started_ns = time.time_ns()

    def run(self) -> None:
        """Run the scenario. Raises `ViolationError` at the first difference."""
        steps = [self._step_edit] * 3 + [self._step_user_file, self._step_write_input, self._step_clean]
        faults = [self._step_fail, self._step_fail, self._step_interrupt, self._step_interrupt, self._step_race]
        faults = faults if self._installation.options.has_switches else []
        self._root.mkdir(parents=True)
        has_failed = True
        try:
            self._save()
            self._run_step(self._random.choice([*faults, *[self._finish] * 5]))
            for _ in range(2):
                self._run_step(self._random.choice([*steps, self._step_clean, *faults]))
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
        if "exit code 17" not in failed.output:
            self._accept_refusal(failed)
            self._finish()
            return
        self._check_user_files()
        project, choice = self._project, self._random.random()
        if choice < 0.45:
            if self._random.random() < 0.7:
                self._excuses[self._edit(project.edit_source)] = "source edited before rerun"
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
                self._excuses[self._edit()] = "source edited during a run"
        self._finish()

    def _step_race(self) -> None:
        """Edit a source during a run. That run may see either version, but must not mislead the next one."""
        with self._set_switch("hold"):
            command = self._start_until_held()
            self._excuses[self._edit(self._project.edit_source)] = "source edited during a run"
        if self._wait(command).exit_code:
            self._accept_refusal(command)
        self._expire_excuses()
        self._finish()

    def _step_clean(self) -> None:
        self._clean()
        self._random.choice([self._edit, self._edit, lambda: None])()
        self._finish()

    def _step_user_file(self) -> None:
        """Edit a published file in place, or leave a file in the project where the outputs of a map belong."""
        maps = [task for task in self._project.tasks if task.is_map]
        if maps and self._random.random() < 0.5:
            path = re.sub(r"\{+[^}]*}+", "leftover", self._random.choice(maps).output)
            self._other_files[path] = Source("leftover\n", 9, 0o644, 1_500_000_000)
            self._excuses[path] = "project file at an output's path"
        else:
            path = self._random.choice(sorted(run_plain(self._project, self.directory).published))
            file = (self._root / "results" / path).resolve()
            path, mode = str(file.relative_to(self._root / "results")), file.stat().st_mode
            file.chmod(0o600)
            with file.open("ab") as stream:
                stream.write(b"edited by hand %d\n" % len(self.log))
            file.chmod(mode)
            self._edited_results[path] = file.read_bytes()
            self._excuses[path] = "edited result"
        self.log.append(f"the user writes {path}")
        self._edit()
        self._finish()

    def _step_write_input(self) -> None:
        """Run a job that appends to its input. Neither the original nor any later result may change."""
        tasks = self._project.tasks
        outputs = [task.output for task in tasks if task.declares_output and task.output.endswith(".out")]
        path = self._random.choice(["ref/table.txt", self._random.choice(outputs or ["ref/table.txt"])])
        tasks.append(Task("overwrite", f"echo damage >> {path}; echo $V > overwrite.out", "overwrite.out", [path]))
        self._save()
        command = self._run_workflow()
        self._check_user_files()
        if command.exit_code:
            self._excuses[path] = "write to an input"
            self._accept_refusal(command)
        elif path in self._project.sources:
            raise ViolationError("lost write", f"a job has changed the source {path}, and the run has succeeded")
        else:
            self._compare()
        tasks.pop()
        self._edit(self._project.edit_workflow)
        self._finish()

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
            if "\n  clean " in self._installation.get_help() and self._installation.is_local:
                self._note("warrener clean")
                if (command := self._wait(self._start("clean", "--yes"))).exit_code:
                    raise ViolationError("unexpected failure", command.output)
            return
        # A read-only source may be linked into the store. Damaging it there would damage the original.
        sources = {(self._root / path).stat().st_ino for path in self._written}
        for path in sorted((self._state / "site/store").rglob("*")):
            with suppress(FileNotFoundError):
                info = path.lstat()
                is_candidate = stat.S_ISREG(info.st_mode) and info.st_ctime_ns > self._started_ns
                if is_candidate and info.st_ino not in sources and random.random() < 0.3:
                    self._damage(path, info, random.choice(["delete", "truncate", "overwrite"]))
        if self._damaged:
            paths = [*self._project.sources, *run_plain(self._project, self.directory).outputs]
            self._excuses |= {path: "damaged store" for path in paths if "." in path or "/" in path}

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
        self._written = files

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
        for _ in range(_MAX_REFUSALS):
            command = self._start_workflow()
            if not command.wait(until=reached.exists):
                raise ViolationError("timeout", command.output)
            if command.exit_code is None:
                return command
            if self._wait(command).exit_code == 0:
                raise ViolationError("job did not run", command.output)
            self._accept_refusal(command)
        raise ViolationError("no recovery", command.output)

    def _wait(self, command: Command) -> Command:
        if not command.wait():
            raise ViolationError("timeout", command.output)
        self.log.append(f"{command.output}exit code {command.exit_code}")
        if "Traceback (most recent call last)" in command.output:
            raise ViolationError("traceback", command.output)
        return command

    def _finish(self, *arguments: str) -> None:
        """Run this command, or else the workflow, until it succeeds, and check the results."""
        if arguments:
            self._note(" ".join(word for word in arguments if word in ("rerun", "--with")))
        command = self._wait(self._start(*arguments)) if arguments else self._run_workflow()
        for _ in range(_MAX_REFUSALS):
            if command.exit_code == 0:
                break
            self._check_user_files()
            self._accept_refusal(command)
            command = self._run_workflow()
        if command.exit_code:
            raise ViolationError("no recovery", command.output)
        self._expire_excuses()
        self._check_user_files()
        self._compare()

    def _expire_excuses(self) -> None:
        """Keep only the causes that can go unnoticed in one run, and stop a later one."""
        lasting = ("damaged store", "project file at an output's path")
        self._excuses = {path: reason for path, reason in self._excuses.items() if reason in lasting}

    def _accept_refusal(self, command: Command) -> None:
        """Count a failure that names an excused file, and remove the user's file if it is in the way."""
        if "changed as we read it" in command.output and "set `input_mode: copy`" in command.output:
            self._note("refusal (tar noticed another job's link)")
            return
        named = {path: reason for path, reason in self._excuses.items() if path in command.output}
        named = {
            path: reason for path, reason in named.items() if reason != "edited result" or "results" in command.output
        }
        named = {path: reason for path, reason in named.items() if "." in path or "/" in path}  # Not names of tasks.
        if not named:
            self._check_user_files()
            raise ViolationError("unexpected failure", command.output)
        self._note(f"refusal ({min(named.values())})")
        for path in named:
            if self._other_files.pop(path, None):
                self._save()
                (self._root / path).parent.rmdir()
            if self._edited_results.pop(path, None):
                (self._root / "results" / path).unlink(missing_ok=True)

    def _check_user_files(self) -> None:
        for path, source in self._written.items():
            file = self._root / path
            if file.is_symlink() or not file.is_file() or file.read_bytes() != source.content:
                raise ViolationError("damaged source", f"the content of {path} has changed")
            info = file.stat()
            if (stat.S_IMODE(info.st_mode), info.st_mtime_ns) != (source.mode, source.mtime_s * 10**9):
                raise ViolationError("damaged source", f"{path} was {source}, and is {info}")
        for file in self._root.rglob("*"):
            path = str(file.relative_to(self._root))
            if not (file.is_dir() or path in self._written or path.startswith(("results/", ".warrener/"))):
                raise ViolationError("stray file", f"{path} has appeared in the project")
        for path, content in self._edited_results.items():
            files = (file for file in self._root.rglob("*") if file.is_file())
            if not any(file.stat().st_size == len(content) and file.read_bytes() == content for file in files):
                raise ViolationError("lost edit", f"the project has no copy of the edited results/{path}")

    def _compare(self) -> None:
        self.counts["compared runs"] += 1
        results = self._root / "results"
        expected, actual = run_plain(self._project, self.directory).published, read_tree(results)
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
