"""The `outages` campaign: parts of the control plane stop for minutes, and 20 long jobs must each start only once."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Callable

from scripts.orchestrator.generator import LoadRequest
from scripts.orchestrator.history.log import SHELL_PREAMBLE
from tests.chaos.campaign import Campaign
from tests.support.waiting import wait_until
from warrener.messages.submissions import RunSubmission

_JOBS = 20
_SHORT_OUTAGE_S = 20.0
_SCRIPT = f'{SHELL_PREAMBLE} until [ -e "$GATE" ]; do sleep 2; done; echo $WARRENER_ATTEMPT >$WARRENER_OUTPUT; note end'


async def inject_outages(campaign: Campaign) -> None:
    """Stop each part in turn. The jobs' timeout is shorter than a full outage."""
    installation = campaign.installation
    schedulers = [name for name in installation.processes if name.startswith("scheduler-")]

    def send(number: signal.Signals) -> None:
        for name in schedulers:
            installation.signal(name, number)

    outages: dict[str, tuple[Callable[[], object], Callable[[], object]]] = {
        "database": (installation.postgresql.stop, installation.postgresql.start),
        "broker": (installation.rabbitmq.stop, installation.rabbitmq.start),
        "schedulers": (lambda: [*map(installation.kill, schedulers)], lambda: [*map(installation.restart, schedulers)]),
        "frozen-schedulers": (lambda: send(signal.SIGSTOP), lambda: send(signal.SIGCONT)),
    }

    async def are_running() -> bool:
        return await campaign.inspector.count("SELECT count(*) FROM tasks WHERE state = 'running'") == _JOBS

    async def have_finished() -> bool:
        return await campaign.inspector.count("SELECT count(*) FROM runs WHERE finished_at IS NULL") == 0

    for name, (stop, start) in outages.items():
        gate = installation.directory / f"gate-{name}"
        task = {"shell": _SCRIPT, "timeout": "150s", "env": {"HISTORY": str(installation.history), "GATE": str(gate)}}
        workflow = {"workflow": "long", "params": {"n": 0}, "tasks": {"job": task}}
        for n in range(_JOBS):
            await campaign.traffic.submit(LoadRequest(workflow, RunSubmission(key=f"{name}-{n}"), ("succeeded",)))
        await wait_until(are_running, timeout_s=150)
        await asyncio.sleep(3)
        trial = campaign.begin_trial("stop", name)
        await asyncio.to_thread(stop)
        await asyncio.sleep(_SHORT_OUTAGE_S if campaign.options.short else 60 * campaign.options.minutes)
        await asyncio.to_thread(start)
        gate.touch()
        took_s = await campaign.time_until(have_finished, within_s=120)
        campaign.record_metric(f"{name}: jobs finished, s", took_s, target=name)
        campaign.end_trial("stop", name, trial)
