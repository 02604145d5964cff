"""Judges Warrener's results after a step, by those of bash and Snakemake.

The outputs that a run has to deliver must be exactly those of bash. Any other output is either as it was, or as bash
makes it now, because the tools may get differently far in a run that stops. A file may be gone only if Snakemake has
lost it too. There is one deliberate exception: a result that was made from a vanished file of a split may move to the
backups, whereas Snakemake leaves it among the current results.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection
from typing import NamedTuple

from tests.reference.histories.pipeline import Files, Pipeline


class Violation(NamedTuple):
    """A difference from bash or Snakemake. `kind` groups the violations of a campaign."""

    kind: str
    detail: str


class Observation(NamedTuple):
    """The files around one step.

    Attributes:
        before: Warrener's results before the step.
        after: Its results now.
        backups: The files in its backups, with any directories before the paths of the results.
        snakemake: Snakemake's results now.
        bash: The results of a fresh run with the step's samples and parameters.
        required: The outputs of the jobs whose results the step has to deliver.
    """

    before: Files
    after: Files
    backups: Files
    snakemake: Files
    bash: Files
    required: Collection[str]


def group_by_job(pipeline: Pipeline, files: Files) -> dict[str, Files]:
    """Return the files of each job's output."""
    groups = defaultdict[str, Files](dict)
    for path, text in files.items():
        groups[pipeline.get_job_output(path)][path] = text
    return groups


def compare(pipeline: Pipeline, seen: Observation, counts: Counter[str]) -> list[Violation]:
    """Return the violations, and count what was compared and how it may differ."""
    before, after, bash = (group_by_job(pipeline, files) for files in (seen.before, seen.after, seen.bash))
    violations = list[Violation]()
    for output in sorted({*before, *after, *seen.required}):
        old, new, fresh = before[output], after[output], bash[output]
        if output in seen.required:
            counts["outputs compared with bash"] += 1
            if new != fresh:
                violations.append(Violation("wrong result", f"{output} is {new}, but bash makes {fresh}"))
        elif new == old:
            counts["earlier results kept like Snakemake's"] += len(new.keys() & seen.snakemake.keys())
        elif new and new != fresh and not new.items() <= old.items():
            violations.append(Violation("unfinished result", f"{output} is {new}, but was {old}; bash makes {fresh}"))
        elif not new or new != fresh:
            for path in sorted(old.keys() - new.keys()):
                if path not in seen.snakemake:
                    counts["results that Snakemake has lost too"] += 1
                elif _is_retired(pipeline, path, seen):
                    counts["deliberate: results of vanished files moved to the backups"] += 1
                else:
                    violations.append(Violation("lost result", f"{path} is gone, but Snakemake still has it"))
    return violations


def _is_retired(pipeline: Pipeline, path: str, seen: Observation) -> bool:
    source = pipeline.get_split_file(path)
    is_saved = any(name.endswith(f"/{path}~") and text == seen.before[path] for name, text in seen.backups.items())
    return source is not None and source not in seen.bash.keys() & seen.snakemake.keys() and is_saved
