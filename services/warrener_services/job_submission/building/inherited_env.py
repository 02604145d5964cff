"""Determines the variables and settings that a job inherits: those of its run's command, or else the worker's."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager
from pathlib import Path

from warrener.fs.command_context import COMMAND_LOOKUP, CommandContext, use_command_permissions
from warrener.fs.project_environment import activate, find_inactive_venv
from warrener.messages.dispatches import Dispatch
from warrener.targets.host_checks import get_base_env

_BATCH_SYSTEM_PATTERN = re.compile(
    r"(?:SLURM|SGE|_CONDOR)_.*|NSLOTS|TMPDIR|HOSTNAME|XDG_RUNTIME_DIR|\w+_VISIBLE_DEVICES"
)


class InheritedEnv:
    """Provides the variables that jobs inherit.

    Args:
        inherit_all: The setting `inherit_env`. If it is false, jobs inherit only a few variables such as `PATH`.
        is_remote: Whether jobs run on another host, where they get that host's variables instead.
    """

    def __init__(self, *, inherit_all: bool = False, is_remote: bool = False) -> None:
        self._inherit_all = inherit_all
        self._is_remote = is_remote
        self._own = {} if is_remote else get_base_env(inherit_all=inherit_all)
        self._lookup = COMMAND_LOOKUP.get()

    async def get(self, dispatch: Dispatch, report_wait: Callable[[str], None]) -> Mapping[str, str]:
        """Return the variables that an attempt's job inherits.

        After a restart of the server, this waits until a command supplies them again. Do not call it for a job that is
        already running.
        """
        command = await self.get_command(dispatch, report_wait)
        return self.select(None if command is None else command.variables)

    async def get_command(self, dispatch: Dispatch, report_wait: Callable[[str], None]) -> CommandContext | None:
        """Return the context of the command that started an attempt's run, for a job on this host. See `get`."""
        if self._lookup is None or self._is_remote:
            return None
        return await self._lookup.get(dispatch.run, report_wait)

    async def find_umask(self, dispatch: Dispatch) -> int | None:
        """Return the umask of that command, if it is known. Unlike the rest, it applies on every host."""
        permissions = None if self._lookup is None else await self._lookup.find_permissions(dispatch.run)
        return None if permissions is None else permissions.umask

    def use_permissions(self, dispatch: Dispatch) -> AbstractAsyncContextManager[None]:
        """Return a context in which the worker creates an attempt's files as the command of its run would."""
        return use_command_permissions(self._lookup, dispatch.run)

    def select(self, command_env: Mapping[str, str] | None) -> Mapping[str, str]:
        """Return what jobs inherit if their run's command has these variables, or if no command has started it."""
        if command_env is None or self._is_remote:
            return self._own
        return get_base_env(command_env, inherit_all=self._inherit_all)

    def select_overrides(self, variables: Mapping[str, str]) -> Mapping[str, str]:
        """Return what turns the worker's variables, which an `EnvironmentProvidingTarget` passes on, into these."""
        changed = {
            name for name, _ in variables.items() ^ self._own.items() if not _BATCH_SYSTEM_PATTERN.fullmatch(name)
        }
        overrides = {name: variables[name] for name in changed & variables.keys()}
        if variables and (unset := changed - variables.keys()):
            overrides["WARRENER_UNSET_ENV"] = " ".join(sorted(unset))
        return overrides


def activate_project(inherited: Mapping[str, str], directory: str | None) -> Mapping[str, str]:
    """Return a job's variables with its project's `.venv`, unless another environment is activated.

    Only a personal server does this, and only for jobs on its own host. The others inherit nothing.
    """
    if directory is None or not inherited:
        return inherited
    return activate(inherited, find_inactive_venv(Path(directory), inherited))
