"""A run or a task on the screen, once.

The usage and the progress of an attempt, in words.
"""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from shlex import quote

from rich.text import Text

from warrener.api.runs import InterventionView, RunDetail
from warrener.api.tasks import GroupView, ItemsView, NeedView, TaskDetail, TaskView
from warrener.core.json_utils import Json
from warrener.core.run_states import FINAL, RunState
from warrener.core.sizes import binary_size_text, size_text
from warrener.core.task_states import HELD, IN_FLIGHT, State
from warrener.messages.usage import KnownProgress, Used
from warrener.scheduling.alerts import clean
from warrener.scheduling.joins import EACH, OVER, SUCCEEDED
from warrener_services.cli.formatting.graph import TOO_WIDE, GraphLine, draw
from warrener_services.cli.formatting.terminal import (
    ago,
    console,
    failure_line,
    fitting,
    has_room,
    lasted,
    now,
    one_line,
    say,
    show_table,
    span,
    state_text,
)


def how_far(progress: KnownProgress, *, running: bool = True) -> str:
    """Say how far an attempt is: `40 %, epoch 4, about 12 min left`."""
    parts = [] if progress.share is None else [f"{100 * progress.share:.3g} %"]
    if progress.words:
        parts.append(one_line(progress.words))
    if running and progress.ends_at is not None:
        left_s = (progress.ends_at - now()).total_seconds()
        parts.append(f"about {span(left_s)} left" if left_s > 0 else "should end now")
    return ", ".join(parts)


def used_text(used: Used) -> str:
    """Say what an attempt used: `1.2 GiB of 4 GiB memory, 3.4 s of CPU time, read 1.0 GB`."""
    asked, parts = used.asked, []
    if used.memory_bytes is not None:
        of = "" if asked.memory_bytes is None else f" of {binary_size_text(asked.memory_bytes)}"
        parts.append(f"{binary_size_text(used.memory_bytes)}{of} memory")
    if used.cpu_s is not None:
        cores = "" if asked.cpus is None else f" with {asked.cpus:g} core{'' if asked.cpus == 1 else 's'}"
        parts.append(f"{span(used.cpu_s)} of CPU time{cores}")
    if used.read_bytes:
        parts.append(f"read {size_text(used.read_bytes)}")
    if used.written_bytes:
        parts.append(f"wrote {size_text(used.written_bytes)}")
    return ", ".join(parts)


SHOWN_TASKS = 200
_SHOWN_OUTPUT = 2000
_MESSAGE = 100
_SHOWN_LINES = 20
_LAST_INTERVENTIONS = 5
_SHOWN_CHANGE = 200
_OPTIONS = {"succeeded": "as succeeded", "alone": "alone", "fresh_items": "with fresh items"}
_CONDITIONS = {EACH: "item by item", OVER: "ended"}
"""The conditions of needs that have other words inside."""


def show_run(run: RunDetail) -> None:
    """Show a run and its tasks."""
    headline(run)
    if run.params:
        say(f"params   {one_line(json.dumps(run.params, ensure_ascii=False))}")
    if run.tags:
        say(f"tags     {one_line(', '.join(run.tags), 400)}")
    if run.note:
        say(f"note     {one_line(run.note, 1000)}")
    if not run.tasks:
        say("No scheduler has taken it up yet.")
        return
    say()
    show_tasks(run.tasks[:SHOWN_TASKS])
    if more := len(run.tasks[SHOWN_TASKS:]) + run.left_out:
        say(f"… and {more:,} more tasks, which `warrener tasks {run.id}` lists; the failed and the running come first")
    if run.interventions:
        say()
    if earlier := len(run.interventions[:-_LAST_INTERVENTIONS]):
        say(f"… {earlier:,} earlier, which --json shows, and then:")
    for one in run.interventions[-_LAST_INTERVENTIONS:]:
        say(_done(one))
    for line in advice(run):
        say(line)


def show_tasks(tasks: Sequence[TaskView]) -> None:
    """Show tasks, each in a line."""
    beside = has_room()
    show_table(
        ("TASK", "KIND", "STATE", "ATTEMPT", "WORKER", "TOOK", ""),
        [
            (
                task.name, task.kind, state_text(task.state, sign=True), str(task.attempt or ""),
                task.worker or "", lasted(task.started_at, task.finished_at),
                remark(task) if beside else "",
            )
            for task in tasks
        ],
    )  # fmt: skip
    for task in () if beside else tasks:
        if told := remark(task):
            say(f"{task.name}: {told}")


