"""Arguments and options of several commands: `RUN`, `RUN/TASK`, `--json`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from warrener.errors import Refused

TheRun = Annotated[str, typer.Argument(metavar="RUN", help="A run's id, or the first characters of one.")]
TheRuns = Annotated[list[str], typer.Argument(metavar="RUN...", help="Ids of runs, or the first characters of them.")]
TheRunOrTask = Annotated[
    str, typer.Argument(metavar="RUN[/TASK]", help="A run's id, or the first characters of one; with a task's name.")
]
TheTask = Annotated[str | None, typer.Argument(metavar="[TASK]", help="The task, if it is not named with RUN.")]
WithFolder = Annotated[
    Path | None,
    typer.Option("--folder", metavar="FOLDER", help="Send its files along: jobs find them where they work."),
]
ForEnv = Annotated[str | None, typer.Option("--env", metavar="NAME", help="Which of its `values` hold, such as prod.")]
AsJson = Annotated[bool, typer.Option("--json", help="Print JSON.")]


def split_task(text: str, apart: str | None = None) -> tuple[str, str | None]:
    """Return run and task, given as `RUN/TASK` or apart; without a task, the second part is None."""
    run, slash, task = text.partition("/")
    if not run or (slash and not task):
        raise Refused(f"{text!r} names no run; write RUN or RUN/TASK, as in 01h8xk2m/plot")
    if task and apart is not None:
        raise Refused(f"{text} names a task already; leave out {apart!r}")
    return run, apart or task or None


def named_task(run: str, task: str | None) -> tuple[str, str]:
    """Return run and task, given as `RUN/TASK` or apart."""
    run, task = split_task(run, task)
    if task is None:
        raise Refused(f"name a task of the run too: {run}/TASK; `warrener status {run}` lists them")
    return run, task


COURTESY = "Shares, quotas and `allow` go by the owner or project that a caller claims: a courtesy, no protection."
