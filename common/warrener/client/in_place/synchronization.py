"""Plans and makes the transfers between a project's directory on this machine and the one on its host."""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

from warrener.client.in_place.channel import PeerError, RemoteTree, describe_os_error
from warrener.client.in_place.comparison import ABSENT, NOT_A_FILE, Change, Plan, Side, choose_times, compare
from warrener.client.in_place.record import TransferRecord, has_record, open_record
from warrener.client.in_place.sources import (
    describe_left_out,
    drop_transferred,
    find_credentials,
    format_paths,
    list_deleted,
    list_project_files,
    reject_credentials,
)
from warrener.client.in_place.tree import FileState, ProjectTree, WriteRequest
from warrener.client.remote.protocol import FILES_SERVICE
from warrener.client.stored_copies import StoredCopies
from warrener.client.transfer_progress import ProgressMessages, TransferProgress
from warrener.core.errors import Choice, ChoiceRequiredError, ConflictError
from warrener.files.delivery import read_record
from warrener.files.manifest import Entry
from warrener.files.patterns import iter_parents
from warrener.files.workspace import format_names
from warrener.formats.control_characters import strip_control_characters
from warrener.messages.base import split_into_batches
from warrener.model.run_states import RerunChoice

if TYPE_CHECKING:
    from warrener.client.remote.session import RemoteServerSession

_WINNERS: Mapping[str, Side] = {RerunChoice.LOCAL_FILES: Side.LOCAL, RerunChoice.REMOTE_FILES: Side.REMOTE}
_MAX_BATCH_FILES = 1_000
_MAX_BATCH_BYTES = 64 * 1024 * 1024


