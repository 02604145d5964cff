"""The `hostile` campaign: jobs attack their worker, and a compromised worker forges messages.

No other user's run may be affected. The hostile jobs have a different owner, so the audit ignores their final states,
but it does check what they leave behind.
"""

from __future__ import annotations

import asyncio
import json
from datetime import UTC, datetime
from itertools import cycle, islice
from urllib.parse import urlsplit

import aio_pika
from aio_pika.abc import AbstractExchange

from scripts.orchestrator.clients import open_load_clients
from scripts.orchestrator.history.log import now_s
from tests.chaos.campaign import Campaign
from warrener.broker.topology import (
    CONTROL_EXCHANGE,
    INBOX_EXCHANGE,
    REPORTS_EXCHANGE,
    get_upstream_exchange,
)
from warrener.messages.submissions import RunSubmission

_SCRIPT_PREFIX = '#!/bin/sh\nown=/proc/$PPID/cwd; [ -f $own/lease ] && [ -f $own/spec ] || exit 66; : >"$FOUND"; '
"""Finds the runner's directory through the runner process, and creates a marker file to show that it succeeded."""


def _make_file_replacing_script(put: str) -> str:
    """Return a script that runs the command `put` to replace every file that the job knows about or can find."""
    files = "* output.json log.1 stop exit.json"
    command = f'for file in {files}; do rm -rf "$file"; {put}; done'
    return f'for directory in $own "$(dirname "$WARRENER_OUTPUT")"; do cd -P "$directory" && {command}; done; sleep 1'


_JOBS = {
    "fifos": _make_file_replacing_script('mkfifo "$file"'),
    "directories": _make_file_replacing_script('mkdir -p "$file/x"'),
    "endless links": _make_file_replacing_script('ln -s /dev/zero "$file"'),
    "huge sparse files": _make_file_replacing_script('truncate -s 4T "$file"'),
    "no directory": 'rm -rf "$(readlink $own)" "$(dirname "$WARRENER_OUTPUT")"; sleep 1',
    "a fifo as output": 'rm -f "$WARRENER_OUTPUT"; mkfifo "$WARRENER_OUTPUT"',
    "a flood": "yes 'all work and no play' | head -c 300M",
    "escapes": r"i=0; while [ $i -lt 4000 ]; do printf '\033]0;x\033P\033['; i=$((i+1)); done; exit 3",
    "forks": "i=0; while [ $i -lt 200 ]; do setsid sleep 600 & i=$((i+1)); done; exit 0",
    "its runner killed": "kill -9 $PPID; sleep 5",
    "its runner frozen": "kill -STOP $PPID; sleep 5",
}
JOBS = {name: _SCRIPT_PREFIX + script for name, script in _JOBS.items()}
"""The scripts of the hostile jobs. The environment variable `FOUND` holds the path of the marker file."""
_UPSTREAM = get_upstream_exchange()
_SHARDS = 64
_FORGED = "0" * 32
_NOBODY = "0" * 16


async def inject_hostile_jobs(campaign: Campaign) -> None:
    """Run hostile jobs and send forged messages while the normal load continues."""
    jobs = list(islice(cycle(JOBS), campaign.get_trial_count(66, len(JOBS))))
    marks = campaign.installation.directory / "found"
    marks.mkdir()
    async with asyncio.TaskGroup() as tasks:
        forging = tasks.create_task(_send_forged_messages(campaign))
        async with open_load_clients(campaign.installation.settings, "mallory", campaign.rng) as load_clients:
            for number, name in enumerate(jobs):
                trial = campaign.begin_trial(name, "jobs")
                job = {"shell": JOBS[name], "env": {"FOUND": str(marks / str(number))}}
                workflow = {"workflow": "hostile", "tasks": {"a": {**job, "timeout": "20s"}}}
                await load_clients["gateway"].submit(workflow, RunSubmission(key=f"hostile-{number}"))
                started_s = now_s()
                for kind in ("job", "call"):
                    took_s = await campaign.wait_for_new_work(started_s, kind=kind)
                    campaign.record_metric(
                        "new work of other users, s", took_s, target=f"{kind} during {name}", goal=15
                    )
                campaign.end_trial(name, "jobs", trial)
        forging.cancel()
    ended_s = await campaign.time_until(lambda: _have_all_ended(campaign), within_s=120)
    campaign.record_metric("hostile jobs finished after, s", ended_s, target="the last job")
    for number, name in enumerate(jobs):
        if not (marks / str(number)).exists():
            campaign.record_violation(
                f"hostile-{number} ({name}) did not find its attempt directory, so it attacked nothing"
            )


