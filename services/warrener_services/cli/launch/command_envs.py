"""Keeps the environment variables of the commands that have started runs on a local server, in memory only.

The command's umask, group, priority and limits are kept with its variables, as one `CommandContext`.

A command sends its variables over the control socket, which only the same user can reach, under a random ID. It puts
that ID into its submissions, and the database stores nothing else (`RunRow.env_id`). The job workers are in the
server's process, and look the variables up here.

A new server has no variables. It therefore pauses the runs that need them, so that their jobs do not occupy slots while
they wait. Such a run continues when its command reconnects, or when another command acts on it and so supplies its own.
It stays paused if those lack a variable that its tasks use.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial

from warrener.core.errors import ConflictError, NotFoundError, StoreUnavailableError
from warrener.fs.command_context import COMMAND_LOOKUP, CommandContext
from warrener.fs.permissions import FilePermissions
from warrener.model.ids import RunId
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import CommandAction, NewRunCommand
from warrener_services.control_plane.db.rows.runs import RunRow

_MAX_CACHED_RUNS = 10_000
_MIN_PRUNED_ENVS = 100
_RETRY_DELAY_S = 1.0


class CommandEnvStore:
    """The variables of local commands, by their IDs."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._envs: dict[str, CommandContext] = {}
        self._env_ids: dict[RunId, str | None] = {}
        self._changed = asyncio.Event()
        self._prune_at = _MIN_PRUNED_ENVS

    async def pause_runs(self) -> None:
        """Pause the runs whose variables were lost with the previous server. Call this before the scheduler starts."""

        def write(tx: Transaction) -> None:
            for run in tx.runs.list_needing_env():
                tx.runs.set_env(run.id, run.env_id, is_waiting=True)
                # With this, `resume` is accepted even before the scheduler has processed the command.
                tx.runs.set_paused(run.id, datetime.now(UTC))
                _add_command(tx, run.id, "pause", "the server has restarted, and lacks the run's variables")

        await self._store.transact(write)

    async def add(self, env_id: str, context: CommandContext, in_use: Collection[str]) -> None:
        """Keep a command's variables, and resume the runs that have waited for them.

        Args:
            env_id: The ID that the command has chosen.
            context: The command's environment variables and other settings.
            in_use: The IDs of all connected commands. Other variables are kept only for unfinished runs.
        """
        self._envs[env_id] = context
        self._announce_change()

        def resume(tx: Transaction) -> None:
            for run in tx.runs.list_waiting_for_env(env_id):
                self._assign(tx, run, env_id, resume=True)

        if await self._store.read(lambda tx: tx.runs.list_waiting_for_env(env_id)):
            await self._store.transact(resume)
        if len(self._envs) > self._prune_at:
            self.keep_only({*in_use, *await self._store.read(lambda tx: tx.runs.list_active_env_ids())})

    def keep_only(self, env_ids: Collection[str]) -> None:
        """Forget the variables with all other IDs."""
        self._envs = {key: value for key, value in self._envs.items() if key in env_ids}
        self._prune_at = 2 * len(self._envs) + _MIN_PRUNED_ENVS

    async def supply(self, references: Sequence[str], env_id: str | None, *, resume: bool) -> None:
        """Give other variables to those of some runs that lack theirs, or that have finished and may be rerun.

        Args:
            references: The runs, as a user would name them.
            env_id: The ID of a command's variables. `None` stands for the server's, which replace only missing ones.
            resume: Whether to resume a run that `pause_runs` has paused.
        """
        from warrener_services.gateway.queries.runs import find_latest_run

        def find(tx: Transaction) -> list[RunRow]:
            runs = []
            for reference in references:
                with suppress(NotFoundError, ConflictError):  # The gateway reports this.
                    runs.append(find_latest_run(tx, reference))
            return [run for run in runs if run.env_id != env_id and needs_other(run)]

        def needs_other(run: RunRow) -> bool:
            if run.env_id is None:  # The server's variables have stood in, or no command has started it.
                return bool(run.used_variables and (run.finished_at or self._lacks_variables(run, None)))
            if run.env_id not in self._envs:
                return True
            return bool(env_id and (run.finished_at or self._lacks_variables(run, run.env_id)))

        def write(tx: Transaction) -> None:
            for run in find(tx):
                self._assign(tx, run, env_id, resume=resume)

        if await self._store.read(find):
            await self._store.transact(write)
            self._env_ids = {}
            self._announce_change()

    def _assign(self, tx: Transaction, run: RunRow, env_id: str | None, *, resume: bool) -> None:
        is_complete = not self._lacks_variables(run, env_id)
        tx.runs.set_env(run.id, env_id, is_waiting=bool(run.waits_for_env) and not is_complete)
        if resume and is_complete and run.waits_for_env and run.paused_at is not None:
            _add_command(tx, run.id, "resume", "a command has supplied the run's variables")

    def _lacks_variables(self, run: RunRow, env_id: str | None) -> bool:
        from warrener_services.gateway.runs.command_variables import list_unknown_variables

        context = self._envs.get(env_id or "")
        return bool(list_unknown_variables(run, None if context is None else context.variables))

    def find(self, env_id: str) -> CommandContext | None:
        """Return the variables with an ID, if they are known. They outlast their command while its runs need them."""
        return self._envs.get(env_id)

    async def get(self, run: RunId, report_wait: Callable[[str], None]) -> CommandContext | None:
        """Wait for the variables of a run's command, and return them, or `None` if no command has started the run."""
        has_waited = False
        while True:
            changed = self._changed
            env_id = await self._get_env_id(run)
            if env_id is None or env_id in self._envs:
                if has_waited:
                    report_wait("")
                return None if env_id is None else self._envs[env_id]
            has_waited = True
            report_wait(
                "the server has restarted, and lacks the environment variables of the run's command; "
                f"repeat that command, or use `warrener pause {run}` and then `warrener resume {run}`"
            )
            await changed.wait()

    async def find_permissions(self, run: RunId) -> FilePermissions | None:
        """Return the umask and the group of a run's command, if they are known."""
        context = self._envs.get(await self._get_env_id(run) or "")
        return None if context is None else context.permissions

    async def _get_env_id(self, run: RunId) -> str | None:
        if len(self._env_ids) > _MAX_CACHED_RUNS:
            self._env_ids = {}
        known = self._env_ids  # If `supply` replaces the cache meanwhile, the old result does not get into the new one.
        while run not in known:
            try:
                known[run] = await self._store.read(partial(_read_env_id, run))
            except StoreUnavailableError:
                await asyncio.sleep(_RETRY_DELAY_S)
        return known[run]

    def _announce_change(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()


async def start_command_envs(store: Store) -> CommandEnvStore:
    """Create the store for a server that is starting. The workers that the current task starts later will use it."""
    envs = CommandEnvStore(store)
    COMMAND_LOOKUP.set(envs)
    await envs.pause_runs()
    return envs


def _read_env_id(run: RunId, tx: Transaction) -> str | None:
    row = tx.runs.load([run]).get(run)
    return None if row is None else row.env_id


def _add_command(tx: Transaction, run: RunId, action: CommandAction, reason: str) -> None:
    tx.write(ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, action, datetime.now(UTC), reason)])))
