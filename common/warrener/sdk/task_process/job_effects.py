"""Guards the imports of a job, and records what its function writes. See `warrener.sdk.watching.side_effects`."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from typing import Any, NoReturn, cast

from warrener.sdk.job_protocol import JobRequest
from warrener.sdk.watching.audit_events import (
    CHANGE_EVENTS,
    DELETED,
    EMPTIED,
    EMPTY_TABLE_EVENT,
    is_in_import,
    subscribe,
    unwatched,
)
from warrener.sdk.watching.data_files import DataFiles
from warrener.sdk.watching.packaged_files import PackagedFiles
from warrener.sdk.watching.side_effects import EffectWatcher, select_open
from warrener.sdk.watching.sqlite_statements import watch_databases
from warrener.sdk.watching.write_log import (
    APPENDED,
    CREATED,
    IMPORTED,
    NAMED,
    READ,
    REPLACED,
    RETURNED,
    SPAWNED,
    UPDATED,
    get_stamp,
    is_file,
    iter_tree,
)

JOB_EVENTS = CHANGE_EVENTS | {EMPTY_TABLE_EVENT}


class JobEffects(EffectWatcher):
    """Guards the imports of a job, and then tells the write log what its function writes.

    Args:
        request: The description of the job.
        locate_caller: Returns the line of the user's code that is executing.
        refuse: Fails the job with a message. It must not raise an exception, which the code could catch.
    """

    def __init__(
        self, request: JobRequest, locate_caller: Callable[[], str], refuse: Callable[[str], NoReturn]
    ) -> None:
        self._refuse = refuse
        self._noted: set[tuple[str, str]] = set()
        self._databases: set[str] = set()
        """Those that the imports have connected to."""
        self._at_spawn: tuple[str, list[str]] | None = None
        """The first line of an import that has started a program, and the files of calls that existed then."""
        self.has_import_effects = False
        """Whether the imports have done something that could be refused when they are executed again."""
        super().__init__(request, locate_caller)

    def continue_with(
        self, request: JobRequest, locate_caller: Callable[[], str], refuse: Callable[[str], NoReturn]
    ) -> None:
        """Go on for another job, which has been forked after the imports."""
        self._request, self._locate_caller, self._refuse = request, locate_caller, refuse
        self._real_directories.clear()
        self.packaged = PackagedFiles(request, refuse)

    def guard_imports(self) -> None:
        """Start watching. Call this once in a process, before its imports."""
        subscribe(JOB_EVENTS, self.receive)
        self._tolerate_directories()
        if self._write_log is not None:
            has_writes = self._has_writes()
            watch_databases(
                lambda: has_writes and self._is_importing,
                self._handle_deleted_rows,
                announces_emptied_tables=bool(self._project),
            )

    def _wants_reads(self) -> bool:
        return False

    def _handle_deleted_rows(self, path: str) -> None:
        if self._is_importing and self._load().list_calls(path):
            self._refuse_line(self._locate_caller(), f"would delete rows of {self._describe(path)}")

    def start_call(self, inputs: Sequence[str], arguments: Sequence[str]) -> None:
        """End the imports. The worker has noted the job's `inputs`, but may not know the paths in its `arguments`."""
        with unwatched():
            self._is_importing = False
            self._check_spawned_programs()
            for path in {*arguments}.difference(map(os.path.abspath, inputs)):
                if not os.path.isdir(path):
                    self._pass_on(path, NAMED)
            for path in select_open(self._written):  # The function may write to a log that its module has opened.
                self._note(path, APPENDED)
            for path in self._databases:
                self._note(path, UPDATED)

    def note_returned(self, path: str) -> None:
        """Record that the function returns a path."""
        with unwatched():
            self._pass_on(path, RETURNED)

    def _handle(self, path: str, use: str) -> None:
        if use == EMPTIED:
            if not self._is_importing:
                self._note(path, REPLACED)
        elif self._is_importing or (use in (REPLACED, DELETED) and is_in_import()):
            if use != READ and self._is_users_doing():
                self._guard(path, use)
        elif use == DELETED:
            for entry in iter_tree(path):
                self._note(entry, REPLACED)
        elif use not in (READ, SPAWNED):
            self._note(path, use)

    def _note(self, path: str, use: str) -> None:
        if self._write_log is not None and self._project and (path, use) not in self._noted:
            self._noted.add((path, use))
            self._write_log.note_one(self._request["attempt"], self._request["writer"], path, use)

    def _guard(self, path: str, use: str) -> None:
        self.has_import_effects |= use in (REPLACED, DELETED, UPDATED, SPAWNED)
        if use == UPDATED:
            self._databases.add(path)
        if use == SPAWNED:
            self._at_spawn = self._at_spawn or (self._locate_caller(), self._list_files_of_calls())
            return
        victims = self._list_victims(path, use)
        writes = self._load().by_path if victims else {}
        for victim in victims:
            uses = {write.use for write in writes.get(victim, ())}
            # A file that nobody is known to have written may come from a compiled library or a child process.
            if uses - {IMPORTED} or (not uses and use == DELETED):
                action = "delete" if use == DELETED else "overwrite"
                self._refuse_line(self._locate_caller(), f"would {action} {self._describe(victim)}")
        is_written = use == REPLACED or (use == CREATED and not os.path.lexists(path))
        if is_written and path not in self._written:
            self._add(path, IMPORTED, None)
            self._written.add(path)

    def _list_files_of_calls(self) -> list[str]:
        writes = self._load()
        return [path for path in writes.by_path if writes.list_calls(path) and os.path.lexists(path)]

    def _check_spawned_programs(self) -> None:
        line, paths = self._at_spawn or ("", [])
        if gone := [path for path in paths if not os.path.lexists(path)]:
            writes = self._load()
            for path in (path for path in gone if not writes.is_left_by_calls(path)):
                self._refuse_line(line, f"has started a program that deleted {self._describe(path)}")

    def _refuse_line(self, line: str, problem: str) -> NoReturn:
        self._refuse(
            f"{line}: every task imports this module again, and this line {problem}, which the run has written; "
            'move it into the workflow function, or under if __name__ == "__main__":'
        )


class WorkerCallEffects(JobEffects):
    """Watches one of the many calls of a process, which passes the `JOB_EVENTS` to `receive`.

    No worker examines the inputs of such a call, so this also records which data files it reads.
    """

    def __init__(
        self, request: JobRequest, locate_caller: Callable[[], str], refuse: Callable[[str], NoReturn]
    ) -> None:
        super().__init__(request, locate_caller, refuse)
        # The process may have changed to its caller's directory.
        self._project = cast("str", request["directory"])
        self._read: dict[str, Any] = {}
        self._data = DataFiles(self._project, request["site"])

    def _wants_reads(self) -> bool:
        return True

    def end_call(self) -> None:
        """Record what the call has read and changed, however it has ended."""
        if self._write_log is not None:
            with unwatched():
                written = (
                    self._write_log.close(self._request["attempt"], self._request["writer"]) if self._noted else {}
                )
                read = {path: one for path, one in self._read.items() if written.get(path, RETURNED) == RETURNED}
                self._write_log.add_reads(self._request["writer"], read)

    def _handle(self, path: str, use: str) -> None:
        is_input = use in (READ, NAMED) and not self._is_importing and path in self._data
        if is_input and path not in self._read and is_file(stamp := get_stamp(path)):
            self._read[path] = stamp
        super()._handle(path, use)