class Synchronization:
    """One transfer: a call of `plan_sending` or `plan_receiving`, which changes no file, and then `apply`.

    Args:
        local: The files on this machine.
        remote: The files on the host.
        record: Their versions at the last transfer.
        host: The name of the host, for messages.
        choose: The values of `--choose`.
        notify: Receives messages for the user.

    Attributes:
        received: After `plan_receiving`, the requested files that exist on the host.
        absent: The requested paths that do not.
    """

    def __init__(
        self, local: ProjectTree, remote: RemoteTree, record: TransferRecord, *,
        host: str, choose: Sequence[str], notify: ProgressMessages,
    ) -> None:  # fmt: skip
        winners = {_WINNERS[name] for name in choose if name in _WINNERS}
        if len(winners) > 1:
            raise ConflictError(f"choose only one of {' and '.join(_WINNERS)}")
        self._winner = next(iter(winners), None)
        self._choose = [*map(str, choose)]
        self._local = local
        self._remote = remote
        self._record = record
        self._host = host
        self._notify = notify
        self._states: dict[Side, dict[str, FileState]] = {}
        self._plan = Plan([], [], {}, [])
        self.received: list[str] = []
        self.absent: list[str] = []

    def list_remote_changes(self) -> list[str]:
        """Return the paths that `apply` would change on the host."""
        return [change.path for change in self._plan.changes if change.side is Side.REMOTE]

    def plan_sending(
        self, list_declared: Callable[[], Collection[str]], list_inputs: Callable[[], Iterable[str]] = tuple
    ) -> None:
        """Plan to send what has changed here.

        Args:
            list_declared: Returns the paths that the workflow's `inputs` name themselves, which may hold credentials.
            list_inputs: Returns all files and directories that the workflow is known to read, and does not produce.

        Raises:
            ChoiceRequiredError: If a file has changed on both sides.
            InvalidRequestError: If a file cannot be sent, or may hold credentials.
        """
        self._settle_pending()
        project = self._local.root
        recorded = self._record.versions
        names, inputs, left_out = list_project_files(project, lambda: {*list_inputs(), *self._record.inputs})
        others = [name for name in recorded if recorded[name] != ABSENT and name not in names]
        deleted = list_deleted(project, others, self._record.inputs)
        self._record.inputs = inputs | self._record.inputs.intersection(deleted)
        here = self._local.inspect(names)
        # Whatever the host has made of the unchanged files stays, so it need not read them.
        unchanged = {name for name, state in here.items() if state.version == recorded.get(name)}
        there = self._remote.inspect([*(here.keys() - unchanged), *deleted])
        paths = [*(here.keys() - unchanged), *deleted, *unchanged.intersection(self._remote.list_absent(unchanged))]
        self._compare(paths, here, there, Side.REMOTE, "nothing was sent")
        sent = [change.path for change in self._plan.changes if change.side is Side.REMOTE and change.new != ABSENT]
        if credentials := find_credentials(project, sent):
            declared = {*list_declared()}
            reject_credentials(project, {name: found for name, found in credentials.items() if name not in declared})
        for notice in describe_left_out(drop_transferred(project, left_out, recorded)):
            self._notify(notice)
        if self._plan.kept:
            self._notify(
                f"Not sent again, because it was deleted on {self._host}: {format_names(self._plan.kept)}. To send "
                f"it, add --choose {RerunChoice.LOCAL_FILES}."
            )

    def plan_receiving(
        self, requested: Collection[str], directories: Collection[str] = (), logs: Collection[str] = ()
    ) -> None:
        """Plan to receive some results.

        Args:
            requested: The paths of files and directories. They have come from the host, and are not trusted.
            directories: Further directories from which the files go that have vanished on the host.
            logs: Patterns of further files, which need not exist.

        Raises:
            ChoiceRequiredError: If a file has changed on both sides.
        """
        self._settle_pending()
        for name in requested:
            self._local.check_path(name)
        self.absent = self._remote.list_absent(requested)
        self.received = self._remote.list_files([*requested, *self._remote.match(logs)])
        # If results are missing, the host has lost files, and the ones here may be the last copies.
        replaced = set() if self.absent else {*requested, *directories}
        recorded = [name for name, version in self._record.versions.items() if version != ABSENT]
        inside = {name for name in recorded if not replaced.isdisjoint(iter_parents(name))}
        paths = {*self.received, *inside.intersection(self._remote.list_absent(inside))}
        for name in paths:
            self._local.check_path(name)
        here = self._local.inspect(paths)
        self._compare(paths, here, self._remote.inspect(self.received), Side.LOCAL, "no result was received")
        if self._plan.kept:
            self._notify(f"Not replaced, because you have changed it here: {format_names(self._plan.kept)}")

    def apply(self) -> None:
        """Make the planned changes, and record them."""
        record = self._record
        record.versions |= self._plan.agreed
        record.pending = {change.path: [change.side, change.new] for change in self._plan.changes}
        record.save()
        if self._plan.changes:
            try:
                for side in Side:
                    self._change(side, [change for change in self._plan.changes if change.side is side])
            finally:
                record.save()

    def _get_tree(self, side: Side) -> ProjectTree | RemoteTree:
        return self._local if side is Side.LOCAL else self._remote

    def _settle_pending(self) -> None:
        """Record those transfers of an interrupted command that have happened."""
        for side in Side if self._record.pending else ():
            wanted = {path: version for path, (to, version) in self._record.pending.items() if to == side}
            found = {path: state.version for path, state in self._get_tree(side).inspect(wanted).items()}
            self._record.versions |= {path: new for path, new in wanted.items() if found.get(path, ABSENT) == new}
        self._record.pending = {}

    def _compare(
        self, paths: Iterable[str], here: dict[str, FileState], there: dict[str, FileState], to: Side, outcome: str
    ) -> None:
        self._states = {Side.LOCAL: here, Side.REMOTE: there}
        versions = {side: {path: one.version for path, one in states.items()} for side, states in self._states.items()}
        self._plan = compare(paths, self._record.versions, versions, to=to, winner=self._winner)
        if conflicts := self._plan.conflicts:
            labels = {
                RerunChoice.LOCAL_FILES: f"Keep this machine's, and move those on {self._host} to its backups",
                RerunChoice.REMOTE_FILES: f"Keep those on {self._host}, and move this machine's to the backups",
            }
            choices = [Choice.build(label, [], [*self._choose, name.value], []) for name, label in labels.items()]
            raise ChoiceRequiredError(
                f"{outcome}, because these files have changed both here and on {self._host}, or differ and have never "
                f"been transferred: {format_paths(conflicts)}",
                choices,
            )

    def _change(self, side: Side, changes: Sequence[Change]) -> None:
        tree = self._get_tree(side)
        if side is Side.LOCAL and any(change.needs_backup for change in changes):
            changes = self._skip_needless_backups(changes)
        if removed := [change for change in changes if change.new == ABSENT]:
            tree.remove([(change.path, change.old, change.needs_backup) for change in removed])
            self._finish({change.path: ABSENT for change in removed})
        if copied := [change for change in changes if change.new != ABSENT]:
            self._copy(side, copied)
        if saved := [change.path for change in changes if change.needs_backup and change.old != ABSENT]:
            place = f" on {self._host}" if side is Side.REMOTE else ""
            self._notify(f"Moved {format_names(saved)} to {tree.get_backup_directory()}{place}")

    def _skip_needless_backups(self, changes: Sequence[Change]) -> list[Change]:
        """Let the results go that Warrener has put here, and of which a run on this machine has left a stored copy."""
        project = self._local.root
        copies = StoredCopies(project)
        get_deliveries = cache(lambda directory: read_record(project / directory, project))

        def is_spare(change: Change) -> bool:
            digest = change.old.removesuffix("+x")
            if change.old in (ABSENT, NOT_A_FILE) or not copies.has(digest):
                return False
            return change.old == self._record.versions.get(change.path) or any(
                get_deliveries(parent).has_written(Entry(posixpath.relpath(change.path, parent), "file", digest=digest))
                for parent in (*iter_parents(change.path), ".")
            )

        return [change._replace(needs_backup=False) if is_spare(change) else change for change in changes]

    def _copy(self, side: Side, changes: Sequence[Change]) -> None:
        sources = {change.path: self._states[side.other][change.path] for change in changes}
        edited = [one.path for one in changes if one.old != ABSENT or one.path in self._record.versions]
        times_ns = {path: state.mtime_ns for path, state in sources.items()}
        times_ns = choose_times(times_ns, edited, self._get_tree(side).get_time_ns())
        requests = [
            WriteRequest(one.path, one.old, one.needs_backup, sources[one.path].mode, times_ns[one.path])
            for one in sorted(changes, key=lambda change: times_ns[change.path])  # An interruption keeps the order too.
        ]
        verb = "Sending" if side is Side.REMOTE else "Receiving"
        progress = TransferProgress(verb, [state.size_bytes for state in sources.values()], 0, self._notify)

        def count(parts: Iterable[bytes]) -> Iterator[bytes]:
            for part in parts:
                yield part
                progress.add(len(part))

        for batch in split_into_batches(
            requests, lambda one: sources[one.path].size_bytes, max_items=_MAX_BATCH_FILES, max_size=_MAX_BATCH_BYTES
        ):
            names = [request.path for request in batch]
            if side is Side.REMOTE:
                versions = self._remote.write_files(batch, lambda name: count(self._local.read(name)))
                self._finish(dict(zip(names, versions, strict=True)))
            else:
                for request, content in zip(batch, self._remote.read_files(names), strict=True):
                    self._finish({request.path: self._local.write(request, count(content))})

    def _finish(self, versions: Mapping[str, str]) -> None:
        self._record.versions |= versions
        for path in versions:
            del self._record.pending[path]


