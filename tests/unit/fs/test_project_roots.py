"""A staging root with `{project}` admits exactly the current project, for every kind of location."""

from __future__ import annotations

from contextlib import nullcontext
from pathlib import Path

import pytest

from warrener.core.errors import InvalidSettingsError, TaskFailedError
from warrener.files.local_access import LocalAccess
from warrener.files.transfers.ssh import AllowedSshDirectory, resolve_location
from warrener.fs.project_roots import current_project
from warrener_plugins.s3.client import S3Client
from warrener_plugins.s3.transfer import S3Transfer


@pytest.mark.parametrize("project", ["a", "ab", None])
@pytest.mark.parametrize("directory", ["a", "ab", "default", "{project}", "a/../b"])
async def test_only_own_directory_is_allowed(project: str | None, directory: str) -> None:
    current_project.set(project)
    path, root = f"/data/{directory}/file", "/data/{project}"
    for check in (
        lambda: LocalAccess((Path(root),)).resolve(path),
        lambda: resolve_location([AllowedSshDirectory.parse(f"host{root}")], f"sftp://host{path}", writing=True),
        lambda: S3Transfer(S3Client(), [f"s3://bucket{root}"])._check_access(f"s3://bucket{path}"),
    ):
        with nullcontext() if directory == project else pytest.raises(TaskFailedError):
            check()


def test_project_name_cannot_select_a_system_directory() -> None:
    with pytest.raises(InvalidSettingsError, match="would expose every file"):
        LocalAccess((Path("/{project}"),)).validate_roots()
