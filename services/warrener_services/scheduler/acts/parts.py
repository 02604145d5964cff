"""The next part of a large run is written: of a new one, or of one that had ended and goes on."""

from __future__ import annotations

from warrener_services.scheduler.book.growths import ReopenedPart
from warrener_services.scheduler.tick.tick import Tick

from .flow.going_on import write_reopened
from .submissions import write_new_tasks


def write_part(tick: Tick) -> None:
    """Write the next part of a large run, if there is one."""
    run_id, growth = next(((run, growth) for run, growth in tick.book.growths.items() if growth.parts), (None, None))
    if run_id is None or growth is None:
        return
    part, run = growth.parts.popleft(), tick.runs.get(run_id)
    if run is None:
        is_last = True
    elif isinstance(part, ReopenedPart):
        is_last = write_reopened(tick, run, part)
    else:
        is_last = write_new_tasks(tick, run, part)
    if is_last:
        del tick.book.growths[run_id]
        if growth.intent is not None:
            tick.changes.done.append(growth.intent.id)
    else:
        tick.runs.halfway.append("scheduler.half-written" if growth.intent is None else "scheduler.half-reopened")
    tick.book.look_by(tick.now)  # the next part may be there already
