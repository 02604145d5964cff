"""Gives each call of a workflow function the fingerprint of the code and the data files that it can reach.

The call also gets the hidden argument `CODE_ARGUMENT`, which is no part of its key:

    parts       a short digest of each file, and of each `file:name` in it, from which a miss learns what has changed
    roots       the nodes of `warrener.sdk.watching.code_graph` at which the call starts, if the package has data files
    unread      the entries of `VARIABLES_ARGUMENT` that only other code reads, and that the key therefore leaves out
    files       the project's files that its code names; see `warrener.sdk.workflow_function.named_files`
    earlier     the fingerprint that version 0.3 has given to the function, for the reruns of its runs
"""

from __future__ import annotations

import hashlib
import re
import sys
import warnings
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import accumulate
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple

from warrener.sdk import variables
from warrener.sdk.code_references import unwrap
from warrener.sdk.conversion import get_module_name
from warrener.sdk.watching import code_graph
from warrener.sdk.watching.code_graph import CodeGraph
from warrener.sdk.watching.packaged_files import ProjectCopies
from warrener.sdk.workflow_function.named_files import find_named_files
from warrener.sdk.workflow_function.path_names import PathName, PathNames

_MAX_PARTS = 60
"""Each call stores its parts. With more definitions than this, a miss names only their files."""
_MAX_ROOTS = 1_000
_MAX_UNREAD_CHARS = 8_000
_PART_CHARS = 6


class Fingerprint(NamedTuple):
    """The `digest` for the field `fingerprint` of a call, and its `CODE_ARGUMENT`."""

    digest: str
    argument: dict[str, Any]


