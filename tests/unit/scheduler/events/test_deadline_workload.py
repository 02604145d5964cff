"""Simulates one day of a JPL workload, in which data granules due within two hours compete with bulk work.

The bulk work is twice the capacity. `TEST_GRANULES=9225` simulates the whole day. With fewer granules, the number of
slots is reduced first, and then the length of the day.
"""

from __future__ import annotations

import os
from itertools import pairwise
from random import Random

import pytest

from tests.support.cluster_harness import ClusterHarness, sleep_job
from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import run_sync
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.events.datasets import DatasetAnnouncement, announce
from warrener_services.control_plane.events.journal import open_write_log
from warrener_services.scheduler.events.processor import EventProcessor

GRANULES = int(os.environ.get("TEST_GRANULES", "100"))
DUE = round(GRANULES * 3_000 / 9_225)
SLOTS = max(2, round(23 * GRANULES / 9_225))
DAY_S = 1.1 * DUE * 600 / SLOTS
WITHIN_S, STEP_S = 7_200, 20


def deploy_forward(cluster: ClusterHarness) -> None:
    """Deploy a workflow that starts a run for each announced granule.

    The partition of a granule is `NUMBER/SECONDS`, where `SECONDS` is its processing time.
    """
    events_harness = EventsHarness()
    events_harness.store = cluster.first_scheduler.store
    on = {"datasets": ["granules/*"], "params": {"seconds": "{{ announcement.segments[1] }}", "n": "{{ partition }}"}}
    task = {"argv": ["sleep", "{{ params.seconds }}", "{{ params.n }}"], "deadline": "2h"}
    events_harness.client.deploy(
        {"workflow": "forward", "params": {"seconds": "", "n": ""}, "on": on, "tasks": {"due": task}}
    )


def simulate_day(cluster: ClusterHarness, created_s: dict[str, float]) -> None:
    harness, pending = cluster.first_scheduler, sorted(created_s, key=created_s.__getitem__)
    processor = EventProcessor(harness.store, lambda: harness.now, harness.config.shards, harness.config.rng)

    def announce_next(tx: Transaction) -> None:
        with open_write_log(tx, harness.now) as journal:
            announce(journal, "default", [DatasetAnnouncement(f"granules/{pending.pop(0)}", "satellite")])

    while pending:
        cluster.run_for(created_s[pending[0]] - cluster.now_s)
        harness.transact(announce_next)
        run_sync(processor.step())
    cluster.run_for(WITHIN_S, until=lambda: sum(start.dispatch.task_name == "due" for start in cluster.starts) == DUE)


@pytest.mark.timeout(60 + GRANULES // 5)
@pytest.mark.slow
def test_no_granule_misses_deadline_while_bulk_work_progresses() -> None:
    rng, cluster = Random(1), ClusterHarness(step_s=STEP_S)
    cluster.add_worker("cluster", SLOTS)
    deploy_forward(cluster)
    for first in range(DUE, GRANULES, 100):
        tasks = {f"old{n}": sleep_job(rng.randint(300, 900)) for n in range(first, min(first + 100, GRANULES))}
        cluster.submit(tasks, task_class="batch")
    created_s = {f"{n}/{rng.randint(300, 900)}": rng.uniform(0, DAY_S) for n in range(DUE)}

    simulate_day(cluster, created_s)

    due = [start for start in cluster.starts if start.dispatch.task_name == "due"]
    assert sorted(item.dispatch.body["argv"][2] for item in due) == sorted(created_s)
    slowest_s = max(item.ends_s - created_s[item.dispatch.body["argv"][2]] for item in due)
    bulk_s = [start.at_s for start in cluster.starts if start.dispatch.task_name != "due" and start.at_s < DAY_S]
    max_gap_s = max(after - before for before, after in pairwise([*bulk_s, DAY_S]))
    # Print the measurements so that they appear in the test log.
    print(f"{DUE} due, the slowest in {slowest_s:.0f} s; {len(bulk_s)} of the bulk, {max_gap_s:.0f} s apart at most")  # noqa: T201
    assert slowest_s <= WITHIN_S
    assert max_gap_s <= 21 * 900 / SLOTS, "the floor gives the bulk one of 20 starts"
    assert len(bulk_s) > SLOTS + DUE // 25
