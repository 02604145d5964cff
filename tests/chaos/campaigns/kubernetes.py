"""The `kubernetes` campaign: Jobs run while the worker is killed, the API server restarts and Pods are evicted.

There are ten Jobs for each fault. A task may run again only after its Pod was evicted, and its attempts must never
overlap. Pods cannot see the history, so the jobs write to a file in the workflow's directory, on the shared volume.
"""

from __future__ import annotations

import asyncio
import json
import os
import time
from collections import defaultdict
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from itertools import cycle, islice
from pathlib import Path
from random import Random

from scripts.orchestrator.history.checker import check_history
from scripts.orchestrator.history.log import HistoryLog
from scripts.orchestrator.history.recorder import TrialRecorder
from scripts.orchestrator.history.report import CampaignReport
from tests.chaos.audit import INCONSISTENCY_QUERY, DatabaseInspector
from tests.chaos.campaign import CampaignOptions
from tests.support.kubernetes import build_config, evict_pod, open_cluster
from tests.support.servers.installation import LocalInstallation
from tests.support.servers.kubernetes import Namespace
from tests.support.servers.pod_images import import_warrener_image
from tests.support.servers.process import ServerError
from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync

DESCRIPTION = "200 Kubernetes Jobs run while the worker is killed, the API server restarts and Pods are evicted"
MINUTES = 10.0
_JOBS_PER_FAULT = 10
_TIMEOUT_S = 400.0
_WORKER = "job_submission"
_FAULTS = ("worker", "api_server", "eviction", "eviction_without_worker")
_SCRIPT = """#!/bin/sh
note() { echo "$WARRENER_TASK $WARRENER_ATTEMPT $1" >>notes; }
trap 'sleep 1; note alive; exit 0' TERM
note start; for n in 1 2 3; do sleep 2; note alive; done; note end
"""
_SUCCESSES_QUERY = "SELECT name, attempt FROM tasks WHERE state = 'succeeded'"


@dataclass(slots=True)
class _KubernetesCampaign(TrialRecorder):
    fleet: LocalInstallation
    namespace: Namespace
    rng: Random
    evicted: set[tuple[str, int]] = field(default_factory=set)

    def read_notes(self) -> dict[str, list[tuple[int, str]]]:
        """Return the attempt and the event of each line that the jobs have written, in order, by task."""
        notes = defaultdict(list)
        for file in self.fleet.directory.glob("volume/project/notes"):
            for task, attempt, event in map(str.split, file.read_text().splitlines()):
                notes[task].append((int(attempt), event))
        return notes

    def inject_faults(self, count: int) -> None:
        faults = [*islice(cycle(_FAULTS), count)]
        self.rng.shuffle(faults)
        for n, fault in enumerate(faults):
            wait_until_sync(lambda: len(self.read_notes()), (n * _JOBS_PER_FAULT).__lt__, timeout_s=_TIMEOUT_S)
            time.sleep(self.rng.uniform(0, 3))
            number = self.begin_trial("kill", fault)
            if fault.endswith("worker"):
                self.fleet.kill(_WORKER)
            if fault == "api_server":
                self.namespace.cluster.restart_api_server()
            if fault.startswith("eviction"):
                self._evict()
            if fault.endswith("worker"):
                time.sleep(self.rng.uniform(0, 5))
                self.fleet.restart(_WORKER)
            self.count(f"{fault}_faults")
            self.end_trial("kill", fault, number)

    def _evict(self) -> None:
        pods = [pod["metadata"] for pod in self.namespace.list_objects("pods")]
        for pod in self.rng.sample(pods, min(3, len(pods))):
            task, job = pod["labels"]["warrener/task"], pod["labels"]["warrener/job"]
            with suppress(ServerError):  # The Pod may be gone by now.
                evict_pod(self.namespace, pod["name"])
                self.evicted.add((task.rpartition(".")[2], int(job.rpartition("-")[2])))
                self.count("evicted_pods")

    async def audit(self, tasks: list[str]) -> None:
        inspector, notes = DatabaseInspector(self.fleet.store_url), self.read_notes()
        successes = await inspector.fetch_rows(_SUCCESSES_QUERY) or []
        for row in await inspector.fetch_rows(INCONSISTENCY_QUERY) or ():
            self.record_violation(row["wrong"], "duplicated")
        await inspector.close()
        for task in tasks:
            applied = [attempt for name, attempt in successes if name == task]
            attempts = [attempt for attempt, _ in notes[task]]
            starts = [attempt for attempt, event in notes[task] if event == "start"]
            is_excused = all((task, attempt) in self.evicted for attempt in starts[:-1])
            if not applied or (applied[0], "end") not in notes[task]:
                self.record_violation(f"{task} has no result of a complete attempt: {notes[task]}", "lost")
            elif (
                applied != starts[-1:] or not is_excused or attempts != sorted(attempts) or len({*starts}) < len(starts)
            ):
                self.record_violation(f"{task} was repeated: {notes[task]}", "duplicated")
            self.count("jobs", *["restarts_after_evictions"] * len(starts[1:]))

    def check_namespace(self) -> None:
        try:
            wait_until_sync(
                lambda: self.namespace.kubectl("get", "jobs,pods,secrets", "--output=name"), "".__eq__, timeout_s=120
            )
        except TimeoutError as error:
            self.record_violation(f"left behind: {error}", "stuck")


def _run(directory: Path, history: HistoryLog, options: CampaignOptions) -> None:
    faults, volume = options.trials or (len(_FAULTS) if options.short else 20), directory / "volume"
    (project := volume / "project").mkdir(parents=True)
    with open_cluster() as cluster, cluster.create_namespace() as namespace, ExitStack() as stack:
        settings = {
            "WARRENER_TARGET": "kubernetes", "WARRENER_SLOTS": "8", "WARRENER_SITE_ROOT": str(volume / "site"),
            "WARRENER_STAGE_ROOTS": str(project),
            "WARRENER_TARGET_CONFIG": build_config(namespace.kubeconfig, import_warrener_image(cluster), volume),
        }  # fmt: skip
        fleet = stack.enter_context(LocalInstallation(directory, settings=settings))
        fleet.start("scheduler", "gateway", _WORKER)
        terminal = Terminal(directory, os.environ | fleet.settings | {"WARRENER_TARGET": "local"})
        tasks = {f"t{n}": {"shell": _SCRIPT, "workdir": "project"} for n in range(faults * _JOBS_PER_FAULT)}
        (project / "jobs.yaml").write_text(json.dumps({"workflow": "jobs", "tasks": tasks}))
        fleet.wait_until("gateway", (fleet.state / "gateway.sock").exists)
        run = terminal.submit(str(project / "jobs.yaml")).split()[0]
        campaign = _KubernetesCampaign(fleet, namespace, Random(options.seed), history=history)
        campaign.inject_faults(faults)
        with terminal.start("status", run, "--watch") as watch:
            try:
                output, _ = watch.communicate(timeout=_TIMEOUT_S)
            finally:
                watch.kill()
        if watch.returncode:
            campaign.record_violation(f"the run did not succeed: {output[-2000:]}", "lost")
        asyncio.run(campaign.audit([*tasks]))
        campaign.check_namespace()
    history.append("ended", faults=faults)


async def run_campaign(directory: Path, options: CampaignOptions) -> CampaignReport:
    """Run the campaign in `directory`, and return the report on its history."""
    directory.mkdir(parents=True, exist_ok=True)
    history = HistoryLog(directory / "history.jsonl")
    history.append("campaign", name="kubernetes", seed=options.seed)
    await asyncio.to_thread(_run, directory, history, options)
    return check_history(history.path)
