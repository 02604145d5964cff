"""Print what a run would do."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence

from warrener.api.runs import DryRunAction, DryRunTaskView, DryRunView
from warrener.files.copy_notes import format_copy_note
from warrener.files.workspace import format_names
from warrener_services.cli.formatting.terminal import format_one_line, print_line

_TASK_LABELS: dict[DryRunAction, str] = {
    "run": "will run",
    "accept": "will be accepted",
    "skip": "will be skipped",
    "fail": "will fail",
    "unknown": "not known yet",
}
_COUNT_LABELS: dict[DryRunAction, str] = {
    "accept": "to accept",
    "fail": "to fail",
    "skip": "skipped",
    "unknown": "not known yet",
}
_MAX_NAME_WIDTH = 40
_MAX_SKIPPED_ITEMS = 3


def print_dry_run(dry_run: DryRunView) -> None:
    """Print each task that is not cached with its reason, and then a summary such as `5 to run, 6 cached`."""
    rows = [*_iter_rows(dry_run.tasks)]
    width = min(max((len(name) for name, _ in rows), default=0), _MAX_NAME_WIDTH)
    for name, text in rows:
        print_line(f"{name:<{width}}  {text}")
    possible = sum(map(_may_run, dry_run.tasks))
    counts = [f"{dry_run.count('run') - possible:,} to run"]
    if possible:
        counts.append(f"{possible:,} may run")
    counts.append(f"{dry_run.count('cached'):,} cached")
    counts += (f"{count:,} {label}" for action, label in _COUNT_LABELS.items() if (count := dry_run.count(action)))
    print_line(", ".join(counts))
    for table in dry_run.assumed_tables:
        subject = format_one_line(f"{table.task} writes the same {table.path}", 500)
        print_line(f"This assumes that {subject} as in its last run. If that changes, other jobs may run.")
    if (forecast := dry_run.publishing) is not None:
        is_open = dry_run.count("unknown") > 0
        verb = "may" if possible or is_open else "will"
        for files, fate in (
            (forecast.staying, "will stay, unless they are made again" if is_open else "will stay"),
            (forecast.removed, "will be removed"),
            (forecast.replaced, f"{verb} be replaced, or removed if a job no longer makes them"),
        ):
            if files.count:
                names = format_one_line(format_names(files.paths, files.count), 700)
                print_line(f"Earlier results that {fate}: {names}")
    if note := format_copy_note(dry_run.copied_bytes):
        print_line(note)
    if dry_run.stopped_at:
        print_line(f"The rest of the workflow is not known yet: {format_one_line(dry_run.stopped_at, 500)}")


def _may_run(task: DryRunTaskView) -> bool:
    return task.action == "run" and task.may_be_cached


def _iter_rows(tasks: Sequence[DryRunTaskView]) -> Iterator[tuple[str, str]]:
    """Yield the name and the verdict of each task that is not cached. Many skipped items of a map share one row."""
    skipped = defaultdict[str, list[DryRunTaskView]](list)
    for task in tasks:
        if task.action == "skip":
            skipped[task.name.partition("[")[0]].append(task)
    for task in tasks:
        map_name = task.name.partition("[")[0]
        items = skipped[map_name] if task.action == "skip" else []
        reason = format_one_line(task.reason, 300)
        if len(items) > _MAX_SKIPPED_ITEMS:
            if task is items[0]:
                example = format_one_line(task.name)
                yield format_one_line(map_name), f"{len(items):,} items will be skipped, such as {example}: {reason}"
        elif task.action != "cached":
            label = "may run" if _may_run(task) else _TASK_LABELS[task.action]
            yield format_one_line(task.name), f"{label}: {reason}"
