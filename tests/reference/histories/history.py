"""Applies the same random steps to a project of Warrener and to one of Snakemake, and compares them after each.

The user starts with the plain translation of the Snakefile. If Warrener refuses a run and says what to write instead,
the refusal is counted, and the user follows that advice and repeats the command. Any other failure is a violation.
"""

from __future__ import annotations

import json
import shutil
import signal
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from random import Random

from tests.reference.files.installation import Command, Installation
from tests.reference.histories.comparison import Observation, Violation, compare, group_by_job
from tests.reference.histories.pipeline import FAILURE_CODE, Files, Pipeline, Stage, read_files, write_files
from tests.reference.histories.snakemake_runner import SnakemakeRunner

STEPS = 6
STEPS_WITH_OLD_OUTPUTS = "steps with `old_outputs` set"
REFUSED_WITH_OLD_OUTPUTS = "steps refused with `old_outputs` set"
_KILL_EVERY = 6
_WORKFLOW = "workflow.yaml"


class _StuckError(Exception):
    """The history cannot continue. Its arguments are those of a `Violation`."""


class History:
    """The life of one project under both tools.

    Attributes:
        directory: Contains both projects, and is kept after a violation.
        log: The steps so far, and what the commands have printed.
        counts: The numbers of steps, comparisons, refusals and deliberate differences.
        violations: What went wrong.
    """

    def __init__(self, seed: int, installation: Installation, snakemake: SnakemakeRunner) -> None:
        self.directory = installation.directory / f"seed-{seed}"
        self.pipeline = Pipeline(seed)
        self.log: list[str] = []
        self.counts: Counter[str] = Counter()
        self.violations: list[Violation] = []
        self._installation, self._snakemake = installation, snakemake
        self._kills = seed % _KILL_EVERY == _KILL_EVERY - 1
        self._random = Random(f"history {seed}")
        self._ours, self._theirs = self.directory / "warrener", self.directory / "snakemake"
        self._results = Files()
        self._is_up_to_date = False
        self._is_refused = False
        self._started_s = self._duration_s = 0.0

    def run(self) -> None:
        """Apply all steps. The first and the last one leave a complete set of results."""
        random = self._random
        changes = [self._step_add_sample, self._step_remove_sample, self._step_next_batch, self._step_change_parameter]
        others = [self._step_edit_sample, self._step_subset, self._step_subset, self._step_fail, self._step_interrupt]
        others += [self._step_adopt, self._step_touch, self._step_clean]
        steps = [random.choice([self._step_first_run, self._step_first_run, self._step_adopt])]
        steps += random.choices([*changes, *others], k=STEPS - 2)
        steps += [random.choice(changes)]
        if self._kills:
            steps.insert(random.randint(1, STEPS - 1), self._step_kill_server)
        try:
            for step in steps:
                self._run_step(step)
        except _StuckError as error:
            self._add_violations([Violation(*error.args)])
            self._installation.stop_project(self._ours, is_embedded=False, has_failed=True)
        if not self.violations:
            shutil.rmtree(self.directory)

    def _run_step(self, step: Callable[[], None]) -> None:
        name = step.__name__.removeprefix("_step_").replace("_", " ")
        self.log.append(f"-- {name}")
        has_old_outputs, self._is_refused = self.pipeline.has_old_outputs, False
        step()
        self.counts.update(["steps", f"steps: {name}"])
        self.counts[STEPS_WITH_OLD_OUTPUTS] += has_old_outputs
        self.counts[REFUSED_WITH_OLD_OUTPUTS] += has_old_outputs and self._is_refused

    def _step_first_run(self) -> None:
        self._run_both()

    def _step_add_sample(self) -> None:
        self.pipeline.add_sample()
        self._run_both()

    def _step_remove_sample(self) -> None:
        """Remove a sample. The only one is replaced instead."""
        del self.pipeline.samples[self._choose_sample()]
        if not self.pipeline.samples:
            self.pipeline.add_sample()
        self._run_both()

    def _step_next_batch(self) -> None:
        self.pipeline.samples.clear()
        self._step_add_sample()

    def _step_edit_sample(self) -> None:
        self.pipeline.edit_sample(self._choose_sample())
        self._run_both()

    def _step_change_parameter(self) -> None:
        self.pipeline.change_parameter()
        self._run_both()

    def _step_subset(self) -> None:
        """Try one sample, perhaps with a new parameter, by a list of samples or by asking for one of its outputs."""
        pipeline, sample = self.pipeline, self._choose_sample()
        if self._random.random() < 0.5:
            pipeline.change_parameter()
        if pipeline.has_sample_list:
            setting = f"samples={json.dumps([sample])}"
            self._run_both(["-p", setting], ["--config", setting], samples=[sample])
        else:
            stage = self._random.choice([each for each in pipeline.stages if each.kind not in ("part", "total")])
            target = [f"{pipeline.root}/{stage.get_output(sample)}"]
            self._run_both(target, target, required=[stage.get_output(sample)])
        self._is_up_to_date = False

    def _step_fail(self) -> None:
        self._fail(self._choose_stage(), self.pipeline.edit_sample(self._choose_sample()))

    def _fail(self, stage: Stage, sample: str) -> None:
        """Let a job that depends on a new or edited sample fail in the middle of a file."""
        with self._set_switch(stage, sample, "fail"):
            theirs = self._start_snakemake()
            ours = self._run_warrener()
            self._wait_for_snakemake(theirs, succeeds=False)
        if ours.exit_code == 0:
            self._add_violations([Violation("skipped job", "a job with a new input has not written its output")])
        elif f"exit code {FAILURE_CODE}" not in ours.output:
            raise _StuckError("unexpected failure", ours.output)
        self._check(required=())

    def _step_interrupt(self) -> None:
        """Press Ctrl-C while a job is in the middle of a file."""
        sample = self.pipeline.edit_sample(self._choose_sample())
        before = read_files(self._theirs / self.pipeline.root)
        with self._set_switch(self._choose_stage(), sample, "hold") as (our_job, their_job):
            theirs = self._start_snakemake()
            ours = self._run_warrener(until=our_job.exists)
            if ours.exit_code == 0:
                self._add_violations([Violation("skipped job", "a job with a new input has not written its output")])
            elif ours.exit_code:
                raise _StuckError("unexpected failure", ours.output)
            ours.press_ctrl_c()
            theirs.wait(their_job.exists)
            theirs.press_ctrl_c()
            self._wait(ours)
            self._wait_for_snakemake(theirs, succeeds=False)
        self._remove_unfinished(before)
        self._check(required=())

    def _remove_unfinished(self, before: Files) -> None:
        """Delete what Snakemake has left half-written. In a pipeline with a checkpoint, it would use that later."""
        pipeline, root = self.pipeline, self._theirs / self.pipeline.root
        old, fresh = (group_by_job(pipeline, files) for files in (before, pipeline.run_bash([*pipeline.samples])))
        for output, files in group_by_job(pipeline, read_files(root)).items():
            if files not in (old[output], fresh[output]):
                self.counts["unfinished outputs that Snakemake has left after Ctrl-C"] += 1
                (shutil.rmtree if (root / output).is_dir() else Path.unlink)(root / output)

    def _step_kill_server(self) -> None:
        """Kill the server, and perhaps the command, at a random moment of a run. Then repeat the command."""
        for sample in [*self.pipeline.samples]:
            self.pipeline.edit_sample(sample)
        kills_command, delay_s = self._random.random() < 0.5, self._random.random() * self._duration_s
        self._save()
        # The clock only varies the moment of the fault. Every moment must give the same results.
        ours = self._run_warrener(until=lambda: time.monotonic() > self._started_s + delay_s)
        self.counts["kills during a run" if ours.exit_code is None else "kills after a run"] += 1
        self.log.append(f"kill -9 of the server{' and the command' * kills_command} after {delay_s:.2f} s")
        # A command that survives is paused, because it would otherwise race to start a server of its own.
        ours.send_signal(signal.SIGKILL if kills_command else signal.SIGSTOP)
        self._installation.kill_server(None)
        ours.send_signal(signal.SIGCONT)
        self._wait(ours)
        self._run_both()

    def _step_adopt(self) -> None:
        """Let Snakemake compute a new sample and whatever else is due, copy its results, and adopt them."""
        pipeline = self.pipeline
        if self._results:
            pipeline.add_sample()
        self._save()
        self._wait_for_snakemake(self._start_snakemake(), succeeds=True)
        theirs = self._theirs / pipeline.root
        in_project = [stage.name for stage in pipeline.stages if stage.workdir == "project"]
        for output in group_by_job(pipeline, pipeline.run_bash([*pipeline.samples])):
            ours = self._ours / (pipeline.root if output.partition("/")[0] in in_project else pipeline.results)
            if (theirs / output).is_dir():
                shutil.rmtree(ours / output, ignore_errors=True)
                shutil.copytree(theirs / output, ours / output, copy_function=shutil.copy)
            else:
                (ours / output).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(theirs / output, ours / output)
        self._results = read_files(self._ours / pipeline.results)
        self._touch(must_accept=True)
        self._run_both()

    def _step_touch(self) -> None:
        """Use `--touch` after an edit of a comment, and perhaps after a job has failed for a new sample."""
        has_failure = self._random.random() < 0.5
        if not self._is_up_to_date:  # Otherwise `--touch` would be asked to accept results that are wrong.
            self._run_both()
        if has_failure:
            self._touch_after_failure()
        else:
            self.pipeline.revision += 1
            self._save()
            self._wait_for_snakemake(self._start_snakemake("--touch"), succeeds=True)
            self._touch(must_accept=True)
            self._run_both()

    def _touch_after_failure(self) -> None:
        """Check that `--touch` adopts nothing that a failed job has written.

        Snakemake deletes the earlier result of a job that fails, and so computes it again. Warrener still has it, and
        accepts it as it was told to. That is counted, and `--force` then brings both projects back in line.
        """
        earlier, stage = self._results, self._choose_stage()
        self._fail(stage, sample := self.pipeline.add_sample())
        self._touch(must_accept=False)
        if (output := stage.get_output(sample)) in earlier:
            self._run_warrener()
            if read_files(self._ours / self.pipeline.results).get(output) == earlier[output]:
                self.counts["deliberate: `--touch` has accepted the earlier result of a job that failed since"] += 1
                self._run_both(["--force"])
                return
        self._run_both()

    def _touch(self, *, must_accept: bool) -> None:
        if self._run_warrener("--touch").exit_code and must_accept:
            self._count_refusal("`--touch` has not accepted everything")
        self._check(required=())

    def _step_clean(self) -> None:
        if (ours := self._wait(self._start("clean", "--yes"))).exit_code:
            raise _StuckError("unexpected failure", ours.output)
        self._check(required=())
        self._run_both()

    def _choose_sample(self) -> str:
        return self._random.choice([*self.pipeline.samples])

    def _choose_stage(self) -> Stage:
        return self._random.choice(self.pipeline.stages)

    @contextmanager
    def _set_switch(self, stage: Stage, sample: str, action: str) -> Iterator[list[Path]]:
        """Tell a job of a sample to `fail` or to `hold`. Yield the file that it creates for each tool if it holds."""
        job = stage.name + sample * (stage.kind != "total")
        self.log.append(f"{job} will {action}")
        self._is_up_to_date = False
        self._save()
        switches = [Path(f"{root}-switch-{job}.{action}") for root in (self._ours, self._theirs)]
        for switch in switches:
            switch.touch()
        try:
            yield [switch.with_suffix(".held") for switch in switches]
        finally:
            for path in self.directory.glob("*-switch-*"):
                path.unlink()

    def _save(self) -> None:
        """Write the samples and the pipeline to both projects."""
        pipeline = self.pipeline
        data = {f"{name}.txt": text for name, text in pipeline.samples.items()}
        for root in (self._ours, self._theirs):
            write_files(root / "data", data)
            for name in read_files(root / "data").keys() - data.keys():
                (root / "data" / name).unlink()
        write_files(self._ours, {_WORKFLOW: pipeline.format_workflow(Path(f"{self._ours}-switch"))})
        write_files(self._theirs, {"Snakefile": pipeline.format_snakefile(Path(f"{self._theirs}-switch"))})

    def _run_both(
        self,
        our_arguments: Sequence[str] = (),
        their_arguments: Sequence[str] = (),
        *,
        samples: Sequence[str] = (),
        required: Collection[str] | None = None,
    ) -> None:
        """Run both tools to their end, and compare."""
        self._save()
        theirs = self._start_snakemake(*their_arguments)
        ours = self._run_warrener(*our_arguments)
        self._duration_s = time.monotonic() - self._started_s
        self._wait_for_snakemake(theirs, succeeds=True)
        if ours.exit_code:
            raise _StuckError("unexpected failure", ours.output)
        self._check(samples=samples, required=required)
        self._is_up_to_date = True

    def _run_warrener(self, *arguments: str, until: Callable[[], bool] = bool) -> Command:
        """Run the workflow until it ends or a condition holds, following the advice of any refusals."""
        while True:
            command = self._wait(self._start("run", _WORKFLOW, *arguments), until)
            if not command.exit_code or not self._follow_advice(command.output):
                return command
            self._save()

    def _follow_advice(self, output: str) -> bool:
        """Change the workflow as a refusal says, and return whether there was one."""
        pipeline, last = self.pipeline, self.pipeline.stages[-1]
        splits = [stage for stage in pipeline.stages if (stage.kind, stage.workdir) == ("split", "project")]
        if "add `old_outputs: replace`" in output and not pipeline.has_old_outputs:
            self._count_refusal("a command would find its old outputs")
            pipeline.has_old_outputs = True
        elif "which no task of this run has written" in output and last.gather != "key":
            self._count_refusal(f"an input {last.gather} has outputs of earlier runs")
            last.gather = "key"
        elif "as part of a split; set workdir: private" in output and splits:
            self._count_refusal("a split cannot work in the project")
            pipeline.workdir, splits[0].workdir = "mixed", "private"
        else:
            return False
        return True

    def _count_refusal(self, cause: str) -> None:
        self._is_refused = True
        self.counts[f"refusals {'with' if self.pipeline.has_old_outputs else 'without'} `old_outputs`: {cause}"] += 1

    def _start(self, *arguments: str) -> Command:
        self.log.append(f"$ warrener {' '.join(arguments)}")
        self._started_s = time.monotonic()
        return self._installation.start(arguments, self._ours)

    def _wait(self, command: Command, until: Callable[[], bool] = bool) -> Command:
        has_ended = command.wait(until)
        self.log.append(command.output)
        if not has_ended:
            raise _StuckError("hang", command.output)
        return command

    def _start_snakemake(self, *arguments: str) -> Command:
        return self._snakemake.start(arguments, self._theirs)

    def _wait_for_snakemake(self, command: Command, *, succeeds: bool) -> None:
        if not command.wait() or (command.exit_code == 0) != succeeds:
            raise _StuckError("no reference", f"Snakemake's exit code is {command.exit_code}: {command.output}")

    def _check(self, *, samples: Sequence[str] = (), required: Collection[str] | None = None) -> None:
        """Compare the results. `required` has the outputs that the run had to deliver, if those are not all."""
        pipeline = self.pipeline
        bash = pipeline.run_bash([*(samples or pipeline.samples)])
        fresh = group_by_job(pipeline, bash)
        seen = Observation(
            before=self._results,
            after=read_files(self._ours / pipeline.results),
            backups=read_files(self._ours / ".warrener/backups"),
            snakemake=read_files(self._theirs / pipeline.root),
            bash=bash,
            required=[*fresh] if required is None else required,
        )
        self._results = seen.after
        theirs = group_by_job(pipeline, seen.snakemake)
        if wrong := [output for output in seen.required if theirs[output] != fresh[output]]:
            raise _StuckError("no reference", f"Snakemake and bash differ in {wrong}")
        self._add_violations(compare(pipeline, seen, self.counts))

    def _add_violations(self, violations: list[Violation]) -> None:
        self.violations += violations
        self.log += [f"!! {kind}: {detail}" for kind, detail in violations]
