"""Selects the files of a project that are sent to its directory on a host, by the rules for uploading a directory."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from pathlib import Path

from warrener.client.in_place.tree import ENVIRONMENT_MARKERS, OWN_NAMES, TEMPORARY_SUFFIX, is_transferable
from warrener.core.errors import InvalidRequestError
from warrener.packaging.credentials import USUAL_NAME, CredentialFinder, Suspicion, is_git_config, strip_git_credentials
from warrener.packaging.source_trees import IGNORE_FILE, is_ignored, list_tree_files, select_git_ignored
from warrener.packaging.uploads import format_reasons

_MAX_PATHS_PER_GIT_CALL = 200


def list_project_files(project: Path) -> set[str]:
    """Return the relative paths of the files that no ignore rule excludes. `project` must be resolved.

    Raises:
        InvalidRequestError: If one of them is neither a file nor a link to another of them.
        OSError: If a directory cannot be read.
    """
    listed = list_tree_files(project, exclude=(*OWN_NAMES, f".*{TEMPORARY_SUFFIX}"), markers=ENVIRONMENT_MARKERS)
    names = {*filter(is_transferable, listed)}
    for name in sorted(names):
        path = project / name
        if not path.is_file() or (path.is_symlink() and _find_target(project, name) not in names):
            raise InvalidRequestError(
                f"nothing was sent: {name} is neither a file nor a link to another file that is sent; exclude it in "
                f"{project / IGNORE_FILE}, and create it in the project's directory on the host if the jobs need it"
            )
    return names


def list_deleted(project: Path, names: Iterable[str]) -> list[str]:
    """Return those of some paths that no longer have a file. What an ignore rule excludes is the host's own."""
    gone = [name for name in names if not (project / name).is_file() and not is_ignored(project, name)]
    ignored = set[str]()
    for start in range(0, len(gone), _MAX_PATHS_PER_GIT_CALL):
        ignored |= select_git_ignored(project, gone[start : start + _MAX_PATHS_PER_GIT_CALL])
    return [name for name in gone if name not in ignored]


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
