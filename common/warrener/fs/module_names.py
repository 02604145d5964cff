"""Says what the global names of some local modules refer to, through any imports. Nothing is imported or run."""

from __future__ import annotations

import ast
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from warrener.fs.python_imports import LocalModule, list_with_parents

FunctionNode = ast.FunctionDef | ast.AsyncFunctionDef
Comprehension = ast.ListComp | ast.SetComp | ast.DictComp | ast.GeneratorExp
_SCOPES = FunctionNode | ast.Lambda | ast.ClassDef | Comprehension
_NAMED_BINDERS = FunctionNode | ast.ClassDef | ast.ExceptHandler | ast.MatchAs | ast.MatchStar | ast.MatchMapping
_MAX_ATTRIBUTES = 30


class Import(NamedTuple):
    """One name of an import statement, which binds `name` to the `attributes` of `module`, and executes `executed`."""

    name: str
    module: str
    attributes: tuple[str, ...]
    executed: str


class Definition(NamedTuple):
    """A top-level statement that binds a name, or one import there, with the `attributes` that are taken from it."""

    module: str
    node: ast.AST
    attributes: tuple[str, ...]


class Target(NamedTuple):
    """What a name with some attributes may refer to.

    Attributes:
        definitions: The statements that may bind it, without the imports on the way.
        imports: Those imports.
        modules: The local modules, if it is a module itself.
        external: Its full names, if it comes from a library or is built in.
    """

    definitions: list[Definition]
    imports: list[ast.AST]
    modules: list[str]
    external: list[str]

    def get_only_definition(self) -> Definition | None:
        """Return the statement that defines it, if nothing else can."""
        return self.definitions[0] if len(self.definitions) == 1 and not (self.modules or self.external) else None


NO_TARGET = Target([], [], [], [])


@dataclass
class Module:
    """A local module.

    Attributes:
        package: Where its relative imports start.
        bindings: The top-level statements that bind each name, apart from plain imports.
        imports: The imports outside its functions by name, each with its `ast.alias` or its enclosing statement.
    """

    name: str
    path: str
    package: str
    tree: ast.Module
    bindings: dict[str, list[ast.AST]] = field(default_factory=lambda: defaultdict(list))
    imports: dict[str, list[tuple[ast.AST, Import]]] = field(default_factory=lambda: defaultdict(list))

    @property
    def file(self) -> str:
        """Its name in a code package."""
        return self.name.replace(".", "/") + ("/__init__.py" if self.package == self.name else ".py")

    def iter_imports(self, statement: ast.AST) -> Iterator[tuple[ast.alias, Import]]:
        """Yield the names of a statement, if it is an import."""
        if isinstance(statement, ast.Import):
            for alias in statement.names:
                bound = alias.name if alias.asname else alias.name.partition(".")[0]
                yield alias, Import(alias.asname or bound, bound, (), alias.name)
        elif isinstance(statement, ast.ImportFrom):
            parents = self.package.split(".") if self.package and statement.level else []
            base = ".".join(filter(None, [*parents[: len(parents) - statement.level + 1], statement.module]))
            for alias in statement.names:
                full = f"{base}.{alias.name}"
                source, attributes = (full, ()) if base == self.name else (base, (alias.name,))
                yield alias, Import(alias.asname or alias.name, source, attributes, full)


