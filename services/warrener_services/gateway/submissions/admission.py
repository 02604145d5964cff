"""Accepting runs: checked first, committed once, the same for the same key."""

from __future__ import annotations

import asyncio
import pickle
import sys
from collections import Counter
from collections.abc import Callable, Sequence
from datetime import datetime
from functools import partial

from warrener.api.runs import Submitted
from warrener.core.cpu_limit import CpuClock, CpuLimit
from warrener.core.errors import Conflict, InvalidWorkflow, Overloaded
from warrener.core.task_queues import lane_in
from warrener.db.base import Transaction
from warrener.db.rows.limits import bounds_in
from warrener.db.rows.runs import DefinitionRow
from warrener.events.graph import unmeetable
from warrener.scheduling.limits import unfit
from warrener.workflow.planning.submission import rejection
from warrener.workflow.templates.compiler import READ_AT_ONCE_S, reading_s
from warrener.workflow.worker_matching import MatchBudget, none_matches, planned_candidate
from warrener_services.gateway.context import Gateway
from warrener_services.gateway.middleware.auth import Caller
from warrener_services.gateway.submissions.validation import AdminFiles, Checked, Refusal, check

_SHORT_BYTES = 4 * 1024
"""The longest submission that is checked at once: handing it to a thread would take more time."""
_LONG_BYTES = 1024 * 1024
"""The longest submission that a thread checks. A longer one, or one with slow templates, would hold up the loop for
seconds."""
_ON_THE_LOOP_S = 0.05
"""The CPU time after which the check of a short submission leaves the event loop."""
_QUOTA_AGAIN_S = 5.0
_CHECK_APART = "from warrener_services.gateway.submissions.validation import main; main()"


async def accept(gateway: Gateway, caller: Caller, body: bytes) -> Submitted:
    """Accept the runs of a submission (JSON), all or none; return after the commit.

    Raises InvalidWorkflow with every problem, Unreadable, Conflict, Overloaded.
    """
    return await admit(gateway, await checked(gateway, caller, body))


async def admit(gateway: Gateway, found: Checked) -> Submitted:
    """Accept the runs of a submission that passed its check; raises InvalidWorkflow, Conflict, Overloaded."""
    misfits, warnings = await misfits_of(gateway, found), unmatched(gateway, found)
    misfits += warnings if found.strict else ()
    if found.definition.pack is not None:
        misfits += await gateway.read(lambda tx: missing_code(tx, found.definition))
    if found.rows[0].notify is not None:
        warnings += await gateway.read(lambda tx: untold(tx, found.rows[0].owner))
    most = (await gateway.files()).scheduling.quota(found.rows[0].owner).max_queued
    if misfits or most is not None or found.rows[0].when_full == "reject":
        await gateway.read(lambda tx: _let_in(tx, gateway, found, misfits, most))
    await gateway.backlog.add(
        len(found.rows), gateway.clock.now(), lambda most: gateway.read(lambda tx: tx.runs.count_accepted(most))
    )
    submitted = await gateway.intake.add(found)
    new = {row.shard for row, run in zip(found.rows, submitted.runs, strict=True) if run.new}
    if new:
        gateway.wake(new)
    if warnings:
        noted = {"note": "\n".join(warnings)}
        return Submitted(
            runs=[run.model_copy(update=noted) if run.new else run for run in submitted.runs[:1]] + submitted.runs[1:]
        )
    return submitted


async def misfits_of(gateway: Gateway, found: Checked) -> list[str]:
    """Return why the deployment takes no new runs of a submission: for its targets, classes, limits or windows."""
    bounds = await gateway.read(lambda tx: bounds_in(tx.limits)) if found.limits else {}
    never = await gateway.read(lambda tx: [*unmeetable(tx, found.rows[0], found.windows)]) if found.windows else []
    return [*found.misfits, *unfit(found.limits, bounds), *never]


def missing_code(tx: Transaction, definition: DefinitionRow) -> list[str]:
    """Return the problem of a definition whose pack the store lacks."""
    if definition.pack is None or tx.packs.whole(definition.pack) is not None:
        return []
    return [f"code: the gateway has no pack {definition.pack[:12]}; send it with --folder, or by Client.prepare"]


