"""Tells a dry run what publishing would do to the results of earlier runs."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

from pydantic import BaseModel

from warrener.core.shell_and_paths import is_url
from warrener.files.delivery import read_record
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import FileView
from warrener.files.patterns import PathPatterns
from warrener.formats.json_utils import Json
from warrener.workflows.published_outputs import add_lineage, describe_publication, list_matches, select_published
from warrener.workflows.spec.task_kinds import StageTaskSpec

_MAX_NAMES = 5


class ForecastRequest(BaseModel):
    """A run that would publish to a directory.

    Attributes:
        spec: The rendered spec of its publish task.
        planned: The paths and patterns that its jobs which are not cached would write.
    """

    spec: StageTaskSpec
    workflow: str
    run: str
    planned: Sequence[str]


def forecast_publishing(request: ForecastRequest, cached: FileView, access: LocalAccess) -> dict[str, Json]:
    """Return the fields of a `PublishingForecastView`, given the outputs of the cached jobs. This blocks.

    There are none for a bucket.

    Raises:
        TaskFailedError: If this host cannot see the destination.
    """
    spec = request.spec
    assert spec.publish is not None
    if is_url(spec.publish.destination):
        return {}
    project_dir = access.resolve_workflow_directory(spec.directory, spec.directory_inode)
    destination = access.resolve(os.path.normpath(project_dir / spec.publish.destination))
    run = describe_publication(spec, request.workflow, request.run)
    entries = select_published(cached, run.patterns)
    record = read_record(destination, project_dir)
    stale = {*record.plan(entries, add_lineage(run, cached, entries), lambda _: False).stale}
    planned = PathPatterns(request.planned)
    rewritten = {*request.planned}
    earlier = list_matches(destination, run.patterns, access) - {entry.path for entry in entries} - rewritten
    replaced = {path for path in earlier if path in planned or record.depends_on(path, planned)}
    removed = (earlier & stale) - replaced
    if run.is_mirror:
        removed |= {path for path in earlier - replaced if record.is_published(path)}
    groups = {"removed": removed, "replaced": replaced, "staying": earlier - removed - replaced}
    prefix = Path(spec.publish.destination)
    return {
        name: {"paths": [_to_printable(prefix / path) for path in sorted(paths)[:_MAX_NAMES]], "count": len(paths)}
        for name, paths in groups.items()
    }


def _to_printable(path: Path) -> str:
    return os.fsencode(path).decode("utf-8", "replace")[:200]
