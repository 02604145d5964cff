"""The trial: a client submits runs while containers are killed, frozen and cut off; then every run is accounted for.

Three accounts must agree: what the client heard, what the jobs noted on the site when they started, and what stands in
the database. They become one history, which is judged as that of every campaign.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from random import Random, SystemRandom

from tests.chaos.compose.docker import ROOT, Engine, StackError
from tests.chaos.compose.faults import faults, inflict, undo_all
from tests.support.history.checker import check
from tests.support.history.log import History, read, stored_where
from tests.support.history.recorder import Trials
from tests.support.history.report import Verdict
from tests.support.waiting import until_now

_WELL_WITHIN_S = 120.0
_ANSWERS_WITHIN_S = 30.0


@dataclass(frozen=True, slots=True)
class Plan:
    """The plan of a trial. Runs that have not ended after `timeout_s` count as stuck."""

    runs: int
    rate: float
    most_faults: int
    timeout_s: float
    seed: int
    short: bool


def trial(engine: Engine, plan: Plan, history: History) -> Verdict:
    """Try the stack, which must be up and well; brings back at the end whatever was down."""
    trials, containers = Trials(history=history), engine.containers()
    (parked,) = _asked(engine, _PARKED)
    told = f"/site/history-{SystemRandom().randrange(10**9)}"
    _remove(engine, _client_name(engine))
    client = subprocess.Popen(
        _client(engine, plan, told), cwd=ROOT, stdout=subprocess.DEVNULL, stdin=subprocess.DEVNULL
    )
    try:
        _trouble(engine, plan, client, trials)
        client.wait(timeout=plan.timeout_s + _WELL_WITHIN_S)
    except subprocess.TimeoutExpired:
        trials.wrong("the client did not come to its end")
    finally:
        undo_all(engine, containers)
        _remove(engine, _client_name(engine))
        client.wait()
    engine.wait_until_well(_WELL_WITHIN_S, lambda _: None)
    if client.returncode:
        trials.wrong(f"the client's own account does not meet (exit code {client.returncode}); it says why above")
    if _asked(engine, _PARKED) != [parked]:
        trials.wrong("messages were parked")
    gather(engine, told, history)
    return check(history.path)


def gather(engine: Engine, told: str, history: History) -> None:
    """Add to a history what the client and the jobs wrote into a file on the site, and what the database has of it."""
    worker = engine.containers()["job-submission-1"].id
    with history.path.open("a") as file:
        file.write(engine.docker("exec", worker, "cat", told))
    runs = {line["run"] for line in read(history.path) if line["what"] == "accepted"}
    for row in _asked(engine, stored_where(f"r.id = ANY('{{{','.join(sorted(runs))}}}')")):
        history.note("stored", **json.loads(row))
    history.note("ended")


def _client(engine: Engine, plan: Plan, told: str) -> list[str]:
    """Return the command of the orchestrator, in a container of its own that no fault meets."""
    return engine.composed(
        "run", "--rm", "-T", "--no-deps", "--name", _client_name(engine), "orchestrator",
        "--on", "settings", "--shape", "whole", "--history", told, "--runs", str(plan.runs), "--rate", str(plan.rate),
        "--seed", str(plan.seed), "--timeout", str(plan.timeout_s), "--slow-s", "5", "--cancel", "0.03",
    )  # fmt: skip


def _client_name(engine: Engine) -> str:
    return f"{engine.project}-orchestrator"


def _remove(engine: Engine, name: str) -> None:
    with suppress(StackError):  # mostly it is gone
        engine.docker("rm", "-f", name)


def _trouble(engine: Engine, plan: Plan, client: subprocess.Popen[bytes], trials: Trials) -> None:
    """Inflict one fault after the other while the client has open runs."""
    services = [name for name in engine.services() if name != "mail"]
    for fault in islice(faults(services, Random(plan.seed), short=plan.short), plan.most_faults):
        with suppress(subprocess.TimeoutExpired):
            client.wait(timeout=fault.after_s)
        if client.poll() is not None:
            return
        number = trials.begins(fault.kind, fault.service, for_s=round(fault.for_s, 1))
        print(f"  {number:3}  {fault}", file=sys.stderr)
        inflict(engine, fault)
        trials.over(fault.kind, fault.service, number)


def _asked(engine: Engine, sql: str) -> Sequence[str]:
    """Ask the database, from inside its container; return the rows."""
    command = ("psql", "-qAtX", "-U", "warrener", "-d", "warrener", "-c", sql)

    def ask() -> list[str]:
        return engine.docker("exec", engine.containers()["database"].id, *command).splitlines()

    found: list[str] = until_now(ask, lambda _: True, despite=StackError, within_s=_ANSWERS_WITHIN_S)
    return found


_PARKED = "SELECT count(*) FROM parked"