def show_graph(run: RunDetail, needs: list[NeedView]) -> None:
    """Draw a run: each task below those that it needs."""
    headline(run)
    say()
    tasks = {task.name: task for task in run.tasks if "[" not in task.name}  # the items of a map stand for themselves
    edges = [(need.needs, need.task) for need in needs if need.needs in tasks and need.task in tasks]
    conditions: dict[str, list[str]] = defaultdict(list)
    for need in needs:
        if need.condition != SUCCEEDED:
            words = _CONDITIONS.get(need.condition, need.condition.replace(":", " "))
            conditions[need.task].append(f"{need.needs} {words}")
    for row in draw(list(tasks), edges):
        if row is TOO_WIDE:
            say(f"… and more, side by side, than can be drawn; warrener status {run.id} lists the tasks")
            return
        console().print(Text.assemble(row.columns, *_named(row, tasks, conditions)))


def _named(
    row: GraphLine, tasks: Mapping[str, TaskView], conditions: Mapping[str, Sequence[str]]
) -> Iterator[str | Text]:
    if len(row.tasks) > 1:
        states = Counter(tasks[name].state.value.replace("_", " ") for name in row.tasks)
        yield f"{one_line(row.tasks[0])} … {one_line(row.tasks[-1])}  "
        yield ", ".join(f"{number} {state}" for state, number in states.items())
    for name in row.tasks if len(row.tasks) == 1 else ():
        yield f"{one_line(name)}  "
        yield state_text(tasks[name].state, sign=True)
        if told := remark(tasks[name]):
            yield f"  {told}"
        if conditions.get(name):
            yield Text(f"  if {', '.join(conditions[name])}", style="dim")


def _done(one: InterventionView) -> str:
    """Write what a person did to a run, in a line."""
    about = [*map(str, one.detail.get("tasks") or []), *_changes(one.detail)]
    named = f" {', '.join(about)}" if about else ""
    because = f": {one_line(one.reason)}" if one.reason else ""
    problem = f" (without effect: {one_line(one.problem)})" if one.problem else ""
    by = f" by {one.who}" if one.who else ""
    return f"{one.what}{named}{_how(one.detail)}{by} {ago(one.at)}{because}{problem}"


def _how(detail: Mapping[str, Json]) -> str:
    """Write the options of an intervention, or how much a rescue took over."""
    if (done := detail.get("done")) is not None:
        return f" of {len(done):,} done task{'' if len(done) == 1 else 's'}"
    return "".join(f" {words}" for option, words in _OPTIONS.items() if detail.get(option))


def _changes(detail: Mapping[str, Json]) -> Iterator[str]:
    """Yield what a revision has changed: parameters, the priority, fields of a task."""
    before = detail.get("was", {}).get("params", {})
    for name, value in detail.get("params", {}).items():
        if name not in before or before[name] != value:
            yield one_line(f"{name}={json.dumps(value, ensure_ascii=False)}", _SHOWN_CHANGE)
    if "priority" in detail:
        yield f"priority={detail['priority']}"
    for task in detail.get("must", ()):
        yield from (f"{task}.{one_line(name)}" for name in detail.get("fields", ()))


def headline(run: RunDetail) -> None:
    """Show the facts and the state of a run."""
    line = Text.assemble((run.id, "bold"), f"  {run.workflow}  ", state_text(run.state), f"  {counts(run)}")
    console().print(line)
    ended = f", took {lasted(run.accepted_at, run.finished_at)}" if run.finished_at else ""
    if run.paused_at is not None and run.state in FINAL:
        say("goes on  soon: its tasks are being opened again")
    elif run.goes_on:
        say("goes on  once a scheduler has carried out the stored request")
    elif run.paused_at is not None:
        say(f"paused   {ago(run.paused_at)}; warrener resume {run.id} lets it go on")
    say(f"owner    {run.owner}, key {run.key}, accepted {ago(run.accepted_at)}{ended}")
    if run.site not in (None, "local"):
        say(f"site     {run.site}")
    if run.parent is not None:
        say(f"within   {run.parent}, whose task runs this workflow")


def counts(of: RunDetail | GroupView) -> str:
    """Say how many tasks are in each state."""
    order = {state.value: n for n, state in enumerate(State)}
    parts = sorted(of.counts.items(), key=lambda part: order.get(part[0], 99))
    return ", ".join(f"{number} {state.replace('_', ' ')}" for state, number in parts)


def remark(task: TaskView) -> str:
    """Return how far a task or its items are, or the reason of its end, in a line."""
    if task.items is not None and task.state in (State.DEFERRED, State.SUCCEEDED):
        return progress(task.items)
    if task.progress is not None and task.state in HELD:
        return how_far(task.progress)
    told = task.message or ("" if task.state in IN_FLIGHT else task.cause) or ""
    is_plain = task.state is State.SUCCEEDED and not told.startswith(("note: ", "from the cache"))
    return "" if is_plain or told == task.state else failure_line(told, fitting(_MESSAGE))


def progress(items: ItemsView) -> str:
    """Format the progress of a map, such as `12/500 done, 4 running, 3 failed`. Only succeeded items are done."""
    states = ("running", "failed", "expired", "cancelled", "upstream_failed", "skipped")
    others = [f"{items.counts[state]} {state.replace('_', ' ')}" for state in states if items.counts.get(state)]
    return ", ".join([f"{items.counts.get(State.SUCCEEDED, 0)}/{items.size} done", *others])