@contextmanager
def open_synchronization(
    session: RemoteServerSession, project: Path, choose: Sequence[str], notify: ProgressMessages | None
) -> Iterator[Synchronization]:
    """Yield a synchronization of a project with its directory behind an agent.

    Raises:
        ConflictError: If a file cannot be read or written.
        AgentUnavailableError: If the connection ends. The files that have arrived are kept.
    """
    host = session.location.host
    with open_remote_tree(session) as remote:
        try:
            with open_record(project, session.get_directory(), remote.get_identity()) as record:
                local = ProjectTree(project, is_confined=True)
                yield Synchronization(local, remote, record, host=host, choose=choose, notify=notify or session.notify)
        except OSError as error:
            problem = strip_control_characters(describe_os_error(error))
            raise ConflictError(f"cannot transfer {problem} (in {project}); correct that, and try again") from error


def is_synchronized(session: RemoteServerSession, project: Path) -> bool:
    """Return whether a project on this machine has exchanged files with the directory behind an agent."""
    with open_remote_tree(session) as remote:
        return has_record(project, session.get_directory(), remote.get_identity())


@contextmanager
def open_remote_tree(session: RemoteServerSession) -> Iterator[RemoteTree]:
    """Yield the files of the project behind an agent. Their errors become a `ConflictError`."""
    with session.connect_to_service(FILES_SERVICE) as connection, closing(RemoteTree(connection)) as remote:
        try:
            yield remote
        except PeerError as error:
            place = f"{session.location.host}:{session.get_directory()}"
            problem = strip_control_characters(str(error))
            raise ConflictError(f"cannot transfer {problem} (in {place}); correct that, and try again") from error
