"""Says what each name in some modules refers to, and where each variable gets its values. Nothing is run."""

from __future__ import annotations

import ast
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import NamedTuple

from warrener.fs.library_calls import get_argument
from warrener.fs.module_names import (
    NO_TARGET,
    Comprehension,
    FunctionNode,
    Import,
    Module,
    ModuleNames,
    Target,
    get_called_name,
    get_dotted_name,
    iter_scope,
    list_bound_names,
    list_children,
    list_header,
    list_parameters,
)
from warrener.sdk.watching.path_marks import UNKNOWN

_SAME_PATH_CALLS = ("sorted", "list", "tuple", "set", "reversed", "tqdm", "open", "glob", "iglob")
_KNOWN_RESULTS = {"getcwd": ".", "cwd": ".", "home": "~", "StringIO": "/dev/null", "BytesIO": "/dev/null"}
_TASK_METHODS = ("submit", "map", "submit_map", "options")


class _Scope(NamedTuple):
    """Where some code stands: the owner of each local name, and what the enclosing functions import."""

    module: Module
    function: ast.AST
    owners: Mapping[str, ast.AST]
    imports: Mapping[str, Sequence[Import]]


class VariableIndex:
    """The variables of some modules.

    Attributes:
        targets: What each expression such as `a.b.c` refers to, unless it starts with a local variable.
        modules: The module of each name and attribute.
        bindings: For each use of a variable, the parameters and the names to which its own module assigns it.
        functions: The function of each parameter.
    """

    def __init__(self, names: ModuleNames) -> None:
        self.names = names
        self.targets = dict[ast.AST, Target]()
        self.modules = dict[ast.AST, Module]()
        self.bindings = dict[ast.AST, list[ast.AST]]()
        self.functions = dict[ast.AST, FunctionNode | ast.Lambda]()
        self._by_owner = defaultdict[tuple[ast.AST, str], list[ast.AST]](list)
        self._assigned = dict[ast.AST, ast.AST]()
        self._iterated = dict[ast.AST, ast.AST]()
        self._members = defaultdict[object, list[ast.AST]](list)
        """What is stored under each name in any object, class or dictionary."""
        self._calls = defaultdict[str, list[ast.Call]](list)
        self._results = defaultdict[str, list[ast.AST]](list)
        for module in names.modules.values():
            self._visit(module.tree.body, _Scope(module, module.tree, {}, {}))

    def _visit(self, nodes: Iterable[ast.AST], scope: _Scope) -> None:
        pending = [*nodes]
        for node in pending:  # The list grows.
            if isinstance(node, FunctionNode | ast.Lambda):
                pending += list_header(node)
                self._visit_function(node, scope)
            elif isinstance(node, Comprehension):
                owners = dict.fromkeys(list_bound_names([one.target for one in node.generators]), node)
                self._visit(list_children(node), scope._replace(owners={**scope.owners, **owners}))
                pending.append(node.generators[0].iter)  # It is evaluated outside.
            else:
                self._record(node, scope)
                pending += list_children(node)

    def _visit_function(self, function: FunctionNode | ast.Lambda, outer: _Scope) -> None:
        body: Sequence[ast.AST] = function.body if isinstance(function.body, list) else [function.body]
        own = [one for one in iter_scope(body) if isinstance(one, ast.stmt)]
        imports = {**outer.imports}
        for _, imported in (pair for one in own for pair in outer.module.iter_imports(one)):
            imports[imported.name] = [*imports.get(imported.name, ()), imported]
        local = list_bound_names(body) - {name for one in own if isinstance(one, ast.Nonlocal) for name in one.names}
        for parameter in list_parameters(function):
            self.functions[parameter] = function
            self._by_owner[function, parameter.arg].append(parameter)
            local.add(parameter.arg)
        owners = {**outer.owners, **dict.fromkeys(local, function)}
        for name in (name for one in own if isinstance(one, ast.Global) for name in one.names):
            owners.pop(name, None)
        self._visit(body, _Scope(outer.module, function, owners, imports))

    def _record(self, node: ast.AST, scope: _Scope) -> None:  # noqa: C901 - one case for each construct
        match node:
            case ast.Name() | ast.Attribute():
                self._resolve(node, scope)
            case ast.Assign([ast.Tuple(places)], ast.Tuple(values)):
                self._iterated.update(zip(places, values, strict=False))
            case ast.Assign(places, value):
                self._assigned.update(dict.fromkeys(places, value))
            case ast.AnnAssign(place, _, ast.expr() as value):
                self._assigned[place] = value
            case ast.NamedExpr(place, value) | ast.For(place, value) | ast.comprehension(place, value):
                self._iterated[place] = value
            case ast.withitem(value, ast.expr() as place):
                self._iterated[place] = value
            case ast.ClassDef(body=body):
                for statement in body:
                    self._members[get_assigned_name(statement)] += filter(None, [get_assigned_value(statement)])
            case ast.Dict(keys, values):
                for key, value in zip(keys, values, strict=True):
                    self._members[key.value if isinstance(key, ast.Constant) else None].append(value)
            case ast.Call():
                self._calls[get_function_name(node)].append(node)
            case ast.Return(ast.expr() as value):
                self._results[getattr(scope.function, "name", "")].append(value)

    def _resolve(self, node: ast.Name | ast.Attribute, scope: _Scope) -> None:
        self.modules[node] = scope.module
        if isinstance(node, ast.Name):
            self.bindings[node] = self._by_owner[scope.owners.get(node.id, scope.module.tree), node.id]
            self.bindings[node] += [node] if isinstance(node.ctx, ast.Store) else []
        elif node in self._assigned:
            self._members[node.attr].append(self._assigned[node])
        if not (names := get_dotted_name(node)):
            return
        imports = scope.imports.get(names[0], ())
        targets = [self.names.resolve(one.module, (*one.attributes, *names[1:])) for one in imports]
        if names[0] not in scope.owners:
            resolve = self.names.resolve if targets else self.names.resolve_global
            targets.append(resolve(scope.module.name, names))
        if targets:
            self.targets[node] = Target(*([*chain(*parts)] for parts in zip(*targets, strict=True)))

    def get_only_value(self, node: ast.AST) -> ast.AST | None:
        """Return the value of a variable that is assigned once."""
        if node in self.targets:
            definition = self.targets[node].get_only_definition()
            return get_assigned_value(definition.node) if definition and not definition.attributes else None
        bindings = self.bindings.get(node, ())
        return self._assigned.get(bindings[0]) if len(bindings) == 1 else None

    def find_global(self, node: ast.AST) -> tuple[str, str, Sequence[str]] | None:
        """Return the module, the variable and the attributes of an expression such as `settings.PATHS.data`."""
        target = self.targets.get(node, NO_TARGET)
        for definition in (one for one in target.definitions if not isinstance(one.node, FunctionNode)):
            bindings = self.names.modules[definition.module].bindings
            names = (get_assigned_name(definition.node), getattr(definition.node, "name", ""), *get_dotted_name(node))
            if name := next((name for name in names if definition.node in bindings.get(name, ())), ""):
                return definition.module, name, definition.attributes
        return ("os", "environ", ()) if target.external == ["os.environ"] else None

    def list_origins(self, node: ast.AST) -> Sequence[ast.AST | str]:  # noqa: PLR0911 - one for each expression
        """Return the expressions and the patterns from which a value, or its items, may come."""
        match node:
            case ast.Name(ctx=ast.Store()):
                return [self._assigned.get(node) or self._iterated.get(node) or UNKNOWN]
            case ast.Name() | ast.Attribute() if (found := self.find_global(node)) and not found[2]:
                module = self.names.modules.get(found[0])
                return self._by_owner[module.tree, found[1]] if module else ()
            case ast.Name():
                return self.bindings.get(node, ())
            case ast.arg():
                return [*self._iter_arguments(node)]
            case ast.Attribute(attr="pardir"):
                return [".."]
            case ast.Attribute(attr=name) | ast.Subscript(slice=ast.Constant(str(name))):
                return self._members[name]
            case ast.List(items) | ast.Tuple(items) | ast.Set(items) | ast.BoolOp(_, items):
                return items
            case ast.IfExp(_, first, second):
                return [first, second]
            case ast.ListComp(item) | ast.GeneratorExp(item) | ast.Starred(item) | ast.Await(item):
                return [item]
            case ast.Subscript(items, ast.Name() | ast.Constant()):
                return [items]
            case ast.Call():
                return self._list_results(node)
        return ()

    def _list_results(self, call: ast.Call) -> Sequence[ast.AST | str]:
        name = get_called_name(call)
        external = self.targets.get(call.func, NO_TARGET).external
        if any(full.startswith("tempfile.") for full in external):
            return [f"/tmp/{UNKNOWN}"]  # noqa: S108
        if name in _KNOWN_RESULTS and external:
            return [_KNOWN_RESULTS[name]]
        if name in ("open", "iterdir") and isinstance(call.func, ast.Attribute) and not external:
            return [call.func.value if name == "open" else ast.BinOp(call.func.value, ast.Div(), ast.Constant(""))]
        if name in ("get", "getenv"):
            return [UNKNOWN, *call.args[1:2]]
        return call.args[:1] if name in _SAME_PATH_CALLS else self._results[get_function_name(call)]

    def _iter_arguments(self, parameter: ast.arg) -> Iterator[ast.AST | str]:
        """Yield what a parameter gets in each call of a function with the name of its own."""
        function = self.functions[parameter]
        arguments = function.args
        positional = [one for one in (*arguments.posonlyargs, *arguments.args) if one.arg not in ("self", "cls")]
        defaults = dict(zip(reversed(positional), reversed(arguments.defaults), strict=False))
        default = {**defaults, **dict(zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True))}.get(parameter)
        position = positional.index(parameter) if parameter in positional else len(positional)
        calls = self._calls[getattr(function, "name", "<lambda>")]
        yield from (get_argument(call, position, parameter.arg) or default or UNKNOWN for call in calls)
        yield from () if calls else filter(None, [UNKNOWN, default])


def get_function_name(call: ast.Call) -> str:
    """Return the last name of what is called, also through `submit`, `map` and `options`."""
    node = call.func
    while isinstance(node, ast.Call) or (isinstance(node, ast.Attribute) and node.attr in _TASK_METHODS):
        node = node.func if isinstance(node, ast.Call) else node.value
    return str(getattr(node, "attr", None) or getattr(node, "id", ""))


def get_assigned_name(node: ast.AST) -> str:
    """Return the variable that a statement assigns, if it assigns only one."""
    match node:
        case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name), value=ast.expr()):
            return name
    return ""


def get_assigned_value(node: ast.AST) -> ast.expr | None:
    """Return the value of the variable of `get_assigned_name`."""
    return node.value if isinstance(node, ast.Assign | ast.AnnAssign) and get_assigned_name(node) else None
