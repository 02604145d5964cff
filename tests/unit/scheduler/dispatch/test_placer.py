"""Where tasks go: by requirements, preferences, resources, other tasks, and what hosts can do."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import pytest

from tests.support.cluster_harness import Yard, nap, naps
from tests.support.scheduler_harness import Hand, Rig
from warrener.core.ids import RunId
from warrener.core.kinds import Kind
from warrener.core.task_states import State
from warrener.db.rows.host_restrictions import Drain
from warrener.scheduling.alerts import AlertKind


def workers(yard: Yard, run: RunId) -> Counter[str]:
    return Counter(one.worker for one in yard.of(run))


@pytest.fixture
def yard() -> Iterator[Yard]:
    found = Yard()
    found.hire("cpu", has={"labels": {"rack": "a"}})
    found.hire("gpu", has={"gpus": 2, "labels": {"rack": "b", "cuda": "12.10"}})
    yield found
    found.rig.check()


def test_tasks_that_wait_for_full_workers_hide_no_others(yard: Yard) -> None:
    choosy = yard.submit(naps(1200, 99, requires="version(cuda) >= version('12.4')"))
    plain = yard.submit(naps(4, 99))
    yard.work(2)
    assert (workers(yard, choosy), workers(yard, plain)) == ({"gpu": 4}, {"cpu": 4})


def test_tasks_that_wait_for_the_site_of_their_run_hide_no_others() -> None:
    yard = Yard()
    yard.hire("e", 1, site="east")
    yard.submit(naps(1200, 99))
    yard.work(1)
    yard.hire("w", 1, site="west")
    other = yard.submit(naps(1, 1))
    yard.work(3)
    assert workers(yard, other) == {"w": 1}


def test_an_impossible_requirement_is_told_and_a_new_worker_wakes_it_at_once(yard: Yard) -> None:
    run = yard.submit(naps(1, 1, requires="memory >= 64GiB"))
    yard.work(12)
    (alert,) = yard.rig.alerts
    assert (alert.kind, alert.cause) == (
        AlertKind.NO_MATCH,
        "2 workers: 2 without memory >= 64GiB (their memory: 16 GiB)",
    )
    yard.hire("large", has={"memory_mib": 65_536})
    assert yard.rig.task(run).worker == "large"
    yard.work(6)
    assert yard.rig.alerts[-1].over


def test_a_worker_is_asked_for_its_attributes_and_gets_no_gpu_job_before(yard: Yard) -> None:
    yard.rig.crash()
    effects = yard.rig.deliver(yard.hands["cpu"].beat(digest="unknown"))
    assert any(b'"describe":["cpu"]' in message.body for message in effects.loose)
    assert yard.rig.task(yard.submit(naps(1, 1, resources={"gpus": 1}))).state is State.READY


def test_a_worker_that_has_changed_since_the_order_is_refused(yard: Yard) -> None:
    yard.submit(naps(1, 1, requires="cuda is defined"))
    yard.hire("gpu")
    yard.work(3)
    assert not yard.starts


@pytest.mark.parametrize(("resources", "at_once"), [({"gpus": 1}, 2), ({"memory": "5GiB"}, 6), ({"cpus": 3.5}, 4)])
def test_jobs_take_resources_beside_their_slots_also_after_a_restart(
    yard: Yard, resources: dict[str, Any], at_once: int
) -> None:
    run = yard.submit(naps(12, 4, resources=resources))
    yard.work(1)
    yard.rig.crash()
    yard.beat()
    yard.work(2)
    assert len(yard.running) == at_once
    yard.work(30)
    assert (yard.rig.run(run).state, yard.rig.engine.book.resources) == ("succeeded", {})


def test_the_flow_leaves_scarce_workers_to_those_who_need_them(yard: Yard) -> None:
    tasks = {f"g{n}": nap(99, requires="gpu.count > 0") for n in range(4)}
    yard.submit({**naps(4, 99, priority=9, prefer="rack == 'b'"), **tasks})
    yard.work(2)
    assert len(yard.running) == 8
    assert yard.rig.engine.book.lanes["job"].method


def test_a_task_waits_for_a_preferred_worker_but_only_for_a_while(yard: Yard) -> None:
    run = yard.submit(naps(6, 99, prefer={"if": "rack == 'b'", "weight": 60}))
    yard.work(2)
    assert workers(yard, run) == {"gpu": 4}
    yard.work(2)
    assert workers(yard, run) == {"gpu": 4, "cpu": 2}


def test_spread_bounds_the_tasks_of_each_run_in_a_place(yard: Yard) -> None:
    runs = [yard.submit(naps(300, 99, spread={"by": "rack", "max": most})) for most in (1, 1, 2)]
    yard.work(5)
    assert [workers(yard, run) for run in runs] == [dict.fromkeys(("cpu", "gpu"), most) for most in (1, 1, 2)]


@pytest.mark.parametrize("names", [{}, {"with": "first"}])
def test_tasks_that_must_be_together_are_so_also_after_a_restart(yard: Yard, names: dict[str, str]) -> None:
    first = nap(1, requires="rack == 'a'", together={"must": True})
    run = yard.submit({"first": first, **naps(12, 1, needs=["first"], delay=3, together={"must": True, **names})})
    yard.work(3)
    yard.rig.crash()
    yard.work(12)
    assert workers(yard, run) == {"cpu": 13}


def test_a_dedicated_worker_does_only_its_own_tasks_however_many_stand_before_them(yard: Yard) -> None:
    others, hers = yard.submit(naps(300, 99), "bob"), yard.submit(naps(2, 99), "ada")
    yard.work(1)
    yard.hire("own", dedicated=["owner=ada"])
    yard.work(3)
    assert (workers(yard, others), workers(yard, hers), yard.queued) == ({"cpu": 4, "gpu": 4}, {"own": 2}, [])


def test_before_a_planned_drain_only_tasks_begin_that_end_in_time() -> None:
    yard = Yard()
    yard.hire("a")
    now = yard.rig.now
    drain = Drain("host", "a", "anna", "", now, now + timedelta(seconds=10), now + timedelta(seconds=20))
    yard.rig.do(lambda tx: tx.restraints.drain(drain))
    yard.work(1)
    yard.submit({"long": nap(30, expect=30), "short": nap(3, expect=3)})
    yard.work(25)
    assert [(one.order.task_name, one.at_s) for one in yard.starts] == [("short", 2), ("long", 20)]


def test_of_equal_hosts_the_idle_one_goes_first() -> None:
    yard = Yard()
    for name, load in (("a", 0.9), ("b", 0.1), ("c", 1.5)):
        yard.hire(name, load=load)
    run = yard.submit(naps(4, 9))
    yard.work(1)
    assert workers(yard, run) == {"b": 4}


def test_speed_is_measured_and_can_be_required(yard: Yard) -> None:
    yard.slowness["gpu"] = 3
    yard.submit({"each": nap(2, for_each=[*range(100)])})
    yard.work(50)
    speeds = {one.name: one.speed for one in yard.rig.engine.book.fleet}
    assert speeds["cpu"] / speeds["gpu"] == pytest.approx(3, rel=0.2)
    plain, slow = yard.submit(naps(2, 2, expect=2)), yard.submit(naps(1, 2, requires="speed < 1"))
    yard.work(1)
    assert (workers(yard, plain), workers(yard, slow)) == ({"cpu": 2}, {"gpu": 1})


def test_a_file_is_staged_at_the_site_that_has_it_cached(rig: Rig) -> None:
    hands = [Hand(site, Kind.STAGE, site=site) for site in "abc"]
    rig.deliver(*(hand.beat(cached={hand.site * 16: 9_000}) for hand in hands))
    for site in "bac":
        run = rig.submit({"in": {"stage": [{"from": "https://example.org/x", "to": "x", "sha256": site * 64}]}})
        assert rig.task(run).worker == site


def test_very_many_requirements_without_a_match_are_not_judged_each_second() -> None:
    yard = Yard()
    yard.hire("a")
    yard.submit({f"t{n}": nap(1, requires=f"rack == {n}") for n in range(600)})
    yard.work(1)
    assert not yard.rig.engine.book.lines.match_anew(yard.rig.now + timedelta(seconds=1))
    yard.hire("b", has={"labels": {"rack": "7"}})
    yard.work(4)
    assert [one.order.task_name for one in yard.starts] == ["t7"]
