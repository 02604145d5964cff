"""Keeps a run from mixing its packaged code with other versions of the package's data files.

In the project, a module keeps its `__file__`, so it finds the project's data files and not their packaged copies. A job
therefore compares the two, and fails if somebody else has changed the file:

- When Python opens a file, which an audit event announces.
- Before and after the call, for the files that its code may give to a compiled library or to another program.

A file that the code itself writes, such as a watermark, is its *own*, and is not compared. Most such files are known
from the source. The site remembers the others when a job writes them, for as long as the modules stay the same.

A program that has not been restarted since a `git pull` packages an earlier version on purpose, so packaging again
would not help. In its jobs, `open` reads the packaged copy of a changed file. Any other way to read it still fails.
"""

from __future__ import annotations

import builtins
import io
import json
import os
from collections.abc import Callable, Iterable
from contextlib import suppress
from os import stat  # Later, `os.stat` reports each call as a use of the file.
from typing import Any, NoReturn, cast

from warrener.sdk.encoding import CODE_ARGUMENT, VALUE
from warrener.sdk.job_protocol import JobRequest
from warrener.sdk.watching import code_graph
from warrener.sdk.watching.audit_events import is_watched, replace_function, unwatched
from warrener.sdk.watching.code_graph import CodeGraph, Node
from warrener.sdk.watching.write_log import (
    CREATED,
    READ,
    SPAWNED,
    STILL_OPEN,
    UPDATED,
    WriteLog,
    append_lines,
    read_lines,
)

GRAPH_FILE = ".graph.json"
"""The file of a code package with its `CodeGraph`. Packages of version 0.3 have none."""
DATA_MARKER_FILE = ".has-data"
"""A code package has this empty file if it has data files. The jobs of other packages need not read its graph."""
EARLIER_MARKER_FILE = ".is-earlier"
"""A code package has this empty file if its project already had a later version when it was built."""
OWN_FILES_DIR = "own-files"
"""The directory of a site with the files that jobs have been seen to write, for each workflow directory."""
_MAX_REPORTED_FILES = 50
_PROGRAM_SUFFIXES = (".sql", ".sh", ".r", ".jl", ".j2", ".jinja", ".jinja2")
"""A child process that is given such a file executes it, so it is not the one who has changed it."""


def load_graph(code_dir: str) -> CodeGraph | None:
    """Return the graph of an installed package, if it has one."""
    with suppress(FileNotFoundError), open(os.path.join(code_dir, GRAPH_FILE), "rb") as file:
        return CodeGraph(json.load(file))
    return None


_copy_finders: list[Callable[[str], str | None]] = []


def _redirect_reads(find_copy: Callable[[str], str | None]) -> None:
    """Let `open` read the file that a function returns for a path, if any. This replaces the previous function."""
    original = builtins.open

    def open_copy(file: Any, mode: str = "r", *args: Any, **kwargs: Any) -> Any:
        if isinstance(file, (str, bytes, os.PathLike)) and not mode.strip("rbt"):
            file = _copy_finders[0](os.fsdecode(file)) or file
        return original(file, mode, *args, **kwargs)

    is_first = not _copy_finders
    _copy_finders[:] = [find_copy]
    if is_first:
        builtins.open = replace_function(io, "open", open_copy)


