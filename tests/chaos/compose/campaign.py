"""The chaos test of the Compose stack: a client submits runs while containers are killed, paused and disconnected.

Three records must agree: the events that the client received, the starts that the jobs logged on the site, and the
database. They are merged into one history, which is checked like that of any other campaign.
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

from scripts.orchestrator.history.checker import check_history
from scripts.orchestrator.history.log import HistoryLog, build_stored_runs_query, read_entries
from scripts.orchestrator.history.recorder import TrialRecorder
from scripts.orchestrator.history.report import CampaignReport
from tests.chaos.compose.docker import ROOT, DockerCompose, StackError
from tests.chaos.compose.faults import generate_faults, inject_fault, undo_all
from tests.support.waiting import wait_until_sync

_HEALTH_TIMEOUT_S = 120.0
_QUERY_TIMEOUT_S = 30.0


@dataclass(frozen=True, slots=True)
class ComposePlan:
    """The parameters of a test. Runs that have not finished after `timeout_s` count as stuck."""

    runs: int
    rate: float
    max_faults: int
    timeout_s: float
    seed: int
    short: bool


def run_campaign(engine: DockerCompose, plan: ComposePlan, history: HistoryLog) -> CampaignReport:
    """Test a stack that is up and healthy, and restore all of its containers afterwards."""
    trials, containers = TrialRecorder(history=history), engine.list_containers()
    (dead_letters,) = query_database(engine, _DEAD_LETTER_COUNT)
    history_path = f"/site/history-{SystemRandom().randrange(10**9)}"
    _remove(engine, _client_name(engine))
    client = subprocess.Popen(
        _build_client_command(engine, plan, history_path), cwd=ROOT, stdout=subprocess.DEVNULL, stdin=subprocess.DEVNULL
    )
    try:
        _inject_faults(engine, plan, client, trials)
        client.wait(timeout=plan.timeout_s + _HEALTH_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        trials.record_violation("the client did not finish in time")
    finally:
        undo_all(engine, containers)
        _remove(engine, _client_name(engine))
        client.wait()
    engine.wait_until_healthy(_HEALTH_TIMEOUT_S)
    if client.returncode:
        trials.record_violation(f"the client's own check failed (exit code {client.returncode}); see its output above")
    if query_database(engine, _DEAD_LETTER_COUNT) != [dead_letters]:
        trials.record_violation("messages were dead-lettered")
    collect_history(engine, history_path, history)
    return check_history(history.path)


def collect_history(engine: DockerCompose, history_path: str, history: HistoryLog) -> None:
    """Add to `history` the entries that the client and the jobs wrote on the site, and their runs in the database."""
    worker = next(found.id for found in engine.list_containers().values() if found.service == "job-submission")
    with history.path.open("a") as file:
        file.write(engine.docker("exec", worker, "cat", history_path))
    runs = {line["run"] for line in read_entries(history.path) if line["what"] == "accepted"}
    for row in query_database(engine, build_stored_runs_query(f"r.id = ANY('{{{','.join(sorted(runs))}}}')")):
        history.append("stored", **json.loads(row))
    history.append("ended")


def _build_client_command(engine: DockerCompose, plan: ComposePlan, history_path: str) -> list[str]:
    """Return the command that runs the mock orchestrator in its own container, which no fault targets."""
    return engine.build_command(
        "run",
        "--rm",
        "-T",
        "--no-deps",
        "--name",
        _client_name(engine),
        "orchestrator",
        "--shape",
        "whole",
        "--history",
        history_path,
        "--runs",
        str(plan.runs),
        "--rate",
        str(plan.rate),
        "--seed",
        str(plan.seed),
        "--timeout",
        str(plan.timeout_s),
        "--slow-s",
        "5",
        "--cancel",
        "0.03",
    )


def _client_name(engine: DockerCompose) -> str:
    return f"{engine.project}-orchestrator"


def _remove(engine: DockerCompose, name: str) -> None:
    with suppress(StackError):  # Usually the container no longer exists.
        engine.docker("rm", "-f", name)


def _inject_faults(
    engine: DockerCompose, plan: ComposePlan, client: subprocess.Popen[bytes], trials: TrialRecorder
) -> None:
    """Inject one fault after another until the client exits."""
    containers = engine.list_containers().values()
    names = [container.name for container in containers if container.service not in ("backup", "cli", "mail")]
    for fault in islice(generate_faults(names, Random(plan.seed), short=plan.short), plan.max_faults):
        with suppress(subprocess.TimeoutExpired):
            client.wait(timeout=fault.after_s)
        if client.poll() is not None:
            return
        number = trials.begin_trial(fault.kind, fault.container, for_s=round(fault.for_s, 1))
        print(f"  {number:3}  {fault}", file=sys.stderr)
        inject_fault(engine, fault)
        trials.end_trial(fault.kind, fault.container, number)


def query_database(engine: DockerCompose, sql: str) -> Sequence[str]:
    """Run a query with psql inside the database container, and return the rows."""
    command = ("psql", "-qAtX", "-U", "warrener", "-d", "warrener", "-c", sql)

    def run_query() -> list[str]:
        return engine.docker("exec", engine.list_containers()["database-1"].id, *command).splitlines()

    found: list[str] = wait_until_sync(run_query, lambda _: True, ignore=StackError, timeout_s=_QUERY_TIMEOUT_S)
    return found


_DEAD_LETTER_COUNT = "SELECT count(*) FROM dead_letters"
