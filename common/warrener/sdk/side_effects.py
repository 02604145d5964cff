"""Watches what the user's code does to files, so that executing it again destroys nothing.

Warrener executes two kinds of code more than once: the top level of a module, in every job, and the workflow function,
in a replay or a linked run. Python's audit events announce what that code is about to do, and `warrener.sdk.journal`
says who has made the files.

    the code                         when it is about to destroy what a call has made
    a module's top level in a job    the job fails, and names the line
    the function in a replay         the run fails, and names the line
    the function in a linked run     that call runs again

A replay also fails if the function finds a file in another state than it did the first time.
"""

from __future__ import annotations

import os
import sys
from _thread import get_ident
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, NoReturn

from warrener.sdk.journal import (
    APPENDED,
    CALLS_FILE,
    CREATED,
    FUNCTION,
    IMPORTED,
    NAMED,
    READ,
    REPLACED,
    RETURNED,
    SPAWNED,
    STILL_OPEN,
    UPDATED,
    Journal,
    Write,
    Writes,
    append_lines,
    get_signature,
    is_file,
    iter_tree,
    read_lines,
)
from warrener.sdk.packaged_files import PackagedFiles

# The uses of a path that only this module tells apart. The journal has the first two as `REPLACED`.
_DELETED = "deleted"
_EMPTIED = "emptied"
_LISTED = "listed"
_TESTED = "tested"

_SPAWN_EVENTS = frozenset({"subprocess.Popen", "os.system", "os.posix_spawn", "os.spawn"})
_CHANGE_EVENTS = frozenset(
    {"open", "os.remove", "os.rename", "os.truncate", "os.mkdir", "shutil.rmtree", "sqlite3.connect", *_SPAWN_EVENTS}
)
_EMPTY_TABLE_EVENT = "warrener.empty_table"
_EMPTY_TABLE_PATTERN = r"(?:\s|--.*\n|/\*[^*]*\*/)*(?i:drop\s+table\b|delete\s+from\s+[^\s;]+\s*(?:;|$))"
_FACTORY_POSITION = 4
"""The position of `factory` among the arguments of `sqlite3.connect` that follow the database."""
_SEARCH_EVENTS = frozenset({"os.listdir", "os.scandir", "glob.glob/2", "pathlib.Path.glob", "pathlib.Path.rglob"})
_SYSTEM_DIRS = ("/dev", "/proc", "/sys", "/etc")
_NO_DESCRIPTOR = (-1, None)
UNKNOWN_CALL = "unknown"
_REPLAY_ADVICE = "move this line into a task, or continue with `warrener rerun`"