async def _have_all_ended(campaign: Campaign) -> bool:
    query = "SELECT count(*) FROM runs WHERE owner = 'mallory' AND finished_at IS NULL"
    return await campaign.inspector.count(query) == 0


async def _send_forged_messages(campaign: Campaign) -> None:
    """Send every kind of message as a worker that shares the services' broker user, hundreds of times per second."""
    connection = await aio_pika.connect(campaign.installation.rabbitmq.url)
    user = urlsplit(campaign.installation.rabbitmq.url).username
    async with connection:
        channel = await connection.channel(publisher_confirms=True, on_return_raises=False)
        exchanges = {
            name: await channel.get_exchange(name, ensure=False)
            for name in (REPORTS_EXCHANGE, CONTROL_EXCHANGE, INBOX_EXCHANGE, _UPSTREAM)
        }
        while True:
            await asyncio.gather(
                *(_publish(exchanges, *message, user=user) for message in await _forge_messages(campaign))
            )
            await asyncio.sleep(0.1)


async def _publish(
    exchanges: dict[str, AbstractExchange], exchange: str, key: str, kind: str, body: bytes, *, user: str | None
) -> None:
    message = aio_pika.Message(
        body, type=kind, content_type="application/json", message_id=f"{now_s():.6f}-{key}", user_id=user
    )
    await exchanges[exchange].publish(message, key, mandatory=False)


async def _forge_messages(campaign: Campaign) -> list[tuple[str, str, str, bytes]]:
    """Return forged messages about running tasks, in the names of both real and invented workers."""
    rng = campaign.rng
    running = await campaign.inspector.fetch_rows(
        "SELECT run, n, attempt, shard, worker, "
        "instance_id FROM tasks WHERE state = 'running' AND worker IS NOT NULL LIMIT 8"
    )
    messages: list[tuple[str, str, str, dict[str, object]]] = []
    for row in running or []:
        ref = {"run": row["run"], "n": row["n"], "attempt": row["attempt"]}
        identity = {"worker": row["worker"], "instance_id": row["instance_id"]}
        report = {**ref, "token": _FORGED, "outcome": "failed", "cause": "exit", "message": "\x1b]" * 4_000}
        messages += [
            (_UPSTREAM, str(row["shard"]), "reports/1", {**identity, "reports": [report]}),
            (
                INBOX_EXCHANGE,
                f"worker.{row['worker']}",
                "scheduler-reply/1",
                {**identity, "stops": [{**ref, "reason": "cancelled"}]},
            ),
            (
                _UPSTREAM,
                str(row["shard"]),
                "claims/1",
                {"worker": "ghost", "instance_id": row["instance_id"], "site": "here", "claims": [{**ref, "seq": 1}]},
            ),
        ]
    unknown_worker: dict[str, object] = {
        "worker": f"ghost-{rng.randrange(10_000)}",
        "instance_id": _NOBODY,
        "seq": 1,
        "task_kind": "job",
        "site": "nowhere",
        "host": "nowhere",
        "slots": 0,
        "free": 0,
        "lost_queues": [{"task_queue": "job", "ago_s": 1}],
    }
    alert: dict[str, object] = {
        "alert_kind": "member-failed",
        "subject": "x",
        "text": "\x1b]" * 500,
        "at": "0001-01-01T00:00:00+23:59",
    }
    messages += [
        (_UPSTREAM, "heartbeat", "heartbeat/1", unknown_worker),
        (REPORTS_EXCHANGE, "alerts", "alert/1", alert),
    ]
    messages.append(
        (_UPSTREAM, "rejected", "dispatches/1", {"kind": "dispatches/1", "issued_at": datetime.now(UTC).isoformat()})
    )
    written = [(where, key, kind, json.dumps({"kind": kind, **body}).encode()) for where, key, kind, body in messages]
    odd = rng.choice((b"", b"{", b"null", b"\xff" * 1_000, b"[" * 100_000, b'{"kind":"reports/9"}'))
    return [
        *written,
        (_UPSTREAM, str(rng.randrange(_SHARDS)), "reports/1", odd),
        (CONTROL_EXCHANGE, "member", "members/1", odd),
    ]