def advice(run: RunDetail) -> list[str]:
    """Say what to type next, if a task failed or none moves."""
    failed = [task for task in run.tasks if task.state is State.FAILED]
    if failed:
        return ["", _where_to_look(run, failed), *_another_go(run, failed[0])]
    if run.state in FINAL or any(task.state in (State.RUNNING, State.SUCCEEDED) for task in run.tasks):
        return []
    return ["", f"What it waits for: warrener why {run.id}"]


def _another_go(run: RunDetail, failed: TaskView) -> list[str]:
    """Name the command that the run's state allows; none if it has succeeded all the same."""
    if run.state == RunState.SUCCEEDED:
        return []
    has_lost = run.state in (RunState.FAILED, RunState.CANCELLED)  # only such a run can be retried
    command = f"retry {run.id}" if has_lost else f"rerun {run.id} --from {quote(failed.name)}"
    lines = [f"Another go:      warrener {command}"]
    if any(task.kind == "stage" and task.state is State.SUCCEEDED for task in run.tasks):
        lines.append("This does not stage files again. If you have changed an input file, submit a new run.")
    return lines


def _where_to_look(run: RunDetail, failed: Sequence[TaskView]) -> str:
    """Name the first failed task that can have a log: a map, its reader and an inner run print nothing themselves."""
    for task in failed:
        if task.worker and not task.name.endswith("[]"):
            return f"What it printed: warrener logs {run.id} {quote(task.name)}"
    return f"More about it:   warrener status {quote(f'{run.id}/{failed[0].name}')}"


def show_end(run: RunDetail, outputs: dict[str, Json]) -> None:
    """Show the end of a run that was watched."""
    headline(run)
    for task in run.tasks:
        if task.state is State.FAILED:
            say(f"  {task.name} failed: {failure_line(task.message or str(task.cause), fitting(300))}")
    told = {name: output for name, output in outputs.items() if output is not None}
    if told and run.state == RunState.SUCCEEDED:
        say("outputs")
        for name, output in told.items():
            say(f"  {name}: {one_line(json.dumps(output, ensure_ascii=False), 400)}")
    for line in advice(run):
        say(line)


def show_task(task: TaskDetail) -> None:
    """Show a task with its history and output."""
    line = Text.assemble(
        (f"{task.run}/{one_line(task.name)}", "bold"), f"  {task.kind}  ", state_text(task.state, sign=True)
    )
    console().print(line)
    for name, value in _facts(task):
        if value:
            say(f"{name:<9}{value}")
    for told in _printed(task):
        say(f"         {told}")
    for one in task.attempts:
        how = f", exit code {one.exit_code}" if one.exit_code is not None else ""
        on = f" on {one.worker}" if one.worker else ""
        because = f": {failure_line(one.message, fitting(_MESSAGE))}" if one.message else ""
        say(f"attempt {one.attempt}{on} ended {ago(one.ended_at)} ({one.ended}{how}){because}")
        if one.used is not None:
            say(f"         it used {used_text(one.used)}")
        if one.progress is not None:
            say(f"         it came to {how_far(one.progress, running=False)}")
    for stray in task.strays:
        say(f"a report of attempt {stray.attempt} from {stray.worker} was not applied: {one_line(stray.reason)}")
    for name, value in (("told to do", task.section), ("output", task.output)):
        if value is not None:
            text = json.dumps(value, ensure_ascii=False, indent=2)
            say(name)
            say(text if len(text) <= _SHOWN_OUTPUT else f"{text[:_SHOWN_OUTPUT]}…\n(use --json for all of it)")


def _facts(task: TaskDetail) -> list[tuple[str, str]]:
    return [
        ("needs", ", ".join(task.needs)),
        ("items", progress(task.items) if task.items else ""),
        ("worker", task.worker or ""),
        ("attempt", str(task.attempt) if task.attempt else ""),
        ("started", ago(task.started_at)),
        ("took", lasted(task.started_at, task.finished_at)),
        ("used", used_text(task.used) if task.used is not None else ""),
        ("progress", how_far(task.progress, running=task.state in HELD) if task.progress is not None else ""),
        ("code", str(task.exit_code or "")),
        (
            "output",
            f"{task.output_length:,} characters of its items: look at single ones" if task.output_length else "",
        ),
        ("message", one_line((task.message or "").partition("\n")[0], 500)),
    ]


def _printed(task: TaskDetail) -> list[str]:
    """Return the last lines that came with the message."""
    lines = [one_line(line, 200) for line in clean(task.message or "").splitlines()[1:] if line.strip()]
    return lines if len(lines) <= _SHOWN_LINES else ["…", *lines[-_SHOWN_LINES:]]
