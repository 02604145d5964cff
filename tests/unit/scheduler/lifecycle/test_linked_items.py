"""Tests that each item of a pipeline over tables gets, and waits for, exactly what plain loops over the rows give."""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.support.run_driver import RunDriver
from tests.support.sampling import SEED, case_count
from tests.support.scheduler_harness import FakeWorker, job
from warrener.messages.files import TaskFiles
from warrener.messages.reports import AttemptOutcome
from warrener.model.run_states import FINAL_RUN_STATES, RunState
from warrener.model.task_kinds import TaskKind
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener_services.cli.requested_files import select_files
from warrener_services.scheduler.lifecycle import maps


def step(inputs: str, output: str, **fields: Any) -> dict[str, Any]:
    *files, output = (text.replace("<", "{{ ").replace(">", " }}") for text in (*inputs.split(), output))
    return job(inputs=files, outputs=output, cache=False, **fields)


TASKS = {
    "align": step("", "lanes/<sample>_<lane>", for_each={"table": "lanes.csv", "max_parallel": 3}),
    "merge": step("lanes/<sample>_<lane>", "bam/<sample>"),
    "pool": step("bam/<sample>", "pools/<group>"),
    "call": step(
        "bam/<normal> bam/<tumour>", "calls/<tumour>/<contig>", for_each={"table": ["pairs.csv", "contigs.csv"]}
    ),
    "gather": step("calls/<tumour>/<contig>", "vcf/<tumour>"),
    "joint": step("bam/<sample>", "joint/<contig>", for_each={"table": "contigs.csv"}),
    "split": step("bam/<sample>", "chunks/<sample>/{chunk}"),
    "count": step("chunks/<sample>/<chunk>", "counts/<sample>/<chunk>", optional=True),
    "sum": step("counts/<sample>/<chunk>", "sums/<sample>"),
    "report": step("vcf/<tumour> sums/<sample>", "report"),
}


class Project:
    """Random tables, with the files that each job must read and write, and the jobs that it needs directly or not."""

    def __init__(self, rng: Random) -> None:
        groups = {sample: rng.choice("xy") for sample in rng.sample(["wt", "wt_heat", "007", "7", "NA"], 3)}
        lanes = [(sample, lane) for sample in groups for lane in rng.sample(["1", "2", "10"], rng.randint(1, 2))]
        rng.shuffle(lanes)
        samples, contigs = [*dict(lanes)], rng.sample(["chr2", "chr10"], 2)
        pairs = dict.fromkeys(samples[rng.randint(1, 2) :], samples[0])
        self.tables = {
            "lanes.csv": "sample,lane,group\n" + "".join(f"{s},{lane},{groups[s]}\n" for s, lane in lanes),
            "pairs.csv": "tumour,normal\n" + "".join(f"{tumour},{normal}\n" for tumour, normal in pairs.items()),
            "contigs.csv": "\n".join(["contig", *contigs]),
        }
        self.inputs, self.outputs, self.needs = dict[str, list[str]](), dict[str, list[str]](), dict[str, set[str]]()
        for s, lane in lanes:
            self._add(f"align[{s},{lane}]", [], f"lanes/{s}_{lane}")
        for s in samples:
            chunks = ["2", "10"][: rng.randint(0, 2)]
            self._add(f"merge[{s}]", [f"align[{s},{lane}]" for sample, lane in lanes if sample == s], f"bam/{s}")
            self._add(f"split[{s}]", [f"merge[{s}]"], *(f"chunks/{s}/{chunk}" for chunk in chunks))
            for chunk in chunks:
                self._add(f"count[{s},{chunk}]", [f"split[{s}]"], *[f"counts/{s}/{chunk}"][: rng.randint(0, 3)])
                self.inputs[f"count[{s},{chunk}]"] = [f"chunks/{s}/{chunk}"]
            self._add(f"sum[{s}]", [f"count[{s},{chunk}]" for chunk in chunks] or [f"split[{s}]"], f"sums/{s}")
        for group in groups.values():
            self._add(f"pool[{group}]", [f"merge[{s}]" for s in samples if groups[s] == group], f"pools/{group}")
        for tumour, normal in pairs.items():
            for contig in contigs:
                self._add(
                    f"call[{tumour},{contig}]", [f"merge[{normal}]", f"merge[{tumour}]"], f"calls/{tumour}/{contig}"
                )
            self._add(f"gather[{tumour}]", [f"call[{tumour},{contig}]" for contig in contigs], f"vcf/{tumour}")
        for contig in contigs:
            self._add(f"joint[{contig}]", [f"merge[{s}]" for s in samples], f"joint/{contig}")
        self._add("report", [*(f"gather[{tumour}]" for tumour in pairs), *(f"sum[{s}]" for s in samples)], "report")

    def _add(self, name: str, needs: Collection[str], *outputs: str) -> None:
        self.inputs[name], self.outputs[name] = [path for need in needs for path in self.outputs[need]], [*outputs]
        self.needs[name] = {*needs}.union(*(self.needs[need] for need in needs))


