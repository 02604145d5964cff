"""Accepting runs: checked first, committed once, the same for the same key."""

from __future__ import annotations

import asyncio
import pickle
import sys
from datetime import datetime

from warrener.client.views.runs import Submitted
from warrener.errors import InvalidWorkflow
from warrener.rules.limits import unknown
from warrener.store.limits import bounds_in
from warrener.workflows.targets_file.described import Described
from warrener.workflows.templates.cost import READ_AT_ONCE_S, reading_s

from .callers import Caller
from .gateway import Gateway
from .submissions.checking import Checked, Refusal, check

_SHORT_BYTES = 4 * 1024
"""The longest submission that is checked at once: handing it to a thread would take more time."""
_LONG_BYTES = 1024 * 1024
"""The longest submission that a thread checks. A longer one, or one with slow templates, would hold up the loop for
seconds."""
_CHECK_APART = "from warrener_services.gateway.submissions.checking import main; main()"


async def accept(gateway: Gateway, caller: Caller, body: bytes) -> Submitted:
    """Accept the runs of a submission (JSON), all or none; return after the commit.

    Raises InvalidWorkflow with every problem, Unreadable, Overloaded.
    """
    found = await checked(gateway, caller, body)
    misfits = [*found.misfits]
    if found.limits:
        misfits += unknown(found.limits, await gateway.read(lambda tx: bounds_in(tx.limits)))
    if misfits:
        names = [row.name for row in found.rows]
        if len(await gateway.read(lambda tx: tx.runs.known(names))) < len(set(names)):
            raise InvalidWorkflow(misfits)
    await gateway.backlog.add(
        len(found.rows), gateway.clock.now(), lambda most: gateway.read(lambda tx: tx.runs.count_accepted(most))
    )
    submitted = await gateway.intake.add(found)
    new = {row.shard for row, run in zip(found.rows, submitted.runs, strict=True) if run.new}
    if new:
        gateway.wake(new)
    return submitted


async def checked(gateway: Gateway, caller: Caller, body: bytes) -> Checked:
    """Check a submission where it holds nobody up; raises InvalidWorkflow with every problem, and Unreadable."""
    now, shards, described = gateway.clock.now(), gateway.known_shards(), await gateway.described()
    if len(body) <= _SHORT_BYTES and b"&" not in body:  # with anchors, a short text of YAML may have a long meaning
        return check(body, now, shards, caller.project, described)
    within = await asyncio.to_thread(_check_within, body, now, shards, caller.project, described)
    return within or await _check_apart(body, now, shards, caller.project, described)


def _check_within(body: bytes, now: datetime, shards: int, project: str, described: Described) -> Checked | None:
    """Check a submission in a thread; None for one that would keep it for long."""
    if len(body) > _LONG_BYTES or reading_s(body.decode(errors="replace")) > READ_AT_ONCE_S:
        return None
    return check(body, now, shards, project, described)


async def _check_apart(body: bytes, now: datetime, shards: int, project: str, described: Described) -> Checked:
    """Check a long submission in a process of its own, whose memory goes with it."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", _CHECK_APART, now.isoformat(), str(shards), project,
        stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE,
    )  # fmt: skip
    try:
        written, _ = await process.communicate(pickle.dumps((body, described)))
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    if process.returncode:
        raise InvalidWorkflow(["workflow: reading it took more memory than there is; split it into several workflows"])
    found: Checked | Refusal = await asyncio.to_thread(pickle.loads, written)  # our own process has written it
    if isinstance(found, Checked):
        return found
    refusal, problems = found
    raise refusal(problems)
