"""Decides whether a workflow function may be executed again, and guards that.

See `warrener.sdk.watching.side_effects`.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from typing import Any, NoReturn

from warrener.sdk.job_protocol import JobRequest
from warrener.sdk.watching.audit_events import (
    CHANGE_EVENTS,
    CONNECTION_EVENTS,
    DELETED,
    FORK_EVENTS,
    LISTED,
    SEARCH_EVENTS,
    Access,
    is_watched,
    subscribe,
    unwatched,
)
from warrener.sdk.watching.side_effects import TESTED, UNKNOWN_CALL, EffectWatcher, select_open
from warrener.sdk.watching.sqlite_statements import watch_databases
from warrener.sdk.watching.write_log import (
    APPENDED,
    CREATED,
    FUNCTION,
    IMPORTED,
    READ,
    REPLACED,
    SPAWNED,
    STILL_OPEN,
    UPDATED,
    Writes,
    append_lines,
    get_stamp,
    is_file,
    read_lines,
)
from warrener.sdk.workflow_function.unseen_effects import UnseenEffects

_REPLAY_ADVICE = "move this line into a task, or continue with `warrener rerun`"


class FunctionEffects(EffectWatcher):
    """Watches a workflow function, and the imports before it.

    Args:
        request: The description of the job.
        locate_caller: Returns the line of the user's code that is executing.
        refuse: Fails the run with a message.

    Attributes:
        is_replaying: Whether the function is repeating what an earlier process has done. The host keeps this current.
        imported: What the top levels of the modules have read, for `are_unchanged`.
    """

    _unseen: UnseenEffects

    def __init__(
        self, request: JobRequest, locate_caller: Callable[[], str], refuse: Callable[[str], NoReturn]
    ) -> None:
        self._refuse = refuse
        self.is_replaying = False
        self.imported: list[tuple[str, str, Any]] = []
        self._is_linked = request["run"] != request["chain"]
        self._observations_file = f"{request['journal']}/observed-{request['run']}" if request["journal"] else ""
        recorded = read_lines(self._observations_file) if self._observations_file else []
        self._earlier = {(use, path): state for use, path, state in recorded}
        """What the earlier processes of this run have found when they first looked at each path."""
        self._observed: dict[tuple[str, str], Any] = {}
        self._stamps: dict[str, Any] = {}
        """How the function has left the files that it has written in this process."""
        self._open: set[str] = set()
        self._has_effects = False
        self._undone: dict[str, str] = {}
        """The calls of earlier runs whose files are gone, each with one of these files."""
        self._changed_inputs: dict[str, str] = {}
        self._must_look_for_undone = self._is_linked
        self._intact_at_spawn: set[str] | None = None
        """The files that were as calls had left them when the function of a linked run started its first program."""
        self._found_own: dict[str, bool] = {}
        """The paths that exist only because an earlier process has made them, each with `is_replaying` at the test."""
        self._read_own: set[str] = set()
        """Those of them that this process has read."""
        super().__init__(request, locate_caller)
        subscribe(CHANGE_EVENTS | SEARCH_EVENTS, self.receive)
        subscribe(CONNECTION_EVENTS | FORK_EVENTS, self._note_effect)
        self._tolerate_directories()
        if self._has_writes():
            watch_databases(lambda: True, self._handle_deleted_rows, announces_emptied_tables=False)

    def start_imports(self) -> None:
        """Note that the files and the connections which are open so far are not those of the user's code."""
        with unwatched():
            self._unseen = UnseenEffects()

    def start_function(self) -> None:
        """End the imports."""
        with unwatched():
            self._is_importing = False
            self._unseen.start_function()
            self._written = select_open(self._written)
            for path in self._written:
                self._open.add(path)
                self._add(path, REPLACED, STILL_OPEN)

    def end_turn(self) -> None:
        """Record how the function leaves the files that it has closed, before any call can change them."""
        with unwatched():
            for path in self._open - select_open(self._open):
                self._open.remove(path)
                self._stamps[path] = get_stamp(path)
                self._add(path, REPLACED, self._stamps[path])

    def note_existence_test(self, path: str) -> None:
        """Record that the user's code asks whether a path exists, for which Python has no audit event."""
        if is_watched():
            with unwatched():
                self._pass_on(path, TESTED)

    def is_safe_to_replay(self) -> bool:
        """Return whether a replay would neither repeat a side effect nor find anything changed so far.

        A function that has listed a directory, or has not found a file, is probably waiting for that to change.
        """
        if (
            self._is_importing
            or self._has_effects
            or any(use == LISTED or not state for (use, _), state in self._observed.items())
        ):
            return False
        with unwatched():
            if self._unseen.are_possible():
                return False
            return all(_observe(path, use) == state for (use, path), state in self._observed.items())

    def are_unchanged(self, observations: Sequence[tuple[str, str, Any]]) -> bool:
        """Return whether an import would now find what an earlier one has."""
        with unwatched():
            return all(_observe(path, use) == state for use, path, state in observations)

    def find_undone_file(self, signature: str) -> str:
        """Return a file whose loss means that a call must not take its result from an earlier run, or nothing."""
        self._check_earlier_files()
        return self._describe(self._undone.get(signature) or self._undone.get(UNKNOWN_CALL, ""))

    def find_changed_input(self, signature: str) -> str:
        """Return a file that a call has read on a long-running worker, and that has changed since, or nothing."""
        self._check_earlier_files()
        return self._describe(self._changed_inputs.get(signature, ""))

    def _check_earlier_files(self) -> None:
        if self._must_look_for_undone:
            self._must_look_for_undone = False
            with unwatched():
                writes = self._load()
                self._changed_inputs.update(self._write_log.find_outdated_readers(writes) if self._write_log else {})
                self._undone.update(writes.find_undone_calls(self._intact_at_spawn or ()))

    def _handle(self, path: str, use: str) -> None:
        if not self._is_users_doing():
            return
        if use == SPAWNED:
            self._handle_spawn()
        elif use in (READ, LISTED, TESTED):
            self._handle_read(path, use)
        else:
            self._handle_write(path, use)

    def _note_effect(self, _access: Access) -> None:
        if not self._is_importing and self._is_users_doing():
            self._has_effects = True

    def _handle_spawn(self) -> None:
        if self._is_importing:
            return
        self._has_effects = True
        self._must_look_for_undone = self._is_linked
        if self._is_linked and self._intact_at_spawn is None:
            writes = self._load()
            self._intact_at_spawn = {*filter(writes.is_left_by_calls, writes.by_path)}
        if self.is_replaying:
            writes = self._load()
            if any(map(writes.list_calls, writes.by_path)):
                self._refuse_replay("would start a program again, which could destroy the files of finished calls")

    def _handle_read(self, path: str, use: str) -> None:
        if (use, path) in self._observed:
            return
        if path in self._written:
            if use == READ and not self._is_importing:  # A replay may find the file, and read it without writing it.
                self._remember(path, use, _observe(path, use))
            return
        state = _observe(path, use)
        if self._is_importing:  # The variables of the first import replace what this one computes.
            self.imported.append((use, path, state))
            return
        if self._earlier.get((use, path), state) != state:
            is_own = use != LISTED and self._is_own(path, self._load())
            if is_own and use == TESTED:  # It is usual to create a file or a directory unless it exists.
                self._found_own[path] = self.is_replaying
            elif is_own or self.is_replaying:  # What it has written in a turn that was not accepted counts too.
                self._refuse_replay(f"finds that {self._describe(path)} has changed since it first ran")
        if use == READ and state and path in self._found_own:
            self._read_own.add(path)
        self._remember(path, use, state)

    def _remember(self, path: str, use: str, state: Any) -> None:
        self._observed[use, path] = state
        if self._observations_file and not self.is_replaying:
            append_lines(self._observations_file, [[use, path, state]])

    def _handle_write(self, path: str, use: str) -> None:
        now = get_stamp(path)
        if (use == CREATED and now is not None) or (use == DELETED and now is None):
            return
        if self._is_importing and use in (APPENDED, UPDATED):  # Every job opens this log or database too.
            return
        is_repeated = path in self._read_own and (self.is_replaying or not self._found_own[path])
        if is_repeated and use in (REPLACED, APPENDED, UPDATED):
            self._refuse_replay(f"would update {self._describe(path)} after reading what it wrote when it first ran")
        if path not in self._open and self._stamps.get(path, now) != now:  # A child process of a call may have.
            self._add(path, REPLACED, now, UNKNOWN_CALL)
            self._written.discard(path)
        if use == UPDATED:
            self._handle_read(path, READ)
        elif use == APPENDED and path not in self._written:
            self._prepare_append(path, now)
        elif self.is_replaying or self._is_linked:
            self._guard(self._list_victims(path, use))
        if use in (REPLACED, CREATED) or now is None:
            self._written.add(path)
        if self._is_importing:
            self._add(path, IMPORTED, None)
            return
        self._has_effects = True
        if path not in self._open:
            self._open.add(path)
            self._add(path, REPLACED, STILL_OPEN)

    def _handle_deleted_rows(self, path: str) -> None:
        if (self.is_replaying or self._is_linked) and self._load().list_calls(path):
            self._guard([path])

    def _guard(self, victims: Sequence[str]) -> None:
        writes = self._load() if victims else Writes({})
        for path in (path for path in victims if not self._is_own(path, writes)):
            if self.is_replaying:
                self._refuse_replay(f"would destroy {self._describe(path)}, which a call may have written")
            calls = writes.list_calls(path) or [UNKNOWN_CALL]
            self._undone.update(dict.fromkeys(calls, path))

    def _prepare_append(self, path: str, now: Any) -> None:
        """Remove what an earlier process of this run has appended, because this one is going to append it again."""
        if (APPENDED, path) in self._observed:
            return
        size_bytes = now[1] if is_file(now) else 0
        first_size_bytes = self._earlier.get((APPENDED, path), size_bytes)
        if first_size_bytes < size_bytes and self._is_own(path, self._load()):
            os.truncate(path, first_size_bytes)
            size_bytes = first_size_bytes
        elif size_bytes and self.is_replaying:
            self._refuse_replay(f"would append to {self._describe(path)} a second time, and others write that file too")
        self._remember(path, APPENDED, size_bytes)

    def _is_own(self, path: str, writes: Writes) -> bool:
        """Return whether only the function or a top level has written a path."""
        if path not in writes.by_path or (is_file(get_stamp(path)) and writes.list_calls(path)):
            return False
        own = [write for write in writes.by_path[path] if write.writer == FUNCTION]
        return bool(own) and (own[-1].use == IMPORTED or own[-1].stamp in (STILL_OPEN, get_stamp(path)))

    def _is_own_directory(self, path: str) -> bool:
        return self._is_own(path, self._load())

    def _refuse_replay(self, problem: str) -> NoReturn:
        self._refuse(
            f"{self._locate_caller()}: the workflow function does not repeat itself safely: it is executed again after "
            f"a wait or a crash, and this line {problem}; {_REPLAY_ADVICE}"
        )


def _observe(path: str, use: str) -> Any:
    """Return what the function learns from a path, in a form that is equal as long as that is the same."""
    if use == LISTED:
        import glob
        import hashlib

        return hashlib.sha256(repr(sorted(glob.glob(path, recursive=True))).encode()).hexdigest()
    stamp = get_stamp(path)
    if use == TESTED or stamp is None:
        return stamp is not None
    return stamp[1:]  # A restored or delivered copy has another inode.