class Fingerprints:
    """Computes the fingerprints of the calls in one package.

    Args:
        graph: The package's graph.
        directory: The workflow's directory, if this host has it.
        read_file: Returns the content of a file in the package.

    Attributes:
        paths: Lists the other paths that the calls name.
    """

    def __init__(self, graph: CodeGraph, directory: str | None, read_file: Callable[[str], bytes]) -> None:
        self._graph = graph
        self._directory = directory
        self._packaged = {*graph.origins.values()}
        self.paths = PathNames(graph)
        self._read_file = read_file
        self._compiled: dict[str, CodeType | None] = {}
        self._copies = copies = ProjectCopies(graph, directory) if directory else None
        files = (node for node in graph.nodes if node.kind == code_graph.DATA)
        self._intact = {node.file: copies.get_version(node) for node in files if copies and not copies.is_changed(node)}
        """The project's files that have the packaged content. To open one later would count as the function's use."""
        self._has_data = any(node.kind in (code_graph.DATA, code_graph.STATE) for node in graph.nodes)
        self._reached: dict[frozenset[int], list[int]] = {}
        self._fingerprints: dict[frozenset[int], tuple[Fingerprint, list[code_graph.Node]]] = {}
        self._values: dict[frozenset[int], frozenset[int]] = {}
        self._in_variables: dict[tuple[str, str], frozenset[int]] = {}

    def find(self, code: Iterable[Any]) -> frozenset[int]:
        """Return the nodes for some functions, classes and modules. Those of libraries have none."""
        found = set[int]()
        for item in code:
            if isinstance(item, ModuleType):
                found.update(self._graph.find(get_module_name(item.__name__)))
                continue
            for one in (item,) if isinstance(item, type) else (item, unwrap(item)):
                module = get_module_name(str(getattr(one, "__module__", "")))
                qualname = str(getattr(one, "__qualname__", ""))
                if isinstance(one, FunctionType):  # A wrapper has the names of what it wraps.
                    home = get_module_name(str(one.__globals__.get("__name__")))
                    found.update(self._graph.names.get(f"{home}@{one.__code__.co_firstlineno}", ()))
                    if home == "__main__":  # The source of a notebook is not known.
                        found.update(self._find_imports(one.__code__))
                if "<" in qualname:  # It is pickled with what it uses, so only its own node is needed.
                    found.update(self._graph.names.get(f"{module}:", ()))
                elif qualname:
                    found.update(self._graph.find(f"{module}:{qualname}"))
        return frozenset(found)

    def _find_imports(self, code: Any) -> Iterable[int]:
        for name in code.co_names:
            yield from self._graph.find(name)
        for constant in code.co_consts:
            yield from self._find_imports(constant) if hasattr(constant, "co_names") else ()

    def find_task(self, function: Any, pickled: Iterable[Any]) -> frozenset[int]:
        """Return the nodes for the function of a task, and for the code that has been `pickled` with it."""
        if get_module_name(str(unwrap(function).__module__)) not in self._graph.names:
            return frozenset(self._graph.names[code_graph.EVERYTHING])
        return self.find([function, *pickled])

    def list_later_imports(self, roots: frozenset[int]) -> Iterator[CodeType]:
        """Yield the code of the modules that a call can reach, and that this process has not imported."""
        for file in {self._graph.nodes[number].file for number in self._reach(roots)}:
            module = file.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
            if file.endswith(".py") and module not in sys.modules and module != get_module_name("__main__"):
                if file not in self._compiled:
                    self._compiled[file] = None
                    with suppress(SyntaxError, ValueError), warnings.catch_warnings():  # The task reports these.
                        warnings.simplefilter("ignore")
                        self._compiled[file] = compile(self._read_file(file), file, "exec", dont_inherit=True)
                yield from filter(None, [self._compiled[file]])

    def add_variables(self, roots: frozenset[int], digests: Mapping[str, str]) -> frozenset[int]:
        """Add the classes and functions in the variables that a call reads. `digests` is its `VARIABLES_ARGUMENT`."""
        reached = {*self._reach(roots)}
        pending = {name: digest for name, digest in digests.items() if ":" in name}
        while readable := [name for name in pending if self._is_readable(name, reached)]:
            found = frozenset[int]().union(*(self._find_in_variable(name, pending.pop(name)) for name in readable))
            if found - reached:
                roots |= found - reached
                reached = {*self._reach(roots)}
        return roots

    def list_unread(self, roots: frozenset[int], digests: Mapping[str, str]) -> list[str]:
        """Return the variables that a call gets only in case its arguments need them, although they do not."""
        reached = {*self._reach(roots)} if digests else set()
        unread = sorted(name for name in digests if ":" in name and not self._is_readable(name, reached))
        sizes = accumulate(len(ascii(name)) for name in unread)
        return unread[: sum(size <= _MAX_UNREAD_CHARS for size in sizes)]

    def _is_readable(self, variable: str, reached: set[int]) -> bool:
        module, _, path = variable.partition(":")
        definitions = self._graph.names.get(f"{module}:{path.partition('.')[0]}")
        if definitions is None:  # Importing a module makes it a variable of its package.
            return f"{module}.{path}" not in self._graph.names
        return not reached.isdisjoint(definitions)

    def _find_in_variable(self, name: str, digest: str) -> frozenset[int]:
        if (name, digest) not in self._in_variables:
            self._in_variables[name, digest] = frozenset()
            with suppress(LookupError):  # It has been deleted.
                self._in_variables[name, digest] = self.find(variables.compute_digest(variables.read(name), "").code)
        return self._in_variables[name, digest]

    def list_values(self, roots: frozenset[int] | None = None) -> frozenset[int]:
        """Return the classes and functions that the result of a call may contain, by default of any call."""
        if roots is None:
            return frozenset(self._graph.names[code_graph.VALUES])
        if roots not in self._values:
            nodes = self._graph.nodes
            if self._graph.names[code_graph.EVERYTHING][0] in self._reach(roots):
                self._values[roots] = frozenset(self._graph.names[code_graph.EVERYTHING])
            else:
                self._values[roots] = frozenset(n for n in self._reach(roots) if nodes[n].kind == code_graph.VALUE)
        return self._values[roots]

    def _reach(self, roots: frozenset[int]) -> list[int]:
        if roots not in self._reached:
            self._reached[roots] = self._graph.reach(roots)
        return self._reached[roots]

    def compute(self, roots: frozenset[int], *, is_cached: bool) -> Fingerprint:
        """Return the fingerprint of a call. That of a cached one also covers the files that the package lacks."""
        if roots not in self._fingerprints:
            reached = self._reach(roots)
            argument: dict[str, Any] = {"parts": self._list_parts(reached)}
            if self._has_data:
                argument["roots"] = self._summarize(roots)
            nodes = (self._graph.nodes[number] for number in reached)
            files = [node for node in nodes if node.kind in (code_graph.DATA, code_graph.LIVE)]
            self._fingerprints[roots] = Fingerprint(self._graph.compute_digest(reached), argument), files
        fingerprint, files = self._fingerprints[roots]
        if not (is_cached and (copies := self._copies)):
            return fingerprint
        others = [node for node in files if self._intact.get(node.file) != copies.get_version(node)]
        if not others:
            return fingerprint
        versions = {self._label(node.file): _hash(copies.get_version(node)) for node in others}
        parts = {label: version[:_PART_CHARS] for label, version in [*versions.items()][:_MAX_PARTS]}
        argument = {**fingerprint.argument, "parts": {**fingerprint.argument["parts"], **parts}}
        return Fingerprint(_hash(ascii([fingerprint.digest, versions])), argument)

    def find_files(
        self, names: Iterable[PathName], declared: Iterable[str] = (), *, is_cached: bool
    ) -> dict[str, list[str]]:
        """Return the result of `find_named_files` for the `paths` of a call."""
        return find_named_files(names, self._directory, self._packaged, declared, is_cached=is_cached)

    def _summarize(self, roots: Collection[int]) -> list[int]:
        """Return some roots, or the whole package if they would make the call large."""
        return sorted(roots) if len(roots) <= _MAX_ROOTS else self._graph.names[code_graph.EVERYTHING]

    def _list_parts(self, reached: Iterable[int]) -> dict[str, str]:
        files = defaultdict[str, str](str)
        definitions = defaultdict[str, str](str)
        nodes = (self._graph.nodes[number] for number in reached)
        for node in (node for node in nodes if node.digest and node.kind != code_graph.ORDER):
            files[self._label(node.file)] += node.digest
            if node.name:
                definitions[f"{self._label(node.file)}:{node.name}"] += node.digest
        parts = {**files, **definitions} if len(files) + len(definitions) <= _MAX_PARTS else files
        return {label: _hash(text)[:_PART_CHARS] for label, text in sorted(parts.items())[: 2 * _MAX_PARTS]}

    def _label(self, file: str) -> str:
        return re.sub(r"[^\w./ +-]", "?", self._graph.origins[file])[-150:]


def _hash(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()
