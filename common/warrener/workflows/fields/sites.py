"""The sites that a workflow names: that of its run's folder, and those of single tasks."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from warrener.kinds import SITE_BOUND, Kind
from warrener.lanes import BOUND, lane_in, limits_in, line_of, site_in
from warrener.values.json_text import Json
from warrener.values.problems import Problem
from warrener.workflows.fields.policy import Policy
from warrener.workflows.fields.task_fields import WrittenTask


def with_sites(
    tasks: tuple[WrittenTask, ...], site: str, written: Mapping[str, Json], problems: list[Problem]
) -> tuple[WrittenTask, ...]:
    """Let the tasks know the site of their run: `site`, or else the one that a task of staging names."""
    naming = [task for task in tasks if site_in(task.lane)]
    if not site and not naming:
        return tasks
    stages = [task for task in naming if task.kind is Kind.STAGE]
    site = site or next((site_in(task.lane) for task in stages), "")
    says = f"staging works where its run has its folder, at site {site}; reach the files of other hosts by sftp:"
    problems.extend(Problem((*task.place, "site"), says) for task in stages if site_in(task.lane) != site)
    tasks = tuple(_at(site, tasks)) if site else tasks
    problems.extend(_far_environments(tasks, written))
    return tasks


def _at(site: str, tasks: Sequence[WrittenTask]) -> Iterator[WrittenTask]:
    policies: dict[int, Policy] = {}  # the tasks of large workflows share theirs
    for task in tasks:
        if task.kind not in SITE_BOUND:
            yield task
            continue
        if id(task.policy) not in policies:
            policies[id(task.policy)] = task.policy.model_copy(update={"run_site": site})
        lane = lane_in(task.lane)
        line = line_of(lane, limits_in(task.lane), site_in(task.lane) or (site if lane in BOUND else ""))
        yield replace(task, lane=line, policy=policies[id(task.policy)])


def _far_environments(tasks: Sequence[WrittenTask], written: Mapping[str, Json]) -> Iterator[Problem]:
    """Yield the jobs whose environment may be built at another site. That of a target is not known here."""
    built_at = {task.name: site_in(task.lane) for task in tasks if task.kind is Kind.ENV}
    for task in tasks:
        site = site_in(task.lane)
        if task.kind is Kind.JOB and "environment" in task.section and (site or lane_in(task.lane) in BOUND):
            name = written[task.name][Kind.JOB]["environment"]
            if built_at.get(name, site) != site:
                says = f"an environment stays where it is built: give this job and '{name}' the same site"
                yield Problem((*task.path, "environment"), says)
