"""Tests for the division of a run's tasks into groups."""

from __future__ import annotations

from collections import Counter
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.run_shapes import (
    Shape,
    make_chain,
    make_independent,
    make_mosaic,
    make_pipelines,
    to_groupable_tasks,
)
from tests.support.sampling import case_count
from warrener.scheduling.critical_paths import find_downstream
from warrener.scheduling.joins import ON_FAILED, ON_SUCCEEDED
from warrener.scheduling.task_policy import TaskPolicy
from warrener_services.control_plane.rules.task_groups import (
    MAX_GROUP_EDGES,
    MAX_GROUPS,
    NO_GROUP,
    ON_FINALLY,
    GroupableTask,
    TaskGrouping,
    group_tasks,
)

_POLICIES = [TaskPolicy(), TaskPolicy(group="db"), TaskPolicy(group="a"), TaskPolicy(group="gpu", groups=("",))]
_FINALLY = TaskPolicy(is_finally=True, group="db")


@st.composite
def random_tasks(draw: st.DrawFn) -> list[GroupableTask]:
    """Draw an acyclic graph that can be wide or deep, and whose numbers have holes and are not in topological order."""
    count, reach = draw(st.integers(1, 150)), draw(st.sampled_from([1, 5, 150]))
    degree, policies = draw(st.integers(0, 4)), _POLICIES[: draw(st.integers(1, 4))]
    regular, rng = count - draw(st.integers(0, 3)), Random(draw(st.integers(0, 1000)))
    numbers = rng.sample(range(2 * count), count)
    words = ["a", "db", "gpu", *("".join(rng.choices("abcdefgh", k=3)) for _ in range(draw(st.integers(0, 200))))]
    tasks, names = [], set[str]()
    for index, n in enumerate(numbers):
        name = rng.choice(words)
        name = f"{name}_{index}" if name in names else name
        names.add(name)
        earlier = numbers[max(0 if index < regular else max(regular, 0), index - reach) : index]
        needs = rng.sample(earlier, min(len(earlier), degree))
        policy = rng.choice(policies) if index < regular else _FINALLY
        tasks.append(GroupableTask(n, name, "job", policy, rng.random() < 0.1, needs, {}))
    return sorted(tasks)


@settings(max_examples=case_count(80))
@given(random_tasks())
def test_groups_partition_the_tasks_into_a_bounded_acyclic_graph(tasks: list[GroupableTask]) -> None:
    grouping = group_tasks(tasks)
    groups, members = grouping.groups, grouping.members
    assert {n for n, group in enumerate(members) if group != NO_GROUP} == {task.n for task in tasks}
    assert {members[task.n] for task in tasks} == {*range(len(groups))}
    assert len({group.name for group in groups}) == len(groups) <= MAX_GROUPS
    assert len(grouping.edges) <= MAX_GROUP_EDGES
    assert all(edge.upstream < edge.downstream for edge in grouping.edges)
    assert TaskGrouping.parse_json(grouping.to_json()) == grouping

    # Every dependency is a path between groups, and every edge stands for a dependency.
    needed = {(members[need], members[task.n]) for task in tasks for need in task.needs}
    successors = [
        [edge.downstream for edge in grouping.edges if edge.upstream == index] for index in range(len(groups))
    ]
    assert all(downstream in find_downstream([upstream], successors.__getitem__) for upstream, downstream in needed)
    assert {edge[:2] for edge in grouping.edges if edge.condition != ON_FINALLY} <= needed

    # A name that the author has written selects the same tasks in the graph.
    for index, group in enumerate(groups):
        declared = {task.n for task in tasks if group.name == task.policy.group}
        own = {task.n for task in tasks if members[task.n] == index}
        assert not declared or declared == own
        assert (group.task is not None) == (len(own) == 1)


def _count_by_name(tasks: list[GroupableTask]) -> dict[str, int]:
    grouping = group_tasks(tasks)
    sizes = Counter(grouping.members)
    return {group.name: sizes[index] for index, group in enumerate(grouping.groups)}


@pytest.mark.parametrize("shape", [make_chain(50), make_independent(40), make_pipelines(3)])
def test_small_run_shows_each_task(shape: Shape) -> None:
    assert _count_by_name(to_groupable_tasks(shape)) == dict.fromkeys(shape, 1)


@pytest.mark.parametrize(
    ("shape", "sizes"),
    [
        (make_pipelines(9, ["fetch", "align"]), {"split": 1, "fetch": 9, "align": 9, "merge": 1}),
        (make_independent(61), {"check": 61}),
        ({f"s{n}_qc": [] for n in range(70)} | {f"t{n}": [] for n in range(2)}, {"qc": 70, "t0 … t1": 2}),
        (
            make_mosaic(20),
            {"project": 20, "diff": 19, "concat": 1, "model": 1, "correct": 20, "table": 1, "add": 1, "view": 1},
        ),
        (make_chain(1000), {f"step{n} … step{n + 49}": 50 for n in range(0, 1000, 50)}),
    ],
)
def test_larger_run_is_grouped_by_names_and_levels(shape: Shape, sizes: dict[str, int]) -> None:
    assert _count_by_name(to_groupable_tasks(shape)) == sizes


def test_declared_group_is_split_only_if_it_would_form_a_cycle() -> None:
    tasks = to_groupable_tasks({"a": [], "b": [], "c": ["a"], "d": ["c"], "e": ["c"], "f": ["d"], "g": ["f"]})
    labels = {"a": "db", "b": "db", "d": "db", "e": "db", "f": "end", "g": "end"}
    tasks = [task._replace(policy=TaskPolicy(group=labels.get(task.name))) for task in tasks]
    assert _count_by_name(tasks) == {"db (1)": 2, "c": 1, "db (2)": 2, "end": 2}


def test_edges_keep_conditions_and_lead_to_finally_tasks() -> None:
    a, b, c, d = to_groupable_tasks({"a": [], "b": ["a"], "c": ["a"], "d": []})
    tasks = [a, b, c._replace(conditions={0: ON_FAILED}), d._replace(policy=TaskPolicy(is_finally=True))]
    assert group_tasks(tasks).edges == ((0, 1, ON_SUCCEEDED), (0, 2, ON_FAILED), (1, 3, ON_FINALLY), (2, 3, ON_FINALLY))


def test_implied_edge_is_hidden_unless_it_handles_a_failure() -> None:
    tasks = [GroupableTask(n, name, "job", TaskPolicy(), False, range(n), {}) for n, name in enumerate("abcd")]
    tasks[3] = tasks[3]._replace(conditions={0: ON_FAILED})
    assert [edge[:2] for edge in group_tasks(tasks).edges] == [(0, 1), (0, 3), (1, 2), (2, 3)]
