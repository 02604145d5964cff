"""Finds the files that a job's worker will collect, so that the runner can tell who writes them, and flush them."""

from __future__ import annotations

import errno
import os
import stat

from warrener.runner.files import sync_paths, touch_heartbeat

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator

MAX_SINGLE_SYNCS = 100
"""More files than this are flushed together with their file system, which takes one wait."""
LOG_SUFFIX = ".log"


class JobOutputs:
    """The outputs that a spec names. See `Job.outputs`, `Job.logs` and `Job.result_dirs`."""

    def __init__(self, spec: dict[str, list[bytes]]) -> None:
        self._spec = spec
        self._directory = os.fsdecode(spec["cwd"][0])

    def list_guarded_files(self) -> dict[tuple[int, int], str]:
        """Return the name of each declared output file other than a log, by its device and its inode."""
        logs = self._get_records("log")
        return {
            (status.st_dev, status.st_ino): name
            for name, status in self._iter_declared()
            if stat.S_ISREG(status.st_mode) and name not in logs and not name.endswith(LOG_SUFFIX)
        }

    def list_passed_on_files(self) -> dict[tuple[int, int], str]:
        """Return the same for the files that a job without declared outputs passes on from its private directory."""
        found = self._walk(".") if "." in self._get_records("result_dir") else ()
        return {
            (status.st_dev, status.st_ino): os.path.normpath(name)
            for name, status in found
            if stat.S_ISREG(status.st_mode) and not name.endswith((LOG_SUFFIX, "/nohup.out"))
        }

    def sync(self) -> None:
        """Flush the outputs and the directories that lead to them. Raises `OSError` on failure."""
        found = dict(self._iter_declared())
        for directory in self._get_records("result_dir"):
            found.update(self._walk(directory))
        devices = {name: status.st_dev for name, status in found.items()}
        for name, status in found.items():
            parent = name
            while parent not in ("", ".") and not os.path.isabs(parent):
                parent = os.path.dirname(parent) or "."
                devices.setdefault(parent, status.st_dev)
        paths = {os.path.realpath(os.path.join(self._directory, name)): device for name, device in devices.items()}
        # A file without permissions cannot be opened, so it is flushed with its file system too.
        readable = {path: device for path, device in paths.items() if os.access(path, os.R_OK)}
        if len(readable) < len(paths) or len(paths) > MAX_SINGLE_SYNCS:
            one_per_device = {device: os.fsencode(path) for path, device in readable.items()}
            sync_paths(*one_per_device.values(), with_filesystem=True)
            return
        for path in paths:
            try:
                sync_paths(os.fsencode(path))
            except OSError as error:
                # A link may lead to an input on a file system that has nothing to flush.
                if error.errno not in (errno.EINVAL, errno.EROFS):
                    raise
            touch_heartbeat()

    def _get_records(self, key: str) -> list[str]:
        return [os.fsdecode(value) for value in self._spec.get(key, ())]

    def _iter_declared(self) -> Iterator[tuple[str, os.stat_result]]:
        for output in self._get_records("output"):
            if "*" not in output:
                yield from self._walk(output)
                continue
            import glob  # This import takes longer than all others of a runner.

            pattern = output.replace("[", "[[]").replace("?", "[?]")
            for match in glob.iglob(pattern, root_dir=self._directory, recursive=True):
                yield from self._walk(match)

    def _walk(self, start: str) -> Iterator[tuple[str, os.stat_result]]:
        """Yield the files and directories at a path and below it. Only the path itself may be a link to a directory."""
        pending = [start]
        for name in pending:
            path = os.path.join(self._directory, name)
            try:
                status = os.stat(path)
                is_directory = stat.S_ISDIR(status.st_mode) and (name == start or not os.path.islink(path))
                if is_directory:
                    pending += [os.path.join(name, child) for child in os.listdir(path)]
            except OSError:
                continue  # The worker reports an output that is missing or unsuitable.
            if is_directory or stat.S_ISREG(status.st_mode):
                yield name, status
