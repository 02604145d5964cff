"""Builds the `warrener.sdk.watching.code_graph` of a package from its source.

A statement leads to the statements that bind the global names which it uses, in whichever local module they are. A
class is one statement, with all of its methods. Importing a module leads to its *effects*: the statements that are not
inert, and the effects of the modules that it imports. Comments and formatting are no part of a digest.

A stale result is worse than a wasted one, so code that looks things up by computed names leads to all that it may find:

    a module is used as a value, as in `getattr(module, name)`   that whole module
    `globals`, `eval`                                            its own whole module
    `import_module`, `sys.modules`, `exec` and the like          the whole package
    `pickle.load` and the like                                   all classes, and the functions that are used as values
    a text has a name, as in `df.query("x > @LIMIT")`            what has that name
"""

from __future__ import annotations

import ast
import hashlib
import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import NamedTuple

from warrener.formats.json_utils import Json
from warrener.fs.library_calls import Use
from warrener.fs.module_names import (
    NO_TARGET,
    FunctionNode,
    Import,
    Module,
    ModuleNames,
    Target,
    get_called_name,
    get_dotted_name,
    is_main_block,
    iter_scope,
    list_bound_names,
    list_children,
    list_header,
    list_nodes,
)
from warrener.fs.python_imports import LocalModule, list_with_parents
from warrener.fs.python_scanner import PythonScanner, Variables
from warrener.fs.python_variables import VariableIndex, get_assigned_name
from warrener.packaging.data_references import DataFile, DataReferences
from warrener.packaging.inert_statements import INERT_MODULES, InertStatements
from warrener.sdk.watching import code_graph, path_marks
from warrener.sdk.watching.path_marks import PACKAGE, PARAMETER, READ, UNKNOWN, list_sql_paths

_OWN_MODULE_LOOKUPS = frozenset({"builtins.globals", "builtins.eval"})
_NAMESPACE_LOOKUPS = frozenset({"builtins.locals", "builtins.vars", "builtins.dir"})
"""Without an argument and outside a function, these give the module's variables."""
_ANY_MODULE_LOOKUPS = re.compile(
    r"builtins\.(exec|__import__)|sys\.modules\b.*|importlib\.(?!resources|metadata\.version).*|runpy\..*|pydoc\.locate"
    r"|pkgutil\.(?!get_data).*|inspect\.getmodule|hydra\..*|(importlib|pkgutil|sys)"
)
_ANY_MODULE_ATTRIBUTES = frozenset({"__globals__", "f_globals", "f_locals"})
_LOADERS = re.compile(
    r"(?!json\.|tomllib\.|toml\.).*\.(loads?|unsafe_load|full_load|Unpickler|read_pickle|load_model|from_pretrained)"
    r"|shelve\..*|diskcache\..*|joblib\.Memory"
)
_NAME_IN_TEXT = re.compile(r"(-m\s+)?\b([A-Za-z_]\w*(?:[.:][A-Za-z_]\w*)*)(\s*\()?")
_CLASS_FACTORIES = ("namedtuple", "NamedTuple", "Enum", "make_dataclass", "type")
_TASK_DECORATORS = ("task", "workflow")
_UNSEEN_USES = {
    Use.READ: READ,
    Use.UPDATE: path_marks.UPDATE,
    Use.WRITE: path_marks.WRITE,
    Use.PASSED: path_marks.PASS,
    Use.COMMAND: path_marks.COMMAND,
    **dict.fromkeys((Use.CHECK, Use.WATCHED, Use.MENTION), path_marks.MENTION),
}


@dataclass(eq=False)
class _Node:
    """A `warrener.sdk.watching.code_graph.Node` that is being built."""

    file: str = ""
    name: str = ""
    digest: str = ""
    kind: str = ""
    edges: set[_Node] = field(default_factory=set)


class _Scope(NamedTuple):
    """Where some code stands.

    Attributes:
        node: The node to which it belongs.
        depth: The number of enclosing functions.
    """

    module: Module
    node: _Node
    depth: int


def build_graph(
    modules: Mapping[str, LocalModule],
    trees: Mapping[str, ast.Module],
    files: Mapping[str, DataFile],
    origins: Mapping[str, str],
) -> dict[str, Json]:
    """Return the fields of a `CodeGraph`.

    Args:
        modules: The modules that the package's code imports by name.
        trees: Their syntax trees.
        files: All other files, by their names in the package.
        origins: The paths of the modules and the other files, from the workflow's directory.
    """
    return _GraphBuilder(ModuleNames(modules, trees), files).build(origins)