def untold(tx: Transaction, owner: str) -> list[str]:
    """Return the warning for a workflow with `notify` whose owner would get no mail."""
    if any(mailbox.address for mailbox in tx.mailboxes.of([owner]).values()):
        return []
    return [
        f"notify: {owner} has no confirmed address yet; an admin runs `warrener notify set ADDRESS --owner {owner}`"
    ]


def unmatched(gateway: Gateway, found: Checked) -> list[str]:
    """Return a sentence for each task of a submission that none of the known workers of its lane could do."""
    run, now, sentences, budget = found.rows[0], gateway.clock.now(), list[str](), MatchBudget()
    by_lane = {lane: gateway.roll.places(lane, now) for lane in {lane_in(task.lane) for task in found.choosy}}
    for task in found.choosy:
        one, places = planned_candidate(task, run), by_lane[lane_in(task.lane)]
        if (matches := budget.matches(one, places)) is None:
            return [*sentences, f"tasks.{task.name}: its requirements are too many to be checked against all workers"]
        if not matches and (places or found.strict):
            sentences.append(f"tasks.{task.name}: no known worker could do it; {none_matches(one, places)}")
    return sentences


def _let_in(tx: Transaction, gateway: Gateway, found: Checked, misfits: Sequence[str], most: int | None) -> None:
    """Refuse a submission for its new runs; to ask again for those that are there is always right."""
    known = tx.runs.known([row.name for row in found.rows])
    new = {row.name: row for row in found.rows if row.name not in known}.values()
    if new and misfits:
        raise InvalidWorkflow(misfits)
    beside: Counter[str | None] = Counter()
    for row in new:
        if says := rejection(tx, row, beside[row.concurrency]):
            raise Conflict(says)
        beside[row.concurrency] += 1
    if says := gateway.open_runs.let_in(tx, found.rows[0].owner, len(new), most, gateway.clock.now()):
        if most is not None and len(new) > most:
            raise InvalidWorkflow([f"{len(new):,} runs at once are more than the quota of their owner: {most:,}"])
        raise Overloaded(says, retry_after_s=_QUOTA_AGAIN_S)


async def checked(gateway: Gateway, caller: Caller, body: bytes) -> Checked:
    """Check a submission where it holds nobody up; raises InvalidWorkflow with every problem, and Unreadable."""
    now, shards, files = gateway.clock.now(), gateway.known_shards(), await gateway.files()
    run_check, found = partial(check, body, now, shards, caller.project, files), None
    if len(body) <= _SHORT_BYTES and b"&" not in body:  # with anchors, a short text of YAML may have a long meaning
        found = _within_limit(run_check, CpuLimit(gateway.cpu_clock, _ON_THE_LOOP_S))
    found = found or await asyncio.to_thread(_check_in_thread, body, run_check, gateway.cpu_clock)
    return found or await _check_apart(body, now, shards, caller.project, files)


def _check_in_thread(body: bytes, run_check: Callable[[], Checked], cpu_clock: CpuClock) -> Checked | None:
    """Check a submission; return None if it would keep the thread, and so the interpreter lock, for long."""
    if len(body) > _LONG_BYTES or reading_s(body.decode(errors="replace")) > READ_AT_ONCE_S:
        return None
    return _within_limit(run_check, CpuLimit(cpu_clock))


def _within_limit(run_check: Callable[[], Checked], limit: CpuLimit) -> Checked | None:
    """Check a submission; return None if the CPU limit has interrupted the check."""
    try:
        with limit:
            found = run_check()
    except InvalidWorkflow:
        if not limit.exceeded:
            raise
    return None if limit.exceeded else found


async def _check_apart(body: bytes, now: datetime, shards: int, project: str, files: AdminFiles) -> Checked:
    """Check a long submission in a process of its own, whose memory goes with it."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", _CHECK_APART, now.isoformat(), str(shards), project,
        stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE,
    )  # fmt: skip
    try:
        written, _ = await process.communicate(pickle.dumps((body, files)))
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
