"""Print what a run would do."""

from __future__ import annotations

from warrener.api.runs import DryRunAction, DryRunView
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
_RESULT_LABELS = {
    "staying": "Earlier results that will stay",
    "removed": "Earlier results that will be removed",
    "replaced": "Earlier results that will be removed unless they are made again",
}
_MAX_NAME_WIDTH = 40


def print_dry_run(dry_run: DryRunView) -> None:
    """Print each task that is not cached with its reason, and then a summary such as `5 to run, 6 cached`."""
    listed = [(format_one_line(task.name), task) for task in dry_run.tasks if task.action != "cached"]
    width = min(max((len(name) for name, _ in listed), default=0), _MAX_NAME_WIDTH)
    for name, task in listed:
        print_line(f"{name:<{width}}  {_TASK_LABELS[task.action]}: {format_one_line(task.reason, 300)}")
    others = [f"{count:,} {label}" for action, label in _COUNT_LABELS.items() if (count := dry_run.count(action))]
    print_line(", ".join([f"{dry_run.count('run'):,} to run", f"{dry_run.count('cached'):,} cached", *others]))
    for table in dry_run.assumed_tables:
        subject = format_one_line(f"{table.task} writes the same {table.path}", 500)
        print_line(f"This assumes that {subject} as in its last run. If that changes, other jobs may run.")
    for name, label in _RESULT_LABELS.items() if dry_run.publishing else ():
        if (files := getattr(dry_run.publishing, name)).count:
            caveat = ", unless they are made again" if name == "staying" and dry_run.count("unknown") else ""
            print_line(f"{label}{caveat}: {format_one_line(format_names(files.paths, files.count), 700)}")
    if note := format_copy_note(dry_run.copied_bytes):
        print_line(note)
    if dry_run.stopped_at:
        print_line(f"The rest of the workflow is not known yet: {format_one_line(dry_run.stopped_at, 500)}")