class _Watcher:
    """Passes the uses of paths to `_handle`, apart from those of Warrener, of Python, and of a private directory.

    Args:
        request: The description of the job.
        locate_caller: Returns the line of the user's code that is executing.
    """

    events = _CHANGE_EVENTS
    _refuse: Callable[[str], NoReturn]

    def __init__(self, request: dict[str, Any], locate_caller: Callable[[], str]) -> None:
        self._request = request
        self._locate_caller = locate_caller
        self._journal = Journal(request["journal"]) if request["journal"] else None
        self._project = "" if request["is_private"] else os.getcwd()
        installed = (path for path in (sys.prefix, sys.base_prefix) if not _is_inside(self._project, path))
        own = (request["site"], request["code"], *([os.getcwd()] if request["is_private"] else ()))
        self._ignored = tuple(f"{os.path.realpath(path)}/" for path in (*_SYSTEM_DIRS, *installed, *own))
        self._busy_threads: set[int] = set()
        self._is_importing = True
        self._written: set[str] = set()
        """The paths that this process has written."""
        self.packaged = PackagedFiles(request, self._refuse)
        self._listen()

    def _listen(self) -> None:
        sys.addaudithook(self._receive)

    def _handle(self, path: str, use: str) -> None:
        raise NotImplementedError

    def _receive(self, event: str, args: tuple[Any, ...]) -> None:
        if event not in self.events or get_ident() in self._busy_threads:
            return
        with self._unwatched():
            for name, use in _list_uses(event, args):
                self._pass_on(name, use)

    def check_packaged_files(self, *, has_run: bool) -> None:
        """Compare the package's data files that the code may read unseen, before or after it runs."""
        with self._unwatched():
            (self.packaged.settle if has_run else self.packaged.start)()

    def _pass_on(self, name: str, use: str) -> None:
        if use not in (NAMED, RETURNED, _LISTED, _TESTED):
            self.packaged.note_use(name, use, lambda: self._is_importing or _is_in_import())
        if use == SPAWNED:
            self._handle("", use)
        elif not self._is_ignored(os.path.abspath(name), use):
            self._handle(os.path.realpath(name), use)

    def _is_ignored(self, path: str, use: str) -> bool:
        if f"{path}/".startswith(self._ignored) or "/__pycache__" in path or path.endswith(".py"):
            return True
        if (use == READ and self._is_importing) or (self._project and _is_inside(path, self._project)):
            return False
        return "/." in path  # Libraries keep their caches in hidden directories.

    @contextmanager
    def _unwatched(self) -> Iterator[None]:
        is_outermost = get_ident() not in self._busy_threads
        self._busy_threads.add(get_ident())
        try:
            yield
        finally:
            if is_outermost:
                self._busy_threads.remove(get_ident())

    def _is_users_doing(self) -> bool:
        """Return whether the user's code causes the present event, and not the import of a library.

        Nor does it count that an import takes its caller's constants from their temporary files.
        """
        frame: Any = sys._getframe(1)  # noqa: SLF001
        while frame is not None and not is_user_code(frame.f_code.co_filename, self._request["code"]):
            is_taking_state = frame.f_globals.get("__name__") == "warrener.sdk.caller_state"
            if is_taking_state or frame.f_code.co_filename.startswith("<frozen importlib"):
                return False
            frame = frame.f_back
        return True

    def _has_writes(self) -> bool:
        with suppress(OSError):
            return self._journal is not None and os.listdir(self._journal.directory) != [CALLS_FILE]
        return False

    def _handle_deleted_rows(self, path: str) -> None:
        raise NotImplementedError

    def _watch_databases(self) -> None:
        """Pass each SQLite database to `_handle_deleted_rows` before a statement drops a table or deletes rows."""
        import sqlite3

        original: Any = sqlite3.connect

        def connect(database: Any, *args: Any, **kwargs: Any) -> Any:
            connection = original(database, *args, **kwargs)
            paths = [os.path.realpath(name) for name, _ in _list_uses("sqlite3.connect", (database,))]

            def authorize(action: int, table: Any, *_: Any) -> int:
                if action in (sqlite3.SQLITE_DELETE, sqlite3.SQLITE_DROP_TABLE) and not table.startswith("sqlite_"):
                    with self._unwatched():
                        self._handle_deleted_rows(paths[0])
                return sqlite3.SQLITE_OK

            if paths and self._is_guarded():
                connection.set_authorizer(authorize)
            return connection

        sqlite3.connect = sqlite3.dbapi2.connect = connect

    def _is_guarded(self) -> bool:
        return self._is_importing

    def _is_own_directory(self, path: str) -> bool:  # noqa: ARG002
        return False

    def _tolerate_directories(self) -> None:
        """Let code create a directory that it has created in another process, as if that were not there."""
        original = os.mkdir

        def create_directory(path: Any, *args: Any, **kwargs: Any) -> None:
            try:
                original(path, *args, **kwargs)
            except FileExistsError:
                real = os.path.realpath(os.fsdecode(path))
                with self._unwatched():
                    is_new = real not in self._written and not self._is_ignored(real, CREATED)
                    if not (is_new and (self._is_importing or self._is_own_directory(real))):
                        raise
                self._written.add(real)

        os.mkdir = create_directory
        os.supports_dir_fd.add(create_directory)

    def _load(self) -> Writes:
        return self._journal.load() if self._journal else Writes({})

    def _add(self, path: str, use: str, signature: Any, writer: str = FUNCTION) -> None:
        if self._journal is not None:
            self._journal.add([(path, Write(writer, use, signature))])

    def _list_victims(self, path: str, use: str) -> list[str]:
        """Return the files of other processes that a use of a path would destroy."""
        if use not in (REPLACED, _DELETED):
            return []
        return [one for one in iter_tree(path) if one not in self._written and is_file(get_signature(one))]

    def _describe(self, path: str) -> str:
        return path.removeprefix(f"{self._project}/") if self._project else path


