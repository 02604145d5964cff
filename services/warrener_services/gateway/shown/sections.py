"""The sections of attempts: what each of them was told to do."""

from __future__ import annotations

import json

from warrener.errors import NotFound, TaskFailed
from warrener.states import Move
from warrener.store import Transaction
from warrener.store.tasks import TaskRow, failed_tries
from warrener.values.json_text import Json
from warrener.workflows.attempts import with_memory
from warrener.workflows.ends import ends_of
from warrener.workflows.fields.policy import policy_of
from warrener.workflows.packed import rendered
from warrener.workflows.templates.filters import Effort


def section_of(tx: Transaction, task: TaskRow, attempt: int) -> Json:
    """Return the section of an attempt; raises NotFound if there was none."""
    if attempt > task.attempt:
        there = f"has had {task.attempt}" if task.attempt else "has had none yet"
        raise NotFound(f"task {task.name} has no attempt {attempt}: it {there}")
    attempts = tx.tasks.attempts(task.ref)
    later = sum(one.ended == Move.RETRY and one.attempt >= attempt for one in attempts)
    if any(one.ended == Move.REPEAT and one.attempt >= attempt for one in attempts):
        raise NotFound(f"what attempt {attempt} was told is not known any more: it had the output of the one before")
    failed = failed_tries(task, attempts)
    failed = failed[: max(0, len(failed) - later)]
    section, retry = json.loads(task.section), policy_of(task.policy).retry
    if task.templated:
        try:
            work = Effort()
            ends = ends_of(tx, task.run, section, work=work)
            section = rendered(section, ends, attempt=attempt, changed=retry.changed(failed), work=work)
        except TaskFailed as error:  # the outputs are others by now
            raise NotFound(f"what attempt {attempt} was told is not known any more: {error}") from error
    return with_memory(section, retry, failed)
