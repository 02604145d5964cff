"""The `containers` campaign: jobs run in Docker behind SSH while the worker, the daemon and the connection are killed.

There are ten jobs for each fault. A job may run again only if a killed daemon has taken its container down, and its
attempts must never overlap. Containers cannot see the history, so the jobs write to their checkpoint directories.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
import time
from collections import defaultdict
from contextlib import ExitStack
from dataclasses import dataclass
from itertools import cycle, islice
from pathlib import Path
from random import Random

from scripts.orchestrator.history.checker import check_history
from scripts.orchestrator.history.log import HistoryLog
from scripts.orchestrator.history.recorder import TrialRecorder
from scripts.orchestrator.history.report import CampaignReport
from tests.chaos.campaign import CampaignOptions
from tests.support.servers.containers import DockerDaemon, Registry, build_layer, find_processes
from tests.support.servers.installation import LocalInstallation
from tests.support.servers.sshd import SshServer
from tests.support.servers.virtual_hosts import VirtualNetwork
from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync

DESCRIPTION = "jobs run in Docker behind SSH while the worker, the daemon and the connection are killed"
MINUTES = 6.0
_JOBS_PER_FAULT = 10
_TIMEOUT_S = 300.0
_WORKER = "job_submission"
_SCRIPT = """#!/bin/sh
note() { echo "$WARRENER_TASK $WARRENER_ATTEMPT $1" >>"$WARRENER_CHECKPOINT/notes"; }
note start; for n in 1 2 3; do sleep 1; note alive; done; note end
"""


@dataclass(slots=True)
class _ContainerCampaign(TrialRecorder):
    fleet: LocalInstallation
    docker: DockerDaemon
    sshd: SshServer
    remote: Path
    rng: Random

    def read_notes(self) -> list[list[str]]:
        """Return the task, the attempt and the event of each line that the jobs have written, in order."""
        return [line.split() for file in self.remote.glob("runs/**/notes") for line in file.read_text().splitlines()]

    def count_started(self) -> int:
        return len({task for task, _, _ in self.read_notes()})

    def inject_faults(self, count: int) -> set[tuple[str, str]]:
        """Inject faults at even steps of the run, and return the attempts that the death of the daemon has hit."""
        faults, interrupted = [*islice(cycle(("worker", "engine", "connection")), count)], set()
        self.rng.shuffle(faults)
        for n, fault in enumerate(faults):
            due = max(n * _JOBS_PER_FAULT, min(self.count_started(), count * _JOBS_PER_FAULT - 1))
            wait_until_sync(self.count_started, due.__lt__, timeout_s=_TIMEOUT_S)
            time.sleep(self.rng.uniform(0, 2))
            number = self.begin_trial("kill", fault)
            if fault == "worker":
                self.fleet.kill(_WORKER)
                self.fleet.restart(_WORKER)
            elif fault == "connection":
                self.sshd.drop_connections()
                self.sshd.start()
            else:
                ended = {(task, attempt) for task, attempt, event in self.read_notes() if event == "end"}
                self.docker.kill()
                time.sleep(self.rng.uniform(1, 5))
                interrupted |= {(task, attempt) for task, attempt, _ in self.read_notes()} - ended
                self.docker.start()
            self.count(f"{fault}_kills")
            self.end_trial("kill", fault, number)
        return interrupted

    def audit(self, tasks: list[str], interrupted: set[tuple[str, str]]) -> None:
        notes = defaultdict(list)
        for task, attempt, event in self.read_notes():
            notes[task].append((int(attempt), event))
        for task in tasks:
            attempts = [attempt for attempt, _ in notes[task]]
            starts = [attempt for attempt, event in notes[task] if event == "start"]
            ends = sum(event == "end" for _, event in notes[task])
            is_excused = all((task, str(attempt)) in interrupted for attempt in starts[:-1])
            if not ends:
                self.record_violation(f"{task} never finished: {notes[task]}", "lost")
            elif ends > 1 or not is_excused or attempts != sorted(attempts) or len(set(starts)) < len(starts):
                self.record_violation(f"{task} was repeated: {notes[task]}", "duplicated")
            self.count("jobs", *["restarts_after_engine_kills"] * len(starts[1:]))
        try:
            wait_until_sync(
                lambda: [*self.docker.list_containers(), *find_processes("note alive"), *self.remote.glob("temp/*")],
                lambda left: not left,
            )
        except TimeoutError as error:
            self.record_violation(f"left behind: {error}", "stuck")


def _run(directory: Path, history: HistoryLog, options: CampaignOptions) -> None:
    faults, remote = options.trials or (3 if options.short else 20), directory / "remote"
    (remote / "temp").mkdir(parents=True)
    with VirtualNetwork(), ExitStack() as stack:
        registry, docker = Registry(directory / "registry"), DockerDaemon(directory / "docker")
        sshd = SshServer(directory / "sshd", SetEnv=f"DOCKER_HOST={docker.env['DOCKER_HOST']} TMPDIR={remote}/temp")
        for server in (registry, docker, sshd):
            stack.callback(server.stop)
            server.start()
        settings = {
            "WARRENER_TARGET": f"ssh://127.0.0.1:{sshd.port}{remote}", "WARRENER_SSH": str(sshd.client),
            "WARRENER_TARGET_PYTHON": sys.executable, "WARRENER_SLOTS": "6",
        }  # fmt: skip
        fleet = stack.enter_context(LocalInstallation(directory, settings=settings))
        fleet.start("scheduler", "gateway", "env_setup", _WORKER)
        terminal = Terminal(directory, os.environ | fleet.settings | {"WARRENER_TARGET": "local"})
        # The checkpoint directory is the only one that all attempts of a job share.
        tasks = {f"t{n}": {"shell": _SCRIPT, "checkpoint": True} for n in range(faults * _JOBS_PER_FAULT)}
        defaults = {"container": registry.push("busybox:1", build_layer())}
        (directory / "jobs.yaml").write_text(json.dumps({"workflow": "jobs", "defaults": defaults, "tasks": tasks}))
        fleet.wait_until("gateway", (fleet.state / "gateway.sock").exists)
        run = terminal.submit("jobs.yaml").split()[0]
        campaign = _ContainerCampaign(fleet, docker, sshd, remote, Random(options.seed), history=history)
        with terminal.start("status", run, "--watch") as watch:
            try:
                interrupted = campaign.inject_faults(faults)
                output, _ = watch.communicate(timeout=_TIMEOUT_S)
            finally:
                watch.kill()
        if watch.returncode:
            campaign.record_violation(f"the run did not succeed: {output[-2000:]}", "lost")
        campaign.audit([*tasks], interrupted)
    history.append("ended", faults=faults)


async def run_campaign(directory: Path, options: CampaignOptions) -> CampaignReport:
    """Run the campaign in `directory`, and return the report on its history."""
    directory.mkdir(parents=True, exist_ok=True)
    history = HistoryLog(directory / "history.jsonl")
    history.append("campaign", name="containers", seed=options.seed)
    await asyncio.to_thread(_run, directory, history, options)
    return check_history(history.path)
