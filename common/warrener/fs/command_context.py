"""What the jobs of a personal server inherit from the command that started their run.

A client imports this module before it starts a server, so it imports only the standard library.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, NamedTuple, Protocol

from warrener.core.system.process_settings import get_umask, read_process_settings
from warrener.fs.permissions import FilePermissions, use_permissions

if TYPE_CHECKING:
    from warrener.model.ids import RunId


class CommandContext(NamedTuple):
    """The settings that a child of a command would inherit. All of them can be written as JSON.

    Attributes:
        variables: The environment variables.
        umask: The umask.
        group: The effective group ID.
        process_settings: The result of `read_process_settings`, which is valid only on the command's host.
    """

    variables: Mapping[str, str]
    umask: int
    group: int
    process_settings: Sequence[str]

    @classmethod
    def read(cls) -> CommandContext:
        """Return the context of this process."""
        return cls(dict(os.environ), get_umask(), os.getegid(), read_process_settings())

    @property
    def permissions(self) -> FilePermissions:
        return FilePermissions(self.umask, self.group)


class CommandLookup(Protocol):
    """Gives workers the contexts that a personal server has received."""

    async def get(self, run: RunId, report_wait: Callable[[str], None]) -> CommandContext | None:
        """Wait for the context of a run's command, and return it, or `None` if no command has started the run."""

    async def find_permissions(self, run: RunId) -> FilePermissions | None:
        """Return the permissions of a run's command. There are none if a restart has lost them."""


COMMAND_LOOKUP: ContextVar[CommandLookup | None] = ContextVar("command_lookup", default=None)
"""A personal server sets this for the workers in its process. A fleet's workers never see a command's context."""


@asynccontextmanager
async def use_command_permissions(commands: CommandLookup | None, run: RunId) -> AsyncIterator[None]:
    """Create files with the umask and the group of a run's command, if they are known."""
    with use_permissions(None if commands is None else await commands.find_permissions(run)):
        yield