def digests(names: Iterable[str]) -> list[str]:
    return sorted(hashlib.sha256(name.encode()).hexdigest() for name in names)


class PipelineDriver(RunDriver):
    def __init__(self, project: Project, rng: Random, **definition: Any) -> None:
        super().__init__(kind=TaskKind.JOB, **definition)
        self.project, self.rng, self.stager = project, rng, FakeWorker("stager", TaskKind.STAGE, slots=50)

    def work(self, bad: str = "") -> set[str]:
        """Run the jobs in any order while the scheduler keeps crashing, and return those that have succeeded."""
        done, project = set[str](), self.project
        for _ in range(300):
            if self.state in FINAL_RUN_STATES:
                self.harness.check_invariants()
                return done
            if self.rng.random() < 0.15:
                self.harness.crash()
            self.harness.add_workers(self.worker, self.stager)
            if not self.running:
                self.settle(0.1)
            elif (name := self.rng.choice(self.running)) == bad:
                self.fail(name)
            elif (dispatch := self.get_dispatch(name)).task_kind == TaskKind.STAGE:
                texts = map(project.tables.get, dispatch.body.get("source", {}).get("files", ()))
                page = {"items": [*map(list, enumerate(texts))], "next": None}
                self.harness.deliver(self.stager.report(self.harness.grant(self.stager, dispatch), output=page))
            else:
                assert dispatch.body.get("inputs", []) == project.inputs[name]
                assert sorted(layer.manifest for layer in dispatch.layers) == digests(project.needs[name])
                files = TaskFiles(digests([name])[0], found="\n".join(sorted(project.outputs[name])))
                self._report(name, AttemptOutcome.SUCCEEDED, files=files)
                done.add(name)
        raise AssertionError(f"the run does not end: {self.harness.get_states(self.run)}")


@pytest.mark.slow
@pytest.mark.parametrize("case", range(case_count(20)))
def test_failure_stops_exactly_the_jobs_that_need_it(case: int, monkeypatch: pytest.MonkeyPatch) -> None:
    rng = Random(f"{SEED} {case}")
    monkeypatch.setattr(maps, "_BUILD_STEPS", [10, 500][case % 2])
    monkeypatch.setattr(maps, "_MAX_BUILD_STEPS", 1)  # A list then takes a tick for each `_BUILD_STEPS`.
    project = Project(rng)
    driver, bad = PipelineDriver(project, rng, tasks=TASKS), rng.choice([*project.needs][:15])
    stopped = {name for name, needs in project.needs.items() if bad in {name, *needs}}
    assert (driver.work(bad), driver.state) == (project.needs.keys() - stopped, RunState.FAILED)
    driver.rerun()
    assert (driver.work() >= stopped, driver.state) == (True, RunState.SUCCEEDED)


@pytest.mark.sampled
@pytest.mark.expensive
@pytest.mark.parametrize("case", range(case_count(20)))
def test_requested_files_run_exactly_the_jobs_that_they_need(case: int, tmp_path: Path) -> None:
    project = Project(rng := Random(f"{SEED} {case}"))
    for name, text in project.tables.items():
        (tmp_path / name).write_text(text)
    wanted = rng.sample([name for name, outputs in project.outputs.items() if outputs], 2)
    whole = WorkflowDefinition.parse({"workflow": "w", "directory": str(tmp_path), "tasks": TASKS})
    selected = select_files(whole, {}, [project.outputs[name][0] for name in wanted]).definition
    driver = PipelineDriver(project, rng, tasks=selected["tasks"], selection=selected["selection"])
    assert (driver.work(), driver.state) == (
        {*wanted}.union(*map(project.needs.__getitem__, wanted)),
        RunState.SUCCEEDED,
    )


