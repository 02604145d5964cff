"""Selects what the `publish` field of a workflow delivers from the outputs of a run."""

from __future__ import annotations

import json
from collections.abc import Sequence

from warrener.core.shell_and_paths import normalize_path
from warrener.files.delivery_record import Publication
from warrener.files.manifest import Entry, FileView, PathPatterns
from warrener.workflows.spec.task_kinds import StageTaskSpec


def describe_publication(spec: StageTaskSpec, workflow: str, run: str) -> Publication:
    """Return the `Publication` of a run, given the rendered spec of its publish task."""
    assert spec.publish is not None
    logical_time = spec.logical_time or ""
    variants = [
        (
            variant.form.replace("[", "[[]").replace("?", "[?]"),
            json.dumps([variant.params, variant.is_per_run and (logical_time or run)], sort_keys=True),
        )
        for variant in spec.variants
    ]
    return Publication(workflow, run, [*map(normalize_path, spec.publish.files)], logical_time, variants)


def select_published(outputs: FileView, patterns: Sequence[str], *, has_links: bool = True) -> list[Entry]:
    """Return the outputs to publish, sorted by path.

    A symbolic link is replaced with its target unless that is published too and the destination `has_links`.
    """
    published = PathPatterns(patterns if has_links else ())
    return sorted({entry.path: entry for each in patterns for entry in outputs.resolve_links(each, published)}.values())