class _GraphBuilder:
    def __init__(self, names: ModuleNames, files: Mapping[str, DataFile]) -> None:
        self._names = names
        self._files = files
        self._nodes = list[_Node]()
        self._by_syntax = dict[ast.AST, _Node]()
        self._by_name = defaultdict[str, list[_Node]](list)
        self._index = VariableIndex(names)
        self._any_call = dict[ast.AST, _Node]()
        """For each top-level function, the node for calling it with unknown arguments."""
        self._everything = self._add(code_graph.EVERYTHING)
        self._values = self._add(code_graph.VALUES)
        self._imports = self._add(code_graph.IMPORTS)
        self._whole = {name: self._add(name) for name in sorted(names.local)}
        self._effects = {name: self._add(f"{name}:") for name in sorted(names.local)}
        self._scripts = {name: self._add() for name in names.modules}
        """For each module, the node for running it as a script."""

    def _add(self, key: str = "", file: str = "", name: str = "", content: str = "", kind: str = "") -> _Node:
        node = _Node(file, name, content and hashlib.sha256(content.encode(errors="replace")).hexdigest()[:32], kind)
        self._nodes.append(node)
        self._by_name[key].append(node)
        return node

    def build(self, origins: Mapping[str, str]) -> dict[str, Json]:
        modules = self._names.modules.values()
        inert = InertStatements(self._names, {word for module in modules for word in _list_words(module.tree)})
        imports = [one for module in modules for one in self._add_statements(module, inert)]
        for module in modules:
            self._link_module(module)
        self._add_import_order(imports)
        self._values.edges |= {node for node in self._nodes if node.kind == code_graph.VALUE}
        self._everything.edges |= {*self._whole.values()}
        version = hashlib.sha256(" ".join(node.digest for node in self._nodes).encode()).hexdigest()[:32]
        self._add_files()
        numbers = {node: number for number, node in enumerate(self._nodes)}
        return {
            "nodes": [[n.file, n.name, n.digest, sorted(map(numbers.__getitem__, n.edges)), n.kind] for n in numbers],
            "names": {key: [numbers[node] for node in nodes] for key, nodes in self._by_name.items() if key},
            "origins": {**origins},
            "version": version,
            **self._list_project_paths(numbers),
        }

    def _list_project_paths(self, numbers: Mapping[_Node, int]) -> dict[str, Json]:
        """Return the paths that each node may give to a compiled library or to another program.

        Unlike the data files of a package, the files of a project are not known in advance. So these patterns keep
        their marks, which `warrener.sdk.workflow_function.path_names` fills in when a call is made.
        """
        paths = set[tuple[int, str, str]]()
        definitions = defaultdict[str, list[str]](list)
        for module, statement, (owner, _, pattern, use) in PythonScanner(self._index, Variables.MARKED).scan():
            is_mention = _UNSEEN_USES.get(use) == path_marks.MENTION
            if is_mention and (name := get_assigned_name(statement)):
                definitions[f"{module}:{name}"].append(pattern)
            is_definition = not isinstance(owner, FunctionNode | ast.Lambda | ast.ClassDef)
            if is_mention and (is_definition or PARAMETER.fullmatch(pattern)):
                continue  # The code that uses the value has a mark for it.
            if use in _UNSEEN_USES and PACKAGE not in pattern and re.search(r"\w", pattern):
                node = self._any_call[statement] if PARAMETER.search(pattern) else self._by_syntax[owner]
                paths.add((numbers[node], _UNSEEN_USES[use], pattern))
        for node in (node for node in self._nodes if node.kind == code_graph.DATA and node.file.endswith(".sql")):
            query = (self._files[node.file].content or b"").decode(errors="replace")
            paths |= {(numbers[node], READ, path.replace("*", UNKNOWN)) for path in list_sql_paths(query)}
        bodies = (node for syntax, node in self._by_syntax.items() if isinstance(syntax, FunctionNode | ast.ClassDef))
        return {
            "paths": [[*one] for one in sorted(paths)],
            "definitions": {**definitions},
            "bodies": [numbers[node] for node in bodies],
        }

    # ── Nodes ──

    def _add_statements(self, module: Module, inert: InertStatements) -> list[tuple[_Node, _Node, _Node]]:
        """Add the nodes of a module. Return those for its local imports, each with the two modules' effects."""
        effects = self._effects[module.name]
        imports = dict[str, tuple[_Node, _Node, _Node]]()
        for statement in module.tree.body:
            for alias, imported in module.iter_imports(statement):
                key = f"{module.name}:{imported.name}"
                node = self._by_syntax[alias] = self._add(key, module.file, "", repr(imported))
                executed = [name for name in list_with_parents(imported.executed) if name in self._names.local]
                for name in (name for name in executed if name not in imports):
                    order = self._add("", module.file, "", f"import {name}", code_graph.ORDER)
                    imports[name] = order, effects, self._effects[name]
                is_inert = imported.name != "*" and imported.executed.partition(".")[0] in INERT_MODULES
                effects.edges.update(() if executed or is_inert else [node])
                effects.edges.update(self._list_effects(imported))
            if isinstance(statement, ast.Import | ast.ImportFrom):
                continue
            bound = [] if is_main_block(statement) else sorted(list_bound_names([statement]))
            name = bound[0] if len(bound) == 1 else ""
            node = self._by_syntax[statement] = self._add("", module.file, name, ast.dump(statement))
            node.edges.add(effects)
            for one in bound:
                self._by_name[f"{module.name}:{one}"].append(node)
            if isinstance(statement, FunctionNode):
                self._any_call[statement] = self._add(f"{module.name}:{name}")
                self._any_call[statement].edges.add(node)
                called = (one.func if isinstance(one, ast.Call) else one for one in statement.decorator_list)
                is_task = any(ast.unparse(one).rpartition(".")[2] in _TASK_DECORATORS for one in called)
                node.kind = self._any_call[statement].kind = code_graph.TASK if is_task else ""
            elif any(isinstance(one, ast.ClassDef) for one in iter_scope([statement])) and bound:
                node.kind = code_graph.VALUE
            if is_main_block(statement):
                self._scripts[module.name].edges.add(node)
            elif not inert.is_inert(module.name, statement):
                effects.edges.add(node)
                self._imports.edges.add(node)
            elif any(isinstance(one, ast.Call) for one in iter_scope([statement])) and not node.kind:
                self._imports.edges.add(node)
        return [*imports.values()]

    def _list_effects(self, imported: Import) -> list[_Node]:
        """Return the effects of the local modules that an import executes."""
        names = list_with_parents(imported.executed)
        if imported.name == "*":  # The `__all__` of a package may name its modules.
            source = self._names.modules.get(imported.module)
            lists = source.bindings.get("__all__", ()) if source else ()
            texts = (node.value for one in lists for node in list_nodes(one) if isinstance(node, ast.Constant))
            names += (f"{imported.module}.{text!s}" for text in texts)
        return [self._effects[name] for name in names if name in self._effects]

    def _add_import_order(self, imports: Sequence[tuple[_Node, _Node, _Node]]) -> None:
        """Count the import of a local module as an effect if it has any, because their order matters."""
        active = {effects for effects in self._effects.values() if any(node.digest for node in effects.edges)}
        while new := [one for one in imports if one[2] in active and one[0] not in one[1].edges]:
            for node, importer, _ in new:
                importer.edges.add(node)
                active.add(importer)

    # ── Edges ──

    def _link_module(self, module: Module) -> None:
        parents = list_with_parents(module.name)
        self._effects[module.name].edges.update(map(self._effects.__getitem__, parents))
        whole = self._whole[module.name]
        whole.edges.add(self._effects[module.name])
        self._scripts[module.name].edges.add(whole)
        for parent, child in pairwise(parents):
            self._whole[parent].edges.add(self._whole[child])
        for statement in module.tree.body:
            if statement in self._by_syntax:
                self._visit([statement], _Scope(module, self._by_syntax[statement], 0))
                if not is_main_block(statement):
                    whole.edges |= {self._by_syntax[statement], self._any_call.get(statement, whole)}
        self._name_star_imports(module)
        for node, imported in (one for imports in module.imports.values() for one in imports):
            whole.edges.add(self._by_syntax[node])
            attributes = () if imported.name == "*" else imported.attributes
            self._link(whole, self._names.resolve(imported.module, attributes), is_called=True, has_arguments=False)

    def _name_star_imports(self, module: Module) -> None:
        """Give the names that a module gets from `import *` to the statements that define them."""
        modules = self._names.modules.values() if "*" in module.imports else ()
        for name in sorted({name for other in modules for name in other.bindings}.difference(module.imports)):
            definitions = self._names.resolve(module.name, [name]).definitions
            if found := [self._by_syntax[one.node] for one in definitions if one.module != module.name]:
                self._by_name[f"{module.name}:{name}"] += found

    def _link(self, node: _Node, target: Target, *, is_called: bool, has_arguments: bool) -> None:
        """Add the edges for a reference. With `has_arguments`, it is a call whose arguments are examined."""
        node.edges.update(self._by_syntax[one] for one in target.imports)
        node.edges.update(self._whole[name] for name in target.modules)
        for definition in target.definitions:
            node.edges.add(used := self._by_syntax[definition.node])
            value = self._any_call.get(definition.node, used)
            if not (has_arguments and not definition.attributes and target.get_only_definition()):
                node.edges.add(value)
            if not is_called and not value.kind and _defines_code(definition.node):
                value.kind = code_graph.VALUE

    def _visit(self, nodes: Iterable[ast.AST], scope: _Scope) -> None:  # noqa: C901, PLR0912 - one case for each construct
        pending = [*nodes]
        while pending:
            match node := pending.pop():
                case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.Lambda():
                    pending += list_header(node)
                    self._visit_function(node, scope)
                case ast.Import() | ast.ImportFrom():
                    self._visit_import(node, scope)
                case ast.Call() if self._visit_lookup(node, scope):
                    pass
                case ast.Call(func=function) if get_dotted_name(function):
                    self._refer(function, scope, is_called=True)
                    pending += [*node.args, *node.keywords]
                case ast.Subscript(slice=ast.Name(id="__name__")) if get_dotted_name(node.value) == ("sys", "modules"):
                    scope.node.edges.add(self._whole[scope.module.name])
                case ast.Name(ctx=ast.Store()):
                    pass
                case ast.AugAssign(target=ast.Name()):
                    self._refer(node.target, scope, is_called=False)
                    pending.append(node.value)
                case ast.Name() | ast.Attribute() if get_dotted_name(node):
                    self._refer(node, scope, is_called=False)
                case ast.Expr(value=ast.Constant()):  # It is a docstring.
                    pass
                case ast.Constant(value=str(text)):
                    self._visit_text(text, scope)
                case ast.List(elts=items) | ast.Tuple(elts=items) if any(_get_text(item) == "-m" for item in items):
                    self._visit_text(" ".join(map(_get_text, items)), scope)
                    pending += items
                case _:
                    if isinstance(node, ast.Attribute) and node.attr in _ANY_MODULE_ATTRIBUTES:
                        scope.node.edges.add(self._everything)
                    if isinstance(node, ast.ClassDef):
                        self._expose_imports(iter_scope(node.body), scope)
                    pending += list_children(node)

    def _visit_function(self, function: FunctionNode | ast.Lambda, outer: _Scope) -> None:
        node = outer.node
        is_statement = function in self._by_syntax
        if not is_statement:  # It can be pickled on its own, and then needs only what it uses itself.
            line = min(one.lineno for one in (function, *getattr(function, "decorator_list", ())))
            is_part = not (outer.depth or isinstance(function, ast.Lambda))  # A method needs its class, for example.
            node = self._add(f"{outer.module.name}@{line}", node.file, node.name, "" if is_part else ast.dump(function))
            node.edges.update([outer.node] if is_part else ())
            node.edges.add(self._effects[outer.module.name])
            outer.node.edges.add(node)
            self._by_syntax[function] = node
        body: Sequence[ast.AST] = function.body if isinstance(function.body, list) else [function.body]
        own = [one for one in iter_scope(body) if isinstance(one, ast.stmt)]
        declared = {name for one in own if isinstance(one, ast.Global) for name in one.names}
        imported = {name.name for one in own for _, name in outer.module.iter_imports(one)}
        scope = _Scope(outer.module, node, outer.depth + 1)
        self._expose_imports(own if declared & imported else (), scope)
        self._visit(body, scope)

    def _visit_import(self, statement: ast.AST, scope: _Scope) -> None:
        for _, imported in scope.module.iter_imports(statement):
            scope.node.edges.update(self._list_effects(imported))
        if not scope.depth and scope.node in self._scripts[scope.module.name].edges:
            self._expose_imports([statement], scope)

    def _expose_imports(self, nodes: Iterable[ast.AST], scope: _Scope) -> None:
        """Count what some statements import as used, because their names are not followed."""
        for _, imported in (pair for node in nodes for pair in scope.module.iter_imports(node)):
            target = self._names.resolve(imported.module, () if imported.name == "*" else imported.attributes)
            self._link(scope.node, target, is_called=False, has_arguments=False)

    def _visit_lookup(self, call: ast.Call, scope: _Scope) -> bool:
        """Handle a call that imports a module by its literal, absolute name, and return whether it is one."""
        name = _get_text(call.args[0]) if len(call.args) == 1 else ""
        if get_called_name(call) != "import_module" or not name or name.startswith("."):
            return False
        scope.node.edges.update([self._whole[name]] if name in self._whole else ())
        return True

    def _refer(self, expression: ast.AST, scope: _Scope, *, is_called: bool) -> None:
        target = self._index.targets.get(expression, NO_TARGET)
        attributes = get_dotted_name(expression)[1:]
        self._link(scope.node, target, is_called=is_called and scope.depth < 2, has_arguments=is_called)  # noqa: PLR2004
        external = {*target.external}
        if external & _OWN_MODULE_LOOKUPS or (external & _NAMESPACE_LOOKUPS and not scope.depth):
            scope.node.edges.add(self._whole[scope.module.name])
        if any(map(_ANY_MODULE_LOOKUPS.fullmatch, external)) or not _ANY_MODULE_ATTRIBUTES.isdisjoint(attributes):
            scope.node.edges.add(self._everything)
        if any(map(_LOADERS.fullmatch, external)):
            scope.node.edges.add(self._values)

    def _visit_text(self, text: str, scope: _Scope) -> None:
        """Add the edges for the names in an annotation, an expression, a command or an import path."""
        for option, name, parenthesis in _NAME_IN_TEXT.findall(text):
            first, *attributes = chain = re.split("[.:]", name)
            if attributes[-1:] == ["py"]:
                scripts = [key for key in self._scripts if key.rpartition(".")[2] == chain[-2]]
                scope.node.edges.update(map(self._scripts.__getitem__, scripts))
            elif option and first in self._names.local:
                scripts = [key for key in self._scripts if key in (name, f"{name}.__main__")]
                is_known = scripts and not self._names.modules[scripts[-1]].file.endswith("__init__.py")
                scope.node.edges.update(map(self._scripts.__getitem__, scripts) if is_known else [self._everything])
            elif attributes and first in self._names.local:
                target = self._names.resolve(first, attributes)._replace(modules=[])
                self._link(scope.node, target, is_called=False, has_arguments=False)
            target = self._names.resolve(scope.module.name, chain)
            found = [one for one in target.definitions if parenthesis or not isinstance(one.node, FunctionNode)]
            if found or target.external:
                self._link(scope.node, Target(found, target.imports, [], []), is_called=True, has_arguments=False)

    # ── Data files ──

    def _add_files(self) -> None:
        data = {name: self._add("", name, "", kind=code_graph.DATA) for name in sorted(self._files)}
        uses = {
            Use.SEEN_READ: data,
            Use.READ: {name: self._add("", name, kind=code_graph.UNSEEN_READ) for name in data},
            Use.UPDATE: {name: self._add("", name, kind=code_graph.UNSEEN_UPDATE) for name in data},
            Use.WRITE: {name: self._add() for name in data},
        }
        references = DataReferences(self._index, self._files)
        for name, node in data.items():
            file = self._files[name]
            node.digest = "" if file.content is None else hashlib.sha256(file.content).hexdigest()
            node.kind = code_graph.LIVE if file.content is None else code_graph.DATA
            for use in (Use.READ, Use.UPDATE):
                uses[use][name].edges.add(node)
            node.edges.update(uses[Use.READ][other] for other in references.list_named_in(name))
            if name.endswith(".py"):  # No code imports it by name, so nothing is known about it.
                node.kind = ""
                node.edges.add(self._everything)
        for reference in references.find() if data else ():
            owner = self._by_syntax[reference.owner]
            if reference.has_unknown_arguments:
                owner = self._any_call.get(reference.owner) or self._whole[reference.module]
            owner.edges.update(uses[reference.use][name] for name in reference.files)
        self._everything.edges.update(data.values())
        written = _reach(node for node in self._nodes if node.kind == code_graph.TASK)
        for name, node in data.items():
            if uses[Use.WRITE][name] in written and node.kind == code_graph.DATA:
                node.kind = code_graph.STATE
                node.digest = ""
                node.edges.clear()


def _reach(roots: Iterable[_Node]) -> set[_Node]:
    found = {*roots}
    pending = [*found]
    while pending:
        new = pending.pop().edges - found
        found |= new
        pending += new
    return found


def _get_text(node: ast.AST) -> str:
    return node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else ""


def _defines_code(statement: ast.AST) -> bool:
    """Return whether a statement other than a class definition may bind a function or a class."""
    return any(
        isinstance(node, FunctionNode | ast.Lambda)
        or (isinstance(node, ast.Call) and get_called_name(node) in _CLASS_FACTORIES)
        for node in iter_scope([statement])
    )


def _list_words(tree: ast.Module) -> set[str]:
    """Return the names of the attributes and the functions in a module."""
    nodes = (node for node in list_nodes(tree) if isinstance(node, ast.Attribute | FunctionNode))
    return {node.attr if isinstance(node, ast.Attribute) else node.name for node in nodes}