class JobEffects(_Watcher):
    """Guards the imports of a job, and then tells the journal what its function writes.

    Args:
        request: The description of the job.
        locate_caller: Returns the line of the user's code that is executing.
        refuse: Fails the job with a message. It must not raise an exception, which the code could catch.
    """

    events = _CHANGE_EVENTS | {_EMPTY_TABLE_EVENT}

    def __init__(
        self, request: dict[str, Any], locate_caller: Callable[[], str], refuse: Callable[[str], NoReturn]
    ) -> None:
        self._refuse = refuse
        self._noted: set[tuple[str, str]] = set()
        self._named: set[str] = set()
        self._databases: set[str] = set()
        """Those that the imports have connected to."""
        self._at_spawn: tuple[str, list[str]] | None = None
        """The first line of an import that has started a program, and the files of calls that existed then."""
        super().__init__(request, locate_caller)

    def guard_imports(self) -> None:
        """Watch also what Python has no audit events for. Call this once in a process, before its imports."""
        self._tolerate_directories()
        if self._has_writes():
            self._watch_databases()
        if self._journal is not None and self._project:
            _call_on_import("sqlite3", _announce_emptied_tables)

    def _handle_deleted_rows(self, path: str) -> None:
        if self._is_importing and self._load().list_calls(path):
            self._refuse_line(self._locate_caller(), f"would delete rows of {self._describe(path)}")

    def start_call(self, inputs: Sequence[str], arguments: Sequence[str]) -> None:
        """End the imports. The worker has noted the job's `inputs`, but may not know the paths in its `arguments`."""
        with self._unwatched():
            self._is_importing = False
            self._check_spawned_programs()
            self._named = {*map(os.path.abspath, inputs)}
            for path in arguments:
                if path not in self._named and not os.path.isdir(path):
                    self._named.add(path)
                    self._pass_on(path, NAMED)
            for path in _select_open(self._written):  # The function may write to a log that its module has opened.
                self._note(path, APPENDED)
            for path in self._databases:
                self._note(path, UPDATED)

    def note_returned(self, path: str) -> None:
        """Record that the function returns a path."""
        with self._unwatched():
            self._pass_on(path, RETURNED)

    def _handle(self, path: str, use: str) -> None:
        if use == _EMPTIED:
            if not self._is_importing:
                self._note(path, REPLACED)
        elif self._is_importing or (use in (REPLACED, _DELETED) and _is_in_import()):
            if use != READ and self._is_users_doing():
                self._guard(path, use)
        elif use == _DELETED:
            for entry in iter_tree(path):
                self._note(entry, REPLACED)
        elif use != READ or path in self._named:
            self._note(path, use)

    def _note(self, path: str, use: str) -> None:
        if self._journal is not None and self._project and (path, use) not in self._noted:
            self._noted.add((path, use))
            self._journal.note(self._request["attempt"], self._request["writer"], [path], use)

    def _guard(self, path: str, use: str) -> None:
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
            if uses - {IMPORTED} or (not uses and use == _DELETED):
                action = "delete" if use == _DELETED else "overwrite"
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
    """Watches one of the many calls of a process, which has one audit hook and passes the events to `receive`.

    No worker examines the inputs of such a call, so this also records which files of the project it reads.
    """

    def __init__(
        self, request: dict[str, Any], locate_caller: Callable[[], str], refuse: Callable[[str], NoReturn]
    ) -> None:
        super().__init__(request, locate_caller, refuse)
        self._project = request["directory"]  # The process may have changed to its caller's directory.
        self._read: dict[str, Any] = {}

    def _listen(self) -> None:
        pass

    def receive(self, event: str, args: tuple[Any, ...]) -> None:
        """Handle an audit event of the call."""
        self._receive(event, args)

    def end_call(self) -> None:
        """Record what the call has read and changed, however it has ended."""
        if self._journal is not None:
            with self._unwatched():
                written = self._journal.close(self._request["attempt"], self._request["writer"]) if self._noted else {}
                read = {path: one for path, one in self._read.items() if written.get(path, RETURNED) == RETURNED}
                self._journal.add_reads(self._request["writer"], read)

    def _handle(self, path: str, use: str) -> None:
        is_input = use in (READ, NAMED) and not self._is_importing and _is_inside(path, self._project)
        if is_input and path not in self._read and is_file(signature := get_signature(path)):
            self._read[path] = signature
        super()._handle(path, use)


