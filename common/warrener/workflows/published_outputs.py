"""Selects what the `publish` field of a workflow delivers from the outputs of a run."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.shell_and_paths import normalize_path
from warrener.files.delivery import Delivery
from warrener.files.delivery_record import Publication
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import Entry, FileView, InvalidManifestError, Manifest, parse_entry
from warrener.files.output_units import Lineage
from warrener.files.patterns import PathPatterns, is_selected, iter_matching_parents, match_source_paths
from warrener.files.workspace import format_names
from warrener.sdk.watching.file_access import list_file_versions
from warrener.workflows.spec.task_kinds import StageTaskSpec

RESULT_LIST = ".published.json"
"""The output of the publish task of a workflow that was uploaded without a directory."""


class ResultList(NamedTuple):
    """What a client needs to publish the results of a run in its own directory.

    Attributes:
        to: The destination, relative to that directory.
        run: The run.
        entries: The results.
    """

    to: str
    run: Publication
    entries: Sequence[Entry]

    def to_bytes(self) -> bytes:
        entries = [entry[:7] for entry in self.entries]
        return json.dumps(self._asdict() | {"run": self.run._asdict(), "entries": entries}).encode()

    @classmethod
    def from_bytes(cls, data: bytes) -> ResultList:
        """Parse the result of `to_bytes`. Raise `InvalidManifestError` if it is malformed or unsafe."""
        try:
            fields = json.loads(data)
            entries = [*Manifest(map(parse_entry, fields["entries"])).validate().entries.values()]
            return cls(str(fields["to"]), Publication(**fields["run"]), entries)
        except (ValueError, TypeError, KeyError) as error:
            raise InvalidManifestError(f"the list of results is malformed: {error}") from error


class PublishResult(NamedTuple):
    """What an attempt or a client has published. All paths are relative to `destination`.

    Attributes:
        destination: The absolute path or URL of the directory.
        entries: The results of the run, including those that are `superseded`.
        changed: The files that have been written.
        removed: The earlier results that have been removed.
        backups: The absolute path or URL to which each of the user's files was moved that was in the way.
        superseded: For each result that was not published, the newer run whose results are there.
        others: The visible files that `publish` matches at the destination, whoever has written them.
        retired: The absolute path or URL to which each of the `removed` results was moved, unless it was deleted.
    """

    destination: str
    entries: Sequence[Entry]
    changed: Sequence[str]
    removed: Sequence[str]
    backups: dict[str, str]
    superseded: dict[str, str]
    others: set[str]
    retired: dict[str, str]

    def list_files(self) -> list[Entry]:
        """Return the files and links that are at the destination now."""
        return [entry for entry in self.entries if entry.kind != "directory" and entry.path not in self.superseded]

    def list_leftovers(self) -> list[str]:
        """Return those of the `others` that are not results of this run."""
        return [] if self.superseded else sorted(self.others - {entry.path for entry in self.entries})

    def list_warnings(self) -> list[str]:
        """Return what the summary of the run must say."""
        warnings = []
        if self.backups:
            warnings.append(f"moved your version of {_describe_moves(self.backups)}")
        if self.retired:
            warnings.append(f"moved what is no longer a result: {_describe_moves(self.retired)}")
        if deleted := sorted({*self.removed} - self.retired.keys() - self.backups.keys()):
            warnings.append(f"removed what is no longer a result: {format_names(deleted)}; its run still has a copy")
        if self.superseded:
            warnings.append(
                f"did not publish {format_names([*self.superseded])}, because the newer run "
                f"{next(iter(self.superseded.values()))} has published there; "
                "to replace its results, start a new run that has no earlier logical time"
            )
        return warnings


def _describe_moves(moves: dict[str, str]) -> str:
    originals = ((name.rstrip("~"), path.rstrip("~")) for name, path in moves.items())  # See `add_backup_suffix`.
    places = {path.removesuffix(name).removesuffix(Path(name).name) for name, path in originals}
    return f"{format_names(sorted(moves))} to {format_names([*places])}"


def build_result(destination: Path, entries: Sequence[Entry], delivery: Delivery, others: set[str]) -> PublishResult:
    """Return what a delivery to a directory has published."""
    backups, retired = ({name: str(path) for name, path in m.items()} for m in (delivery.backups, delivery.retired))
    return PublishResult(
        str(destination), entries, delivery.changed, delivery.removed, backups, delivery.superseded, others, retired
    )


def list_requested(spec: StageTaskSpec, outputs: FileView) -> StageTaskSpec:
    """Replace the patterns that a user has asked for with their matches, so that no other result is removed.

    Raises:
        TaskFailedError: If no output matches one of them.
    """
    assert spec.publish is not None
    paths: set[str] = set()
    for pattern in spec.publish.files:
        if not (entries := outputs.select(pattern)):
            message = f"no task has written {pattern}; check its spelling, and whether its task was skipped"
            raise TaskFailedError(FailureCause.REJECTED, message)
        paths.update(next(iter_matching_parents(entry.path, pattern)) for entry in entries)
    return spec.model_copy(update={"publish": spec.publish.model_copy(update={"files": tuple(sorted(paths))})})


def check_named_results(spec: StageTaskSpec, outputs: FileView) -> None:
    """Raise `TaskFailedError` if one of the `named_results` is neither an output nor optional."""
    assert spec.publish is not None
    for path in map(normalize_path, spec.named_results):
        is_optional = any(is_selected(path, pattern) for pattern in spec.publish.optional)
        if not (is_optional or outputs.select(path)):
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"cannot publish {path}, because no task has it as an output; declare it in the outputs of the task "
                "that writes it, or list it under `optional` in `publish`",
            )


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
    return Publication(
        workflow,
        run,
        [*map(normalize_path, spec.publish.files)],
        logical_time,
        variants,
        may_be_empty=spec.may_be_empty,
        is_mirror=spec.publish.mirror,
    )


def add_lineage(run: Publication, outputs: FileView, results: Iterable[Entry]) -> Publication:
    """Return a publication with the units among the outputs of its run, and with the lineage of its results."""
    lineage = Lineage(outputs)
    units = {unit: [entry.path for entry in outputs.select(unit)] for unit in sorted(lineage.list_units())}
    found = ((entry.path, (lineage.get_unit(entry), lineage.list_origins(entry))) for entry in results if units)
    return run._replace(units=units, lineage={path: facts for path, facts in found if any(facts)})


def select_published(outputs: FileView, patterns: Sequence[str], *, has_links: bool = True) -> list[Entry]:
    """Return the outputs to publish, sorted by path.

    A symbolic link is replaced with its target unless that is published too and the destination `has_links`.
    """
    published = PathPatterns(patterns if has_links else ())
    return sorted({entry.path: entry for each in patterns for entry in outputs.resolve_links(each, published)}.values())


def list_matches(directory: Path, patterns: Sequence[str], access: LocalAccess) -> set[str]:
    """Return the visible files that the patterns of `publish` match in a directory."""
    found: set[str] = set()
    for name in (name for pattern in patterns for name in match_source_paths(directory, pattern)):
        with suppress(TaskFailedError):
            path = access.resolve(directory / name)
            below = (f"{name}/{child}" for child in list_file_versions(str(path)) if "/." not in f"/{child}")
            found.update(below if path.is_dir() and not (directory / name).is_symlink() else [name])
    return found