def start(**tasks: Any) -> RunDriver:
    return RunDriver(tasks, kind=TaskKind.JOB)


def write(driver: RunDriver, name: str, *found: str) -> None:
    driver._report(name, AttemptOutcome.SUCCEEDED, files=TaskFiles(digests([name])[0], found="\n".join(found)))


def test_item_gets_its_file_before_the_map_ends_if_an_updater_is_skipped() -> None:
    driver = start(
        a=step("", "a/<item>", for_each=[*"AB"]),
        u=step("a/<item>", "a/<item>", when=False),
        b=step("a/<item>", "b/<item>"),
    )
    write(driver, "a[A]")
    assert [layer.manifest for layer in driver.get_dispatch("b[A]").layers] == digests(["a[A]"])


@pytest.mark.parametrize(("suffix", "key", "fields"), [("", "", {}), ("<item>", "[A]", {"for_each": ["A"]})])
def test_absent_output_drops_out_only_beside_another_of_its_task(suffix: str, key: str, fields: dict[str, Any]) -> None:
    both = step(f"1/x{suffix} 2/x{suffix}", f"both{suffix}")
    trim = job(outputs=both["inputs"], optional=both["inputs"][1:], cache=False, **fields)
    driver = start(trim=trim, both=both, second=step(f"ref 2/x{suffix}", f"second{suffix}"))
    write(driver, f"trim{key}")
    assert (driver.running, driver.get_dispatch(f"both{key}").body["inputs"]) == ([f"both{key}"], [f"1/x{key[1:2]}"])


@pytest.mark.parametrize(("fields", "message"), [
    ({"env": {"NAMES": "{{ item | join(',') }}"}}, "{{ item }} is ambiguous"),
    ({"when": "item != 'B'"}, "`when` compares item, which is the list"),
])  # fmt: skip
def test_gathered_variable_is_rejected_where_it_would_mislead(fields: dict[str, Any], message: str) -> None:
    some = step("a/<item>", "b/<item>", when="item == 'B'")
    driver = start(all=step("a/<item> b/<item>", "all", **fields), a=step("", "a/<item>", for_each=[*"AB"]), b=some)
    driver.finish()
    assert message in str(driver.harness.get_task(driver.run).message)


def test_map_whose_items_have_ended_waits_for_the_result_of_its_upstream_map() -> None:
    driver = start(
        report=step("c/<item>", "report"),
        a=step("", "a/<item>", for_each=[*"ABC"]),
        b=step("", "b/<item>", for_each=[*"ABC"]),
        c=step("a/<item> b/<item>", "c/<item>"),
    )
    driver.fail("a[A]")
    driver.fail("b[B]")
    for name in ("a[C]", "b[C]", "c[C]"):
        write(driver, name)
    assert driver.running == ["a[B]", "b[A]"]
    driver.finish()
    assert (driver.state, driver.harness.get_task(driver.run).state) == (RunState.FAILED, "upstream_failed")


SWEEP = {
    "sheet": step("", "c.csv"),
    "simulate": step("", "runs/<c>/<seed>", for_each={"table": "c.csv", "matrix": {"seed": [1, 2]}}),
    "scale": step("runs/<c>/<seed>", "scaled/<c>/<seed>"),
    "mean": step("scaled/<c>/<seed>", "means/<c>.txt"),
    "plot": step("means/<c>.txt", "figure.png"),
}


@pytest.mark.parametrize(("request_text", "published", "items"), [
    ("scale[a/b,2]", "scaled/**/*", {"simulate": "a/b,2", "scale": "a/b,2"}),
    ("mean[a]", "means/*.txt", {"simulate": None, "scale": None, "mean": "a"}),
    ("means/a/b.txt", "means/a/b.txt", {"simulate": None, "scale": None, "mean": ""}),
    ("*/a/*", "*/a/*", {"simulate": "", "scale": ""}),
])  # fmt: skip
def test_item_of_a_table_that_a_task_writes_can_be_requested(
    request_text: str, published: str, items: dict[str, str | None]
) -> None:
    selected = select_files(WorkflowDefinition.parse({"workflow": "w", "tasks": SWEEP}), {}, [request_text]).definition
    names = {name: "".join(one["names"]) for name, one in selected["selection"]["items"].items()}
    assert {name: names.get(name) for name in selected["tasks"] if name != "sheet"} == items
    assert selected["publish"]["files"] == [published]
