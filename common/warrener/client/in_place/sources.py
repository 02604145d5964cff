"""Selects the files of a project that are sent to its directory on a host, by the rules for uploading a directory."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from warrener.client.in_place.tree import ENVIRONMENT_MARKERS, OWN_NAMES, TEMPORARY_SUFFIX, is_transferable
from warrener.core.errors import InvalidRequestError
from warrener.files.patterns import iter_parents
from warrener.formats.control_characters import strip_control_characters
from warrener.packaging.credentials import USUAL_NAME, CredentialFinder, Suspicion, is_git_config, strip_git_credentials
from warrener.packaging.source_trees import IGNORE_FILE, find_ignore_rule, list_tree_files, select_git_ignored
from warrener.packaging.uploads import format_reasons

_MAX_PATHS_PER_GIT_CALL = 200
_MAX_NAMED_PATHS = 20


class ProjectFiles(NamedTuple):
    """The files of a project, by their relative paths.

    Attributes:
        names: Those to send.
        inputs: Those of them that are sent only because they are inputs.
        left_out: The files and directories that stay here, each with what ignores it.
    """

    names: set[str]
    inputs: set[str]
    left_out: dict[str, str]


def list_project_files(project: Path, list_inputs: Callable[[], Collection[str]]) -> ProjectFiles:
    """Select the files that no ignore rule excludes, and the inputs that only Git ignores. `project` must be resolved.

    Raises:
        InvalidRequestError: If a file that nothing ignores is neither a file nor a link to another that is sent.
        OSError: If a directory cannot be read.
    """
    left_out = dict[str, str]()

    def list_files(inputs: Collection[str]) -> set[str]:
        left_out.clear()
        exclude = (*OWN_NAMES, f".*{TEMPORARY_SUFFIX}")
        found = list_tree_files(project, exclude=exclude, markers=ENVIRONMENT_MARKERS, inputs=inputs, left_out=left_out)
        return {*filter(is_transferable, found)}

    names = usual = list_files(())
    if "Git" in left_out.values() and (inputs := {*list_inputs()}):
        names = list_files(inputs | {_find_target(project, name) for name in inputs if (project / name).is_symlink()})
    for name in sorted(names):
        path = project / name
        if path.is_file() and not (path.is_symlink() and _find_target(project, name) not in names):
            continue
        if name in usual:
            raise InvalidRequestError(
                f"nothing was sent: {name} is neither a file nor a link to another file that is sent; exclude it in "
                f"{project / IGNORE_FILE}, and create it in the project's directory on the host if the jobs need it"
            )
        names.remove(name)  # Each machine has its own link to its data.
        left_out[name] = "Git"
    used = {parent for name in names for parent in iter_parents(name)}
    whole = left_out.keys() - used
    outermost = {name: left_out[name] for name in whole if whole.isdisjoint(iter_parents(name))}
    return ProjectFiles(names, names - usual, outermost)


def drop_transferred(project: Path, left_out: Mapping[str, str], transferred: Collection[str]) -> dict[str, str]:
    """Return what is left out, except for files and directories that have wholly come from the host, as results do."""
    directories = {parent for name in transferred for parent in iter_parents(name)}

    def is_on_host(name: str) -> bool:
        if name not in directories:
            return name in transferred
        files = (path for path in (project / name).rglob("*") if not path.is_dir())
        return all(str(path.relative_to(project)) in transferred for path in files)

    return {name: origin for name, origin in left_out.items() if not is_on_host(name)}


def describe_left_out(left_out: Mapping[str, str]) -> Iterator[str]:
    """Yield the notices that name what is not sent."""
    for origin, advice in (("Git", f" To send one, add the line !PATH to {IGNORE_FILE}."), (IGNORE_FILE, "")):
        if names := sorted(
            (name for name in left_out if left_out[name] == origin), key=lambda one: (one.count("/"), one)
        ):
            yield f"Not sent, because {origin} ignores it: {format_paths(names)}.{advice}"


def format_paths(paths: Sequence[str]) -> str:
    """Name the first of some paths about which the user may have to decide."""
    named = ", ".join(map(strip_control_characters, paths[:_MAX_NAMED_PATHS]))
    return f"{named} and {len(others):,} more" if (others := paths[_MAX_NAMED_PATHS:]) else named


def list_deleted(project: Path, names: Iterable[str], inputs: Collection[str]) -> list[str]:
    """Return those of some paths that no longer have a file. What would not be sent is the host's own."""
    rules = {name: find_ignore_rule(project, name) for name in names if not (project / name).is_file()}
    undecided = [name for name, rule in rules.items() if rule is None and name not in inputs]
    ignored = set[str]()
    for start in range(0, len(undecided), _MAX_PATHS_PER_GIT_CALL):
        ignored |= select_git_ignored(project, undecided[start : start + _MAX_PATHS_PER_GIT_CALL])
    return [name for name, rule in rules.items() if not rule and name not in ignored]


def find_credentials(project: Path, names: Iterable[str]) -> dict[str, Suspicion]:
    """Return those of some files that may hold credentials, each with the reason."""
    finder = CredentialFinder(project)
    found = {}
    for name in names:
        config = (project / name).read_bytes() if is_git_config(name) else b""
        if strip_git_credentials(config) != config:
            found[name] = USUAL_NAME
        elif suspicion := finder.examine(name, (project / name).resolve()):
            found[name] = suspicion
    return found


def reject_credentials(project: Path, found: Mapping[str, Suspicion]) -> None:
    """Raise `InvalidRequestError` if there are files about which the user has yet to decide."""
    if found:
        reasons = {path: suspicion.reason for path, suspicion in found.items()}
        raise InvalidRequestError(
            f"nothing was sent: {format_reasons(reasons)}. To leave such a file out, list it in "
            f"{project / IGNORE_FILE}. To send it, name the file itself in inputs"
        )


def _find_target(project: Path, name: str) -> str:
    return os.path.relpath(os.path.realpath(project / name), project)
