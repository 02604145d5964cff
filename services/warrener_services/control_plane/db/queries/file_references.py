"""SQL queries for the manifests that the database refers to, from which the collector starts."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from datetime import datetime
from typing import NamedTuple

from sqlalchemy import JSON, cast, func, select, type_coerce

from warrener.model.ids import RunId
from warrener.model.task_states import TaskRole, TaskState
from warrener_services.control_plane.db.queries.base import BaseQueries
from warrener_services.control_plane.db.queries.run_commands import has_pending_command
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.tables import IS_IN_FLIGHT, deployed, runs, shards, tasks, usage, workflows


class RunSummary(NamedTuple):
    """The fields of a `RunRow` that decide whether its files are kept, and those of its definition."""

    id: RunId
    workflow: str
    state: str
    latest_run: RunId | None
    site: str | None
    accepted_at: datetime
    first_accepted_at: datetime | None
    finished_at: datetime | None
    package: str | None
    has_pending_command: bool
    is_selection: bool = False

    @property
    def chain_accepted_at(self) -> datetime:
        return self.first_accepted_at or self.accepted_at

    @property
    def is_active(self) -> bool:
        return self.finished_at is None or self.has_pending_command


class FileReferenceQueries(BaseQueries):
    """These queries read all runs of a project, so call them infrequently. They ignore `visible_projects`."""

    def list_projects(self) -> list[str]:
        """Return the projects that have runs."""
        return [*self._connection.scalars(select(runs.c.project).distinct())]

    def list_projects_finished_since(self, since: datetime) -> list[str]:
        """Return the projects in which a run has finished since a time. This reads only those runs."""
        is_recent = runs.c.shard.in_(select(shards.c.shard)) & (runs.c.finished_at >= since)
        return [*self._connection.scalars(select(runs.c.project).where(is_recent).distinct())]

    def has_application_runs(self, project: str) -> bool:
        query = select(runs.c.id).where(runs.c.project == project, runs.c.is_application)
        return self._connection.scalar(query.limit(1)) is not None

    def list_runs(self, project: str) -> list[RunSummary]:
        query = select(
            *runs.c[RunSummary._fields[:-3]], workflows.c.package, has_pending_command(), workflows.c.is_selection
        )
        query = query.outerjoin_from(runs, workflows, workflows.c.digest == runs.c.digest)
        return self._fetch_all(RunSummary, query.where(runs.c.project == project))

    def list_extended_runs(self, run: RunRow) -> list[RunId]:
        """Return the finished runs to whose files a run for some requested files adds, newest first.

        These are the earlier runs of its workflow with its parameters, back to the last one of the whole workflow. For
        any other run, there are none.
        """
        if not self._connection.scalar(select(workflows.c.is_selection).filter_by(digest=run.digest)):
            return []
        query = select(runs.c.id, workflows.c.is_selection)
        query = query.join_from(runs, workflows, workflows.c.digest == runs.c.digest).where(
            runs.c.project == run.project,
            runs.c.workflow == run.workflow,
            runs.c.owner == run.owner,
            runs.c.params == run.params,
            runs.c.accepted_at < run.accepted_at,
            runs.c.finished_at.is_not(None),
        )
        found = []
        for earlier, is_selection in self._connection.execute(query.order_by(runs.c.accepted_at.desc())).all():
            found.append(earlier)
            if not is_selection:
                break
        return found

    def list_publications(self, project: str) -> list[tuple[RunId, str]]:
        """Return the run and the output of each publish task that has succeeded, newest first."""
        query = select(tasks.c.run, tasks.c.output).join_from(runs, tasks, tasks.c.run == runs.c.id)
        query = query.where(
            runs.c.project == project,
            tasks.c.role == TaskRole.PUBLISH,
            tasks.c.state == TaskState.SUCCEEDED,
            tasks.c.output.is_not(None),
        )
        return [(row.run, row.output) for row in self._connection.execute(query.order_by(tasks.c.finished_at.desc()))]

    def get_publication(self, run: RunId) -> str | None:
        """Return the output of a run's publish task, if that has succeeded."""
        query = select(tasks.c.output).filter_by(run=run, role=TaskRole.PUBLISH, state=TaskState.SUCCEEDED)
        output: str | None = self._connection.scalar(query)
        return output

    def find_known_runs(self, ids: Collection[str]) -> set[str]:
        """Return those of some runs that any project has."""
        return {*self._connection.scalars(select(runs.c.id).where(self._is_in(runs.c.id, ids)))}

    def iter_task_files(self, ids: Collection[str]) -> Iterator[tuple[RunId, str | None, str | None]]:
        """Yield `run`, `files` and `wait_state` of those tasks of some runs that may refer to manifests."""
        has_manifests = tasks.c.files.is_not(None) | tasks.c.wait_state.contains('"manifest"')
        query = select(*tasks.c["run", "files", "wait_state"]).where(self._is_in(tasks.c.run, ids), has_manifests)
        yield from ((row.run, row.files, row.wait_state) for row in self._connection.execute(query))

    def get_owners(self, project: str) -> dict[RunId, str]:
        """Return the owner of each of a project's runs, newest first."""
        query = select(runs.c.id, runs.c.owner).filter_by(project=project).order_by(runs.c.accepted_at.desc())
        return dict(self._connection.execute(query).all())

    def sum_usage(self, project: str, since: datetime) -> dict[str, tuple[int, int, float, float]]:
        """Return each owner's runs since a time, with their jobs, used CPU seconds and reserved core seconds."""
        fields = (cast if self._dialect == "postgresql" else type_coerce)(usage.c.usage, JSON)
        cpus, processes = (func.coalesce(fields["requested", name].as_float(), 1) for name in ("cpus", "tasks"))
        query = select(
            runs.c.owner,
            func.count(runs.c.id.distinct()),
            func.count(usage.c.usage),
            func.coalesce(func.sum(fields["cpu_s"].as_float()), 0),
            func.coalesce(func.sum(fields["run_s"].as_float() * cpus * processes), 0),
        ).outerjoin_from(runs, usage, usage.c.run == runs.c.id)
        query = query.where(runs.c.project == project, runs.c.accepted_at >= since).group_by(runs.c.owner)
        return {row[0]: (row[1], row[2], row[3], row[4]) for row in self._connection.execute(query)}

    def list_deployed_packages(self, project: str) -> set[str]:
        """Return the uploads of all versions of a project's deployments."""
        query = select(workflows.c.package).join_from(deployed, workflows, workflows.c.digest == deployed.c.digest)
        found = self._connection.scalars(query.where(deployed.c.schedule.startswith(f"{project}/", autoescape=True)))
        return {package for package in found if package}

    def get_oldest_dispatch_time(self, project: str) -> datetime | None:
        """Return when the oldest of a project's attempts in flight was dispatched."""
        query = select(func.min(tasks.c.dispatched_at)).where(IS_IN_FLIGHT, tasks.c.project == project)
        oldest: datetime | None = self._connection.scalar(query)
        return oldest
