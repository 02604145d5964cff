"""The graph of what the code in a package can reach, from which each call gets its fingerprint.

A node is a top-level statement, a nested function, or a data file. `warrener.packaging.reachability` builds the graph,
and stores it in the package's catalog. A call starts at its function, and at the classes and functions in its arguments
and variables. Its fingerprint is a digest of the nodes that it can reach from there.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

# The kinds of nodes. Other code has none.
TASK = "task"
VALUE = "value"
"""A class, or a function that is not only called. A task that can reach it may return it."""
ORDER = "order"
"""Marks where a module imports another that has effects. It comes and goes with edits to that other module."""
DATA = "data"
STATE = "state"
"""A data file that the code itself writes. Its content is no part of the code's version."""
LIVE = "live"
"""A data file that is too large for the package."""
UNSEEN_READ = "read"
"""Stands for a use of a data file by a reader that Python's audit events may not show."""
UNSEEN_UPDATE = "update"
"""The same, if that reader may also change the file."""

EVERYTHING = "*"
VALUES = "*values"
IMPORTS = "*imports"
"""The names in a graph for all of its nodes, for those of the kind `VALUE`, and for the calls that imports make."""


class Node(NamedTuple):
    """A part of a package.

    Attributes:
        file: The name of its file in the package.
        name: The name that it defines, if any.
        digest: The digest of its content. It is empty for a node that only leads to others.
        edges: The numbers of the nodes that it uses.
        kind: One of the kinds above, or nothing.
    """

    file: str
    name: str
    digest: str
    edges: list[int]
    kind: str


class CodeGraph:
    """The field `graph` of a catalog.

    Attributes:
        nodes: The nodes. Those of a file are in their order there.
        names: The nodes for `module:name`, for a nested function as `module@line`, for a whole `module`, and for what
            importing it executes as `module:`.
        origins: The path of each file, from the workflow's directory.
        version: The digest of all modules.
        paths: The number of a node, a use and a pattern for each path that the code may use unseen.
        definitions: The patterns in the definition of each variable `module:name`.
        bodies: The nodes that define a function or a class.
    """

    def __init__(self, fields: Mapping[str, Any]) -> None:
        self.nodes = [Node(*node) for node in fields["nodes"]]
        self.names: dict[str, list[int]] = fields["names"]
        self.origins: dict[str, str] = fields["origins"]
        self.version: str = fields["version"]
        self.paths: list[tuple[int, str, str]] = fields["paths"]
        self.definitions: dict[str, list[str]] = fields["definitions"]
        self.bodies = frozenset[int](fields["bodies"])

    def find(self, name: str, line: int = 0) -> list[int]:
        """Return the nodes for a module, or for `module:qualname`, which may be a function that starts at a `line`."""
        module, _, qualname = name.partition(":")
        if module not in self.names:
            return []
        found = self.names.get(f"{module}@{line}")
        if not found and qualname:
            found = self.names.get(f"{module}:{qualname.partition('.')[0]}")
        return [*(found or self.names[module]), *self.names[f"{module}:"]]

    def reach(self, roots: Iterable[int], *, enters_tasks: bool = True) -> list[int]:
        """Return some nodes, and all that they use directly or not, in order."""
        return sorted(self._follow(roots, lambda _, target: enters_tasks or self.nodes[target].kind != TASK))

    def reach_executed(self, roots: Iterable[int]) -> tuple[set[int], set[int]]:
        """Return the nodes that a call may execute, and those that the imports of their modules may execute.

        Unlike `reach`, this leaves out the functions and classes that an import merely defines.
        """
        imports = {number for name, numbers in self.names.items() if name.endswith(":") for number in numbers}

        def is_executed(source: int, target: int) -> bool:
            return self.nodes[target].kind != TASK and not (source in imports and target in self.bodies)

        by_call = self._follow(roots, lambda source, _: source not in imports)
        return by_call, self._follow(by_call & imports, is_executed)

    def _follow(self, roots: Iterable[int], is_followed: Callable[[int, int], bool]) -> set[int]:
        found = {*roots}
        pending = [*found]
        while pending:
            source = pending.pop()
            for number in self.nodes[source].edges:
                if number not in found and is_followed(source, number):
                    found.add(number)
                    pending.append(number)
        return found

    def compute_digest(self, numbers: Iterable[int]) -> str:
        """Return the digest of the content of some nodes, which are in order."""
        import hashlib

        nodes = sorted((self.nodes[number] for number in numbers), key=lambda node: node.file)
        return hashlib.sha256(ascii([(node.file, node.digest) for node in nodes if node.digest]).encode()).hexdigest()
