"""What workers do with the temporary outputs in a run directory. All methods block on disk I/O."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import AttemptRef
from warrener.fs.file_digests import FileDigestStore
from warrener.fs.job_files import JobFile, collect_files, open_file, set_mode
from warrener.fs.site_layout import SiteLayout
from warrener.fs.temporary_files import DeletedOutputs, list_top_level, select_temporary
from warrener.fs.work_directory import AttemptWorkDirectory
from warrener.messages.cache import TEMPORARY_FIELD, TemporaryOutputsRequest
from warrener.messages.dispatches import Dispatch


def run_temporary_request(site: SiteLayout, dispatch: Dispatch) -> bool:
    """Delete or check the temporary outputs that a dispatch names, and return whether they exist afterwards.

    Raises:
        TaskFailedError: If they cannot be deleted.
    """
    request = TemporaryOutputsRequest.model_validate(dispatch.body[TEMPORARY_FIELD])
    producer = AttemptRef(dispatch.run, request.n, request.attempt)
    outputs = TemporaryOutputs(site, dispatch.project, producer, request.paths)
    try:
        if request.delete:
            outputs.delete()
        return outputs.are_present()
    except OSError as error:
        raise TaskFailedError(FailureCause.ERROR, f"cannot delete the temporary outputs: {error}") from error


class TemporaryOutputs:
    """The temporary outputs of one succeeded task.

    Args:
        site: The site of the run directory.
        project: The run's project.
        producer: The task's last attempt. The outputs of a later attempt are left alone.
        patterns: The task's rendered `temporary` paths.
    """

    def __init__(self, site: SiteLayout, project: str, producer: AttemptRef, patterns: Sequence[str]) -> None:
        self._run_dir, self._patterns = site.get_run_dir(producer.run, project), patterns
        self._attempt = AttemptWorkDirectory(site.work_dir, producer)
        self._deleted = DeletedOutputs(site.work_dir, producer.run, producer.n, self._run_dir)
        self._digests = FileDigestStore(site.digests_dir)

    def delete(self) -> None:
        """Replace the files with placeholders. Files that have been modified or overwritten since are kept.

        Raises:
            TaskFailedError: If a symlink connects a temporary output with another output. Nothing is deleted then.
            OSError: If the files cannot be read or removed.
        """
        if (names := self._attempt.list_recorded_outputs()) is None:
            return
        if (files := self._deleted.load()) is not None:
            self._deleted.delete_files(list_top_level(files))
            return
        temporary = select_temporary(names, self._patterns)
        collect_files(self._run_dir, {*names}.difference(temporary))  # This rejects a link that would dangle.
        unmodified = self._attempt.list_recorded_outputs(unmodified_in=self._run_dir) or ()
        self._deleted.save(self._hash(self._run_dir, select_temporary(unmodified, self._patterns)))

    def are_present(self) -> bool:
        """Return whether the files are in the run directory."""
        names = select_temporary(self._attempt.list_recorded_outputs() or (), self._patterns)
        names += list_top_level(self._deleted.load() or ())
        return all(os.path.lexists(self._run_dir / name) for name in names)

    def put_back(self, files_dir: Path) -> bool:
        """Move the files that a job has created again into the run directory, if they equal the deleted ones.

        Returns:
            Whether they are equal. If not, nothing is changed.
        """
        if (expected := self._deleted.load()) is None:
            return False
        names = list_top_level(expected)
        found = self._hash(files_dir, self._patterns)
        # A worker that was restarted may already have moved some of them.
        found += self._hash(self._run_dir, [name for name in names if not os.path.lexists(files_dir / name)])
        if {*map(_get_content, found)} != {*map(_get_content, expected)}:
            return False
        for file in collect_files(files_dir, self._patterns).values():
            if not file.sha256:  # A remote link has no permissions.
                set_mode(files_dir, file)
        self._deleted.put_back(files_dir, names)
        return True

    def _hash(self, directory: Path, names: Sequence[str]) -> list[JobFile]:
        files = [*collect_files(directory, names).values()]
        for index, file in enumerate(files):
            if file.kind == "file" and not file.sha256:
                with open_file(directory, file.name) as opened:
                    files[index] = file._replace(sha256=self._digests.get_digest(opened))
        return files


def _get_content(file: JobFile) -> JobFile:
    """Return a file's description without the permissions that do not affect a cache key."""
    return file._replace(mode=file.mode & 0o100)
