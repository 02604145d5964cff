"""The interfaces of stores, and of the hosts on which jobs get their files."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Callable, Collection, Mapping, Sequence
from contextvars import ContextVar
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, Protocol

from warrener.core.closeable import AsyncCloseable
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.directory_store import DirectoryStore, StoredContent
from warrener.files.manifest import Entry, Manifest
from warrener.files.workspace import CollectedOutputs, FailedOutputs, WorkspacePlan
from warrener.fs.site_layout import SiteLayout
from warrener.model.ids import AttemptRef

MAX_SCRIPT_BYTES = 1024 * 1024
"""A larger script is not kept with its run, and an upload's larger file is a script only if its suffix says so."""

if TYPE_CHECKING:
    from warrener.core.doctor_findings import DoctorFinding
    from warrener.messages.dispatches import RunSite

WaitReporter = Callable[[str], None]
"""Receives a message for users about what an attempt is waiting for."""
ProgressReporter = Callable[[int], None]
"""Receives the number of bytes that have been transferred since its last call."""


def ignore_wait(_reason: str) -> None:
    """Stand for the `WaitReporter` of a caller that has nobody to tell."""


wait_reporter: ContextVar[WaitReporter] = ContextVar("wait_reporter", default=ignore_wait)
"""Tells users why a store or a host keeps the current asyncio task waiting. `SiteFiles.open` sets it."""


class LoggedWait(str):
    """A message for a `WaitReporter` that also belongs in the attempt's log."""

    __slots__ = ()


class TargetOutage(str):
    """A message for a `WaitReporter` that says that the job's own target cannot be reached."""

    __slots__ = ()


class MissingContentError(TaskFailedError):
    """The outputs of upstream tasks are in no store. `tasks` has their numbers, and the scheduler decides what to do.

    `name` is the path of one of them. It is empty if their manifests are missing.
    """

    def __init__(self, name: str, tasks: Collection[int]) -> None:
        super().__init__(FailureCause.MISSING, name or "an upstream output")
        self.tasks = sorted(tasks)


class UploadedFiles(NamedTuple):
    """The files that a client has uploaded for a workflow's tasks.

    Attributes:
        manifest: The files, and the directories that have been uploaded completely.
        scripts_dir: A directory that has those of them that are scripts or Python modules.
    """

    manifest: Manifest
    scripts_dir: Path


class ContentStore(Protocol):
    """Keeps the contents of one project's files by key. A key starts with the SHA-256 digest of its content.

    Content becomes visible only when it is complete and verified, and damaged content counts as missing. A method
    waits while the store is temporarily unreachable, and raises `OSError` for any other problem.
    """

    @property
    def name(self) -> str:
        """Identifies the store in manifests. It is empty for the directory of the worker's own site."""
        ...

    async def find_missing(self, keys: Collection[str]) -> set[str]:
        """Return the keys that the store does not have."""
        ...

    async def put(self, files: Mapping[str, Path], on_progress: ProgressReporter) -> None:
        """Store local files by key. Raise `DigestMismatchError` if one does not match, which is then not stored."""
        ...

    async def get(self, keys: Collection[str], into: DirectoryStore, on_progress: ProgressReporter) -> set[str]:
        """Copy contents into a local store, and return the keys of those that are missing."""
        ...

    async def list_contents(self) -> Sequence[StoredContent]:
        """Return everything that the store has."""
        ...

    async def delete(self, keys: Collection[str]) -> None:
        """Delete contents, if they exist."""
        ...


class Storage(AsyncCloseable, ABC):
    """A location in an object store, which has a store for each project. The scheme of its URL selects the plug-in.

    A request waits while the server is unreachable or full, or refuses the credentials. If the `wait_reporter` is
    `ignore_wait`, nobody would learn of that, so it raises `OSError` as for any other problem.

    Args:
        url: The location, which is also the name of its stores.
        is_optional: Whether only a manifest names the location, and no setting. If the credentials are refused or
            the bucket does not exist, its contents then count as missing.
    """

    def __init__(self, url: str, *, is_optional: bool = False) -> None:
        self.url = url
        self.is_optional = is_optional

    @abstractmethod
    def get_store(self, project: str) -> ContentStore:
        """Return the store of a project."""

    @abstractmethod
    async def find_sizes(self, project: str, keys: Collection[str]) -> dict[str, int]:
        """Return the sizes in bytes of those contents that a project has. The collector then counts them as new."""

    @abstractmethod
    def read_content(self, project: str, key: str, start: int) -> AsyncGenerator[bytes]:
        """Yield a content from an offset, without verifying it. Raise `FileNotFoundError` if it is missing."""

    @abstractmethod
    async def list_projects(self) -> Sequence[str]:
        """Return the projects whose stores have any content."""

    @abstractmethod
    async def read(self, name: str) -> bytes | None:
        """Return the small object with a relative path, or None if it does not exist."""

    @abstractmethod
    async def write(self, name: str, content: bytes) -> None:
        """Create or replace a small object outside the stores."""