class ModuleNames:
    """The names of all local modules of a package.

    Attributes:
        modules: The modules by name.
        local: Their names, and those of the packages without an `__init__.py` that contain them.
    """

    def __init__(self, modules: Mapping[str, LocalModule], trees: Mapping[str, ast.Module]) -> None:
        self.local = {parent for name in modules for parent in list_with_parents(name)}
        self.modules = dict[str, Module]()
        for name in sorted(modules):
            package = name if modules[name].is_package else name.rpartition(".")[0]
            module = self.modules[name] = Module(name, str(modules[name].path), package, trees[name])
            for statement in (one for one in module.tree.body if not is_main_block(one)):
                for node in iter_scope([statement]):
                    for alias, imported in module.iter_imports(node):
                        module.imports[imported.name].append((alias if node is statement else statement, imported))
                for bound in list_bound_names([statement]):
                    module.bindings[bound].append(statement)
            module.bindings["__doc__"] += module.tree.body[:1] if ast.get_docstring(module.tree) else []

    def resolve_global(self, module: str, chain: Sequence[str]) -> Target:
        """Return what a global name with some attributes, such as `np.linalg.norm`, means in a module."""
        target = self.resolve(module, chain)
        return target if any(target) else Target([], [], [], [".".join(("builtins", *chain))])

    def resolve(self, module: str, attributes: Sequence[str]) -> Target:
        """Return what some attributes of a module, which need not be local, refer to."""
        target = Target([], [], [], [])
        pending = [(module, tuple(attributes))]
        for name, chain in pending:  # The list grows.
            if name not in self.local:
                target.external.append(".".join((name, *chain)))
            elif not chain:
                target.modules.append(name)
            else:
                steps = self._look_up(name, chain[0], chain[1:_MAX_ATTRIBUTES], target)
                pending += [step for step in dict.fromkeys(steps) if step not in pending]
        return target

    def _look_up(
        self, owner: str, name: str, rest: tuple[str, ...], target: Target
    ) -> Iterator[tuple[str, tuple[str, ...]]]:
        """Add the statements that bind one attribute of a module to `target`, and yield where else to look."""
        module = self.modules.get(owner) or Module(owner, "", owner, ast.Module([], []))
        is_bound = bool(module.bindings.get(name) or module.imports.get(name))
        target.definitions.extend(Definition(owner, node, rest) for node in module.bindings.get(name, ()))
        for node, imported in module.imports.get(name, ()):
            target.imports.append(node)
            yield imported.module, (*imported.attributes, *rest)
        for node, star in module.imports.get("*", ()):
            if star.module in self.local:
                target.imports.append(node)
                yield star.module, (name, *rest)
                if source := self.modules.get(star.module):  # Its `__all__` decides which binding prevails.
                    target.imports.extend(source.bindings.get("__all__", ()) if is_bound else ())
            elif not is_bound:
                target.external.append(".".join((star.module, name, *rest)))
        if f"{owner}.{name}" in self.local and (rest or not is_bound):
            yield f"{owner}.{name}", rest
        elif name == "__dict__":
            yield owner, ()
        elif not is_bound:
            target.definitions.extend(Definition(owner, node, rest) for node in module.bindings.get("__getattr__", ()))


def list_children(node: ast.AST) -> list[ast.AST]:
    """Return the children of a node that have any fields. It keeps the list, because each tree is walked often."""
    fields = vars(node)
    if "children" not in fields:
        fields["children"] = [child for child in ast.iter_child_nodes(node) if child._fields]
    children: list[ast.AST] = fields["children"]
    return children


def list_nodes(root: ast.AST) -> list[ast.AST]:
    """Return a node and all inside it."""
    nodes = [root]
    for node in nodes:  # The list grows.
        nodes += list_children(node)
    return nodes


def is_main_block(node: ast.AST) -> bool:
    """Return whether a top-level statement is executed only when its module is run as a script."""
    return isinstance(node, ast.If) and not node.orelse and ast.unparse(node.test) == "__name__ == '__main__'"


def get_dotted_name(node: ast.AST) -> tuple[str, ...]:
    """Return the names in an expression such as `a.b.c`, or nothing if it has another form."""
    attributes = list[str]()
    while isinstance(node, ast.Attribute):
        attributes.append(node.attr)
        node = node.value
    return (node.id, *reversed(attributes)) if isinstance(node, ast.Name) else ()


def get_called_name(call: ast.Call) -> str:
    """Return the last name of what a call calls, as `read_text` in `path.read_text()`."""
    return str(getattr(call.func, "attr", None) or getattr(call.func, "id", ""))


def list_parameters(function: FunctionNode | ast.Lambda) -> list[ast.arg]:
    """Return all parameters of a function."""
    return [node for node in list_children(function.args) if isinstance(node, ast.arg)]


def list_header(function: FunctionNode | ast.Lambda) -> list[ast.AST]:
    """Return the parts of a function that are evaluated where it is defined."""
    body = function.body if isinstance(function.body, list) else [function.body]
    return [node for node in list_children(function) if node not in body]


def iter_scope(nodes: Sequence[ast.AST]) -> Iterator[ast.AST]:
    """Yield some nodes, and all inside them that can bind a name in the same scope."""
    pending = [*nodes]
    while pending:
        yield (node := pending.pop())
        if not isinstance(node, _SCOPES):
            pending += list_children(node)
        elif isinstance(node, FunctionNode | ast.Lambda):
            pending += list_header(node)
        elif isinstance(node, Comprehension):
            pending += (inner.target for inner in list_nodes(node) if isinstance(inner, ast.NamedExpr))


def list_bound_names(nodes: Sequence[ast.AST]) -> set[str]:
    """Return the names that some statements bind in their own scope, other than by imports."""
    names = set[str | None]()
    for node in iter_scope(nodes):
        if type(node) is ast.Name:
            names.add(None if type(node.ctx) is ast.Load else node.id)
        elif isinstance(node, _NAMED_BINDERS):
            names.add(node.rest if isinstance(node, ast.MatchMapping) else node.name)
    return {name for name in names if name}