class ProjectCopies:
    """Compares the data files of a package with those in the workflow's `directory`."""

    def __init__(self, graph: CodeGraph, directory: str) -> None:
        self._origins = graph.origins
        self._directory = directory
        self._digests: dict[tuple[str, str], str] = {}

    def locate(self, node: Node) -> str:
        """Return the real path of a data file in the project."""
        return os.path.realpath(os.path.join(self._directory, self._origins[node.file]))

    def get_version(self, node: Node) -> str:
        """Return a text that changes whenever a data file is written, or nothing if the file is missing."""
        with suppress(OSError):
            stats = stat(os.path.join(self._directory, self._origins[node.file]))
            return f"{stats.st_ino} {stats.st_size} {stats.st_mtime_ns} {stats.st_ctime_ns}"
        return ""

    def is_changed(self, node: Node) -> bool:
        """Return whether the project lacks the content with which a data file was packaged."""
        key = node.file, self.get_version(node)
        if key not in self._digests:
            import hashlib

            digest = hashlib.sha256()
            with suppress(OSError), open(self.locate(node), "rb") as file:
                while chunk := file.read(1 << 20):
                    digest.update(chunk)
            self._digests[key] = digest.hexdigest() if key[1] else ""
        return self._digests[key] != node.digest


class PackagedFiles:
    """Watches how one call, or a workflow function, uses the data files of its package.

    Args:
        request: The description of the job.
        refuse: Fails the job with a message, and without a retry.
    """

    def __init__(self, request: JobRequest, refuse: Callable[[str], NoReturn]) -> None:
        self._request = request
        self._refuse = refuse
        self._by_path: dict[str, Node] = {}
        self._basenames: set[str] = set()
        self._covered: set[str] = set()
        """The files that are a part of the call's fingerprint."""
        self._unseen: dict[str, Node] = {}
        self._updated: set[str] = set()
        self._versions: dict[str, str] = {}
        """What the files that the call may use were like when they were compared."""
        self._opened: dict[str, Node] = {}
        self._read_by_call: set[str] = set()
        self._own: set[str] = set()
        self._has_spawned = False
        self._is_in_project = not request["is_private"]
        roots = request["kwargs"].get(CODE_ARGUMENT, {}).get(VALUE, {}).get("roots")
        self._is_earlier = os.path.exists(os.path.join(request["code"], EARLIER_MARKER_FILE))
        if self._is_earlier and roots is None and not request.get("is_workflow_function"):
            roots = []  # It is a call of an `Executor`.
        is_compared = roots is not None or request.get("is_workflow_function")
        has_data = is_compared and os.path.exists(os.path.join(request["code"], DATA_MARKER_FILE))
        if has_data and (graph := load_graph(request["code"])) is not None:
            self._load(graph, roots)
            if self._is_earlier and self._is_in_project:
                _redirect_reads(self._find_copy)

    def _find_copy(self, path: str) -> str | None:
        """Return the packaged copy of a file of the project, if somebody else has changed that."""
        if os.path.basename(path) not in self._basenames or not is_watched():
            return None
        with unwatched():
            node = self._by_path.get(os.path.realpath(path))
            if node is None or node.file in self._own or not self._copies.is_changed(node) or self._find_own(node):
                return None
        return os.path.join(self._request["code"], node.file)

    def _load(self, graph: CodeGraph, roots: list[int] | None) -> None:
        request = self._request
        self._graph = graph
        self._copies = ProjectCopies(graph, request["directory"] or "")
        files = {node.file: node for node in graph.nodes if node.kind in (code_graph.DATA, code_graph.STATE)}
        for name, node in files.items():
            self._basenames.add(os.path.basename(name))
            self._by_path[os.path.realpath(os.path.join(request["code"], name))] = node
            if self._is_in_project:
                self._by_path[self._copies.locate(node)] = node
        self._own = {name for name, node in files.items() if node.kind == code_graph.STATE}
        if roots is None:
            reached = graph.reach(graph.find(request["function"]), enters_tasks=False)
        else:
            reached = graph.reach(roots)
        for node in (graph.nodes[number] for number in reached if graph.nodes[number].file in files):
            if node.kind == code_graph.DATA:
                self._covered.add(node.file)
            elif node.kind in (code_graph.UNSEEN_READ, code_graph.UNSEEN_UPDATE):
                self._unseen[node.file] = files[node.file]
                self._updated.update([node.file] if node.kind == code_graph.UNSEEN_UPDATE else ())

    def start(self) -> None:
        """Compare the files that the code may read unseen."""
        for node in self._unseen.values():
            self._compare(node)

    def note_use(self, path: str, use: str, is_importing: Callable[[], bool]) -> None:
        """Handle a use from `warrener.sdk.watching.write_log` that Python is about to make of a path."""
        if use == SPAWNED:
            self._has_spawned = True
        elif os.path.basename(path) in self._basenames and (node := self._by_path.get(path := os.path.realpath(path))):
            is_in_project = self._is_in_project and path == self._copies.locate(node)
            if use in (READ, UPDATED):
                self._read_by_call.update(() if is_importing() else [node.file])
                if is_in_project:
                    self._compare(node)
                    self._opened[node.file] = node
                    self._updated.update([node.file] if use == UPDATED else ())
            elif is_in_project and use != CREATED:
                self._adopt(node)

    def settle(self) -> None:
        """Decide who has changed the files that have changed while the code was running."""
        for name, node in {**self._unseen, **self._opened}.items() if self._is_in_project else ():
            if name in self._own or self._copies.get_version(node) == self._versions.get(name):
                continue
            is_programs_file = (
                self._has_spawned and name in self._unseen and not name.lower().endswith(_PROGRAM_SUFFIXES)
            )
            if name in self._updated or is_programs_file:
                self._adopt(node)
            elif name not in self._opened:  # Otherwise the code has read it when it was still right.
                self._compare(node)

    def list_uncovered(self, inputs: Iterable[str]) -> list[str]:
        """Return the first few paths that the call may have read, and that neither its key nor its `inputs` cover."""
        names = {*self._read_by_call, *self._unseen} - (self._covered - self._own)
        return sorted({self._graph.origins[name] for name in names}.difference(inputs))[:_MAX_REPORTED_FILES]

    def _compare(self, node: Node) -> None:
        if not self._is_in_project or node.file in self._own:
            return
        version = self._copies.get_version(node)
        is_call_at_work = node.file in self._updated and node.file in self._versions
        if not is_call_at_work and self._copies.is_changed(node) and not self._find_own(node):
            path = self._graph.origins[node.file]
            advice = "deploy or run the workflow again (for a rerun, add --with)"
            advice = "restart the program that has submitted the work" if self._is_earlier else advice
            self._refuse(
                f"{path} has been {'changed' if version else 'removed'} since the workflow's code was packaged, and a "
                f"run uses only one version of its code; {advice}, "
                "or, if the file is live data, list it in .warrenerignore first"
            )
        self._versions.setdefault(node.file, version)

    def _find_own(self, node: Node) -> bool:
        """Return whether a job with the same code has written a file, or is writing it."""
        writes = WriteLog(self._request["journal"]).load().by_path if self._request["journal"] else {}
        stamps = [write.stamp for write in writes.get(self._copies.locate(node), ())]
        if self._is_recorded(node) or any(stamp != STILL_OPEN for stamp in stamps):
            self._adopt(node)
        elif stamps:  # A call that has connected to a database may only be reading it, so nothing is recorded.
            self._own.add(node.file)
        return node.file in self._own

    def _adopt(self, node: Node) -> None:
        if node.file not in self._own:
            self._own.add(node.file)
            with suppress(OSError):  # A container cannot reach the site.
                append_lines(self._locate_record(), () if self._is_recorded(node) else [self._identify(node)])

    def _is_recorded(self, node: Node) -> bool:
        records: Iterable[Any] = ()
        with suppress(OSError):
            records = read_lines(self._locate_record())
        return self._identify(node) in records

    def _identify(self, node: Node) -> list[str]:
        return [self._graph.version, node.file]

    def _locate_record(self) -> str:
        import hashlib

        name = hashlib.sha256(os.fsencode(os.path.realpath(cast("str", self._request["directory"])))).hexdigest()[:32]
        return os.path.join(self._request["site"], OWN_FILES_DIR, name)