class AbsoluteInputs(NamedTuple):
    """The paths that a job reads in place on its host.

    Attributes:
        declared: The absolute paths and patterns in its `inputs`, which must exist.
        named: The absolute paths that its command names. Only readable files count, and directories of moderate
            size if the path ends with `/`.
        is_fast: Whether the size and modification time of a file stand for its content.
        used: The absolute paths and patterns that a function's code names; see
            `warrener.sdk.workflow_function.named_files`.
    """

    declared: Sequence[str]
    named: Sequence[str]
    is_fast: bool = False
    used: Sequence[str] = ()


class Program(NamedTuple):
    """The digest of a program's file, and the environment in whose `bin` directory it was found, if any."""

    digest: str
    environment: str


class JobHost(Protocol):
    """The file system on which a target's jobs work. Each method does what that of `Workspace` does, on that host.

    Attributes:
        site: Warrener's directories there.
        name: The name by which users reach the host.
        is_local: Whether it is the worker's own file system, so that jobs can see the workflow's directory.
    """

    site: SiteLayout
    name: str
    is_local: bool

    def get_store(self, project: str) -> ContentStore:
        """Return the store from which `fill` takes contents, and into which `collect` puts them."""
        ...

    async def inspect(self, project: str, inputs: AbsoluteInputs) -> Sequence[Entry]:
        """Return the files at absolute paths. Raise `TaskFailedError` if a declared one is missing or not allowed."""
        ...

    async def hash_programs(
        self, names: Sequence[str], path: str, setup: Sequence[str], first_dir: str = ""
    ) -> dict[str, Program]:
        """Return the programs that a job would find; see `warrener.targets.programs`."""
        ...

    async def list_packages(self, prefix: str, *, with_sources: bool) -> dict[str, str]:
        """Return the packages of an environment; see `warrener.targets.packages`."""
        ...

    async def fill(self, ref: AttemptRef, project: str, plan: WorkspacePlan) -> set[str]:
        """Prepare an attempt's directory. Only a local host may use the `source` of an entry."""
        ...

    async def collect(self, ref: AttemptRef, project: str) -> CollectedOutputs:
        """Store the outputs of a successful job."""
        ...

    async def keep_failed(self, ref: AttemptRef, project: str, tails: Collection[str]) -> FailedOutputs:
        """Keep what a failed job has written."""
        ...

    async def remove(self, ref: AttemptRef) -> None:
        """Remove an attempt's directory, if it exists."""
        ...


class RemoteJobHost(JobHost, Protocol):
    """A host that has data of its own, and whose store only its job worker can reach. See `warrener.files.relay`."""

    async def match_paths(self, pattern: str) -> list[str]:
        """Return the paths that match an absolute pattern. Raise `TaskFailedError` if one is not allowed."""
        ...

    async def locate(self, project: str, keys: Sequence[str]) -> dict[str, str]:
        """Return the path of each content that the host's store has, after verifying it."""
        ...

    async def add_host_files(self, project: str, entries: Sequence[Entry]) -> None:
        """Copy the file at the `source` of each entry into the host's store. Raise `OSError` if one does not match."""
        ...


class OtherSites(AsyncCloseable, Protocol):
    """The sites in `WARRENER_OTHER_SITES`, which have the files of a worker's cross-site jobs."""

    def open_store(self, project: str, site: RunSite, origin: str = "") -> ContentStore | None:
        """Return a project's store at a site, with the name `site:SITE`, or None if that site is not listed.

        With `origin`, its `get` also finds the contents that have stayed in the store with that name, on one of that
        site's job hosts. Its methods raise `TaskFailedError` if the site is not the expected one, or stays unreachable.
        """
        ...

    async def check(self) -> Sequence[DoctorFinding]:
        """Check the access to each of the sites."""
        ...