class FunctionEffects(_Watcher):
    """Watches a workflow function, and the imports before it.

    Args:
        request: The description of the job.
        locate_caller: Returns the line of the user's code that is executing.
        refuse: Fails the run with a message.

    Attributes:
        is_replaying: Whether the function is repeating what an earlier process has done. The host keeps this current.
        imported: What the top levels of the modules have read, for `are_unchanged`.
    """

    events = _CHANGE_EVENTS | _SEARCH_EVENTS

    def __init__(
        self, request: dict[str, Any], locate_caller: Callable[[], str], refuse: Callable[[str], NoReturn]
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
        self._signatures: dict[str, Any] = {}
        """How the function has left the files that it has written in this process."""
        self._open: set[str] = set()
        self._has_effects = False
        self._undone: dict[str, str] = {}
        """The calls of earlier runs whose files are gone, each with one of these files."""
        self._must_look_for_undone = self._is_linked
        self._intact_at_spawn: set[str] | None = None
        """The files that were as calls had left them when the function of a linked run started its first program."""
        self._found_own: dict[str, bool] = {}
        """The paths that exist only because an earlier process has made them, each with `is_replaying` at the test."""
        self._read_own: set[str] = set()
        """Those of them that this process has read."""
        super().__init__(request, locate_caller)
        self._tolerate_directories()
        if self._has_writes():
            self._watch_databases()

    def start_function(self) -> None:
        """End the imports."""
        with self._unwatched():
            self._is_importing = False
            self._written = _select_open(self._written)
            for path in self._written:
                self._open.add(path)
                self._add(path, REPLACED, STILL_OPEN)

    def end_turn(self) -> None:
        """Record how the function leaves the files that it has closed, before any call can change them."""
        with self._unwatched():
            for path in self._open - _select_open(self._open):
                self._open.remove(path)
                self._signatures[path] = get_signature(path)
                self._add(path, REPLACED, self._signatures[path])

    def note_existence_test(self, path: str) -> None:
        """Record that the user's code asks whether a path exists, for which Python has no audit event."""
        if get_ident() not in self._busy_threads:
            with self._unwatched():
                self._pass_on(path, _TESTED)

    def is_safe_to_replay(self) -> bool:
        """Return whether a replay would neither repeat a side effect nor find anything changed so far.

        A function that has listed a directory, or has not found a file, is probably waiting for that to change.
        """
        if self._has_effects or any(use == _LISTED or not state for (use, _), state in self._observed.items()):
            return False
        with self._unwatched():
            return all(_observe(path, use) == state for (use, path), state in self._observed.items())

    def are_unchanged(self, observations: Sequence[tuple[str, str, Any]]) -> bool:
        """Return whether an import would now find what an earlier one has."""
        with self._unwatched():
            return all(_observe(path, use) == state for use, path, state in observations)

    def find_undone_file(self, signature: str) -> str:
        """Return a file whose loss means that a call must not take its result from an earlier run, or nothing."""
        if self._must_look_for_undone:
            self._must_look_for_undone = False
            with self._unwatched():
                writes = self._load()
                self._undone.update(self._journal.find_outdated_readers(writes) if self._journal else {})
                self._undone.update(writes.find_undone_calls(self._intact_at_spawn or ()))
        return self._describe(self._undone.get(signature) or self._undone.get(UNKNOWN_CALL, ""))

    def _handle(self, path: str, use: str) -> None:
        if not self._is_users_doing():
            return
        if use == SPAWNED:
            self._handle_spawn()
        elif use in (READ, _LISTED, _TESTED):
            self._handle_read(path, use)
        else:
            self._handle_write(path, use)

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
            is_own = use != _LISTED and self._is_own(path, self._load())
            if is_own and use == _TESTED:  # It is usual to create a file or a directory unless it exists.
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
        now = get_signature(path)
        if (use == CREATED and now is not None) or (use == _DELETED and now is None):
            return
        if self._is_importing and use in (APPENDED, UPDATED):  # Every job opens this log or database too.
            return
        is_repeated = path in self._read_own and (self.is_replaying or not self._found_own[path])
        if is_repeated and use in (REPLACED, APPENDED, UPDATED):
            self._refuse_replay(f"would update {self._describe(path)} after reading what it wrote when it first ran")
        if path not in self._open and self._signatures.get(path, now) != now:  # A child process of a call may have.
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
        if path not in writes.by_path or (is_file(get_signature(path)) and writes.list_calls(path)):
            return False
        own = [write for write in writes.by_path[path] if write.writer == FUNCTION]
        return bool(own) and (own[-1].use == IMPORTED or own[-1].signature in (STILL_OPEN, get_signature(path)))

    def _is_own_directory(self, path: str) -> bool:
        return self._is_own(path, self._load())

    def _is_guarded(self) -> bool:
        return True

    def _refuse_replay(self, problem: str) -> NoReturn:
        self._refuse(
            f"{self._locate_caller()}: the workflow function does not repeat itself safely: it is executed again after "
            f"a wait or a crash, and this line {problem}; {_REPLAY_ADVICE}"
        )


def is_user_code(filename: str, code_dir: str) -> bool:
    """Return whether code comes from a workflow's package, or is a pickled function; see `warrener.sdk.pickling`."""
    return filename.startswith(code_dir) or (filename.startswith("<") and ": " in filename)


def _call_on_import(package: str, function: Callable[[], None]) -> None:
    """Call a function before the user's code gets a package, which most jobs need not spend time on importing."""
    pending = [function]

    def receive(event: str, args: tuple[Any, ...]) -> None:
        if event == "import" and pending and args[0].partition(".")[0] == package and package not in sys.modules:
            pending.pop()()

    if package in sys.modules:
        function()
    else:
        sys.addaudithook(receive)


def _announce_emptied_tables() -> None:
    """Raise an audit event whenever a statement drops a table of a SQLite database, or deletes all of its rows.

    This reads the statements, because SQLite does not ask an authorizer about `drop table if exists` without a table.
    A trace callback would slow down `executemany`, and can deadlock a connection that threads share.
    """
    import re
    import sqlite3
    from functools import cache

    original: Any = sqlite3.connect
    statement = re.compile(_EMPTY_TABLE_PATTERN)
    script = re.compile(f"(?:^|;){_EMPTY_TABLE_PATTERN}")

    class Announcer:
        """The part of a connection or a cursor that executes statements."""

        def execute(self: Any, sql: str, /, *args: Any) -> Any:
            cursor = super().execute(sql, *args)  # type: ignore[misc]
            if statement.match(sql):
                announce(cursor.connection)
            return cursor

        def executescript(self: Any, sql: str, /) -> Any:
            if script.search(sql):
                announce(getattr(self, "connection", self))
            return super().executescript(sql)  # type: ignore[misc]

    class ConnectionAnnouncer(Announcer):
        def cursor(self, factory: Any = sqlite3.Cursor) -> Any:
            return super().cursor(extend(factory, Announcer))  # type: ignore[misc]

    @cache
    def extend(base: Any, mixin: type) -> Any:
        return type(base.__name__, (mixin, base), {"__module__": base.__module__}) if isinstance(base, type) else base

    def announce(connection: Any) -> None:
        for path in getattr(connection, "_warrener_paths", ()):
            sys.audit(_EMPTY_TABLE_EVENT, path)

    def connect(database: Any, *args: Any, **kwargs: Any) -> Any:
        if len(args) > _FACTORY_POSITION:
            args = tuple(extend(a, ConnectionAnnouncer) if n == _FACTORY_POSITION else a for n, a in enumerate(args))
        else:
            kwargs["factory"] = extend(kwargs.get("factory", sqlite3.Connection), ConnectionAnnouncer)
        connection = original(database, *args, **kwargs)
        if isinstance(connection, ConnectionAnnouncer):
            uses = _list_uses("sqlite3.connect", (database,))
            vars(connection)["_warrener_paths"] = [os.path.abspath(name) for name, use in uses if use == UPDATED]
        return connection

    sqlite3.connect = sqlite3.dbapi2.connect = connect


def _list_uses(event: str, args: tuple[Any, ...]) -> list[tuple[str, str]]:  # noqa: PLR0911 - one for each event
    """Return the paths that an audit event is about, each with its use."""
    if event in _SPAWN_EVENTS:
        return [("", SPAWNED)]
    if not isinstance(args[0] or ".", (str, bytes, os.PathLike)):  # It is a file descriptor.
        return []
    path = os.fsdecode(args[0] or ".")
    if event == "open":
        return [] if _is_called_by_rmtree() else [(path, _get_open_use(args[2]))]
    if event == "sqlite3.connect":
        name, _, options = path.removeprefix("file:").partition("?")
        return [] if name in (":memory:", ".") else [(name, READ if "mode=ro" in options else UPDATED)]
    if event in _SEARCH_EVENTS:
        return _list_searches(event, path, args)
    if event == _EMPTY_TABLE_EVENT:
        return [(path, _EMPTIED)]
    if event == "os.truncate":
        return [(path, REPLACED)]
    # With a descriptor, the path is relative to an unknown directory. `rmtree` has announced the whole tree before.
    if len(args) > 1 and args[-1] not in _NO_DESCRIPTOR:
        return []
    if event == "os.rename":
        return [(path, _DELETED), (os.fsdecode(args[1]), REPLACED)]
    return [(path, CREATED if event == "os.mkdir" else _DELETED)]


def _get_open_use(flags: int) -> str:
    if not flags & (os.O_WRONLY | os.O_RDWR):
        return READ
    if flags & os.O_TRUNC:
        return REPLACED
    if flags & os.O_APPEND:
        return APPENDED
    is_creation = flags & os.O_EXCL or (flags & os.O_CREAT and flags & os.O_WRONLY)  # `touch` does the latter.
    return CREATED if is_creation else UPDATED


def _list_searches(event: str, path: str, args: tuple[Any, ...]) -> list[tuple[str, str]]:
    """Return the pattern that a listing or a search stands for."""
    if event == "glob.glob/2":
        return [(os.path.join(args[2] or "", path), _LISTED)]
    if event.startswith("pathlib"):
        return [(os.path.join(path, "**" if event.endswith("rglob") else "", str(args[1])), _LISTED)]
    caller = sys._getframe(3)  # noqa: SLF001 - it has called the function that raises the event
    package = str(caller.f_globals.get("__name__")).partition(".")[0]
    is_internal = package in ("glob", "pathlib", "shutil") and caller.f_code.co_name not in ("iterdir", "walk")
    return [] if is_internal else [(os.path.join(path, "*"), _LISTED)]


def _is_in_import() -> bool:
    frame: Any = sys._getframe()  # noqa: SLF001
    while frame is not None and not frame.f_code.co_filename.startswith("<frozen importlib"):
        frame = frame.f_back
    return frame is not None


def _is_called_by_rmtree() -> bool:
    return "rmtree" in sys._getframe(3).f_code.co_name  # noqa: SLF001


def _observe(path: str, use: str) -> Any:
    """Return what the function learns from a path, in a form that is equal as long as that is the same."""
    if use == _LISTED:
        import glob
        import hashlib

        return hashlib.sha256(repr(sorted(glob.glob(path, recursive=True))).encode()).hexdigest()
    signature = get_signature(path)
    if use == _TESTED or signature is None:
        return signature is not None
    return signature[1:]  # A restored or delivered copy has another inode.


def _select_open(paths: set[str]) -> set[str]:
    """Return those of some paths that this process has open."""
    inodes = set()
    for name in os.listdir("/dev/fd") if paths else ():
        with suppress(OSError):
            inodes.add(os.fstat(int(name)).st_ino)
    return {path for path in paths if is_file(signature := get_signature(path)) and signature[0] in inodes}


def _is_inside(path: str, directory: str) -> bool:
    return f"{path}/".startswith(f"{directory.rstrip('/')}/")
