"""Finds where a workflow function reads a clock or a random source, which a replay would read again.

This searches the source of the function, and of the user's functions, workflows and methods that it names. A reading
counts if its value goes further than a log. The function then keeps its process through a wait. If that process is
lost, `ReplayGuard` stops a replay that gets to such a reading while it repeats what the lost process has done.
"""

from __future__ import annotations

import ast
import inspect
import os
import re
import secrets
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from datetime import date, datetime
from types import BuiltinFunctionType, FrameType, FunctionType, ModuleType
from typing import Any, NamedTuple, NoReturn, cast

_CLOCKS = (
    datetime.now, datetime.utcnow, datetime.today, date.today,
    time.time, time.time_ns, time.monotonic, time.monotonic_ns, time.perf_counter, time.perf_counter_ns,
)  # fmt: skip
_DEFAULT_CLOCKS = ((time.localtime, 0), (time.gmtime, 0), (time.ctime, 0), (time.asctime, 0), (time.strftime, 1))
"""The functions that read the clock if they get only this many arguments."""
_CLOCK_PATTERN = re.compile(r"(pandas|arrow|pendulum|django\.utils)\b.*:(now|utcnow|today)")
_RANDOM_SOURCES = (
    uuid.uuid1, uuid.uuid4, getattr(uuid, "uuid6", uuid.uuid1), getattr(uuid, "uuid7", uuid.uuid1), os.urandom,
    secrets.token_bytes, secrets.token_hex, secrets.token_urlsafe, secrets.choice, secrets.randbelow,
)  # fmt: skip
"""The module `random` is not among them, because each run seeds it."""
_SOURCE_NAMES = frozenset(source.__name__ for source in (*_CLOCKS, *_RANDOM_SOURCES))
_LOG_PATTERN = re.compile(
    r"print|sys\.std(out|err)\.write|.*\.(debug|info|warn|warning|error|exception|critical)|.*\blog(ger|ging)?\.log",
    re.IGNORECASE,
)
_CONVERSION_PATTERN = re.compile(
    r"round|int|float|str|repr|format|abs|min|max|divmod|len|dict|(\w+\.)?timedelta"
    r"|.*\.(format|total_seconds|strftime|isoformat)"
)
"""The functions whose arguments go nowhere but into their results."""
_FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)
_CHOICES = (ast.IfExp, ast.BoolOp, ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)


class Body(NamedTuple):
    """The statements of a function, with the number of the line before them in their file.

    Attributes:
        calls: Each call, with what it calls if a global name or a module leads to that.
        parents: The node that contains each node.
    """

    function: Callable[..., Any]
    filename: str
    offset: int
    nodes: list[ast.AST]
    calls: dict[ast.Call, object]
    parents: dict[ast.AST, ast.AST]


class Reading(NamedTuple):
    """A call of a clock or a random source. `text` is its name in the user's code."""

    filename: str
    lines: range
    text: str
    called: Any


def is_clock(call: ast.Call, called: object) -> bool:
    """Return whether a call of an object reads the clock."""
    name = f"{getattr(called, '__module__', '')}:{getattr(called, '__name__', '')}"
    return called in _CLOCKS or (called, len(call.args)) in _DEFAULT_CLOCKS or bool(_CLOCK_PATTERN.fullmatch(name))


def is_random_source(called: object) -> bool:
    """Return whether a function has a random result that no seed determines."""
    return called in _RANDOM_SOURCES


def iter_bodies(
    function: Callable[..., Any], is_own_file: Callable[[str], bool], *, with_guesses: bool = False
) -> Iterator[Body]:
    """Yield the body of a function, and those of the user's own functions that it leads to, but not of tasks.

    `with_guesses` adds the functions that it only names, and the methods that have the name of an attribute in it.
    """
    functions = [inspect.unwrap(function)]
    methods = _MethodIndex(is_own_file)
    for caller in functions:  # The list grows.
        body = _read_body(caller)
        yield body
        named: list[object] = [*body.calls.values()]
        if with_guesses:
            methods.add_namespace(caller.__globals__)
            named += (method for node in body.nodes if isinstance(node, ast.Attribute) for method in methods[node.attr])
            named += (caller.__globals__.get(node.id) for node in body.nodes if isinstance(node, ast.Name))
            for kind in [one for one in named if issubclass(type(one), type)]:
                named += (method for name, method in _iter_methods(cast("type", kind)) if name.startswith("__"))
        for found in named:
            if type(found) is FunctionType and is_own_file(found.__code__.co_filename) and found not in functions:
                functions.append(found)


class _MethodIndex:
    """The methods and the properties of the user's classes that some modules know, by name."""

    def __init__(self, is_own_file: Callable[[str], bool]) -> None:
        self._is_own_file = is_own_file
        self._methods: dict[str, list[object]] = {}
        self._seen: set[int] = set()

    def __getitem__(self, name: str) -> list[object]:
        return self._methods.get(name, [])

    def add_namespace(self, namespace: dict[str, Any]) -> None:
        """Add the classes of a module and of its variables, and those of the user's modules that it imports."""
        if id(namespace) in self._seen:
            return
        self._seen.add(id(namespace))
        values = [*namespace.values()]
        for module in [one for one in values if type(one) is ModuleType]:
            if self._is_own_file(str(vars(module).get("__file__"))):
                values += vars(module).values()
        for kind in (value if issubclass(type(value), type) else type(value) for value in values):
            if id(kind) not in self._seen:
                self._seen.add(id(kind))
                for name, method in _iter_methods(kind):
                    self._methods.setdefault(name, []).append(method)


def _iter_methods(kind: type) -> Iterator[tuple[str, object]]:
    for base in kind.__mro__:
        for name, member in vars(base).items():
            if isinstance(member, (staticmethod, classmethod)):
                yield name, member.__func__
            elif isinstance(member, property):
                yield name, member.fget
            elif inspect.isfunction(member):
                yield name, member


def list_readings(function: Callable[..., Any], is_own_file: Callable[[str], bool]) -> list[Reading]:
    """Return the readings whose values a function does more with than to keep them in variables, and to log them."""
    bodies = [*iter_bodies(function, is_own_file, with_guesses=True)]
    readings = []
    for body in bodies:
        for call, called in body.calls.items():
            is_source = is_clock(call, called) or is_random_source(called) or _has_changing_default(call, called)
            if is_source and _is_used(call, body, bodies):
                lines = range(body.offset + call.lineno, body.offset + (call.end_lineno or call.lineno) + 1)
                readings.append(Reading(body.filename, lines, ast.unparse(call.func), called))
    return readings


def _has_changing_default(call: ast.Call, called: object) -> bool:
    """Return whether a call creates a dataclass or a pydantic model with a default such as `datetime.now`."""
    if not isinstance(called, type):
        return False
    fields = {**getattr(called, "__dataclass_fields__", {}), **getattr(called, "__pydantic_fields__", {})}
    given = {*[*fields][: len(call.args)], *(keyword.arg for keyword in call.keywords)}
    for factory in (field.default_factory for name, field in fields.items() if name not in given):
        names = (
            factory.__code__.co_names if inspect.isfunction(factory) else ()
        )  # The source of a lambda is hard to get.
        if factory in _CLOCKS or is_random_source(factory) or not _SOURCE_NAMES.isdisjoint(names):
            return True
    return False


def _is_used(start: ast.AST, first_body: Body, bodies: list[Body]) -> bool:
    """Return whether the value of an expression goes further than a log. `bodies` starts with that of the workflow."""
    pending = [(start, first_body)]
    seen = {start}
    for node, body in pending:  # The list grows.
        following = _follow_value(node, body, bodies)
        if following is None:
            return True
        pending += (one for one in following if one[0] not in seen)
        seen.update(one[0] for one in following)
    return False


def _follow_value(node: ast.AST, body: Body, bodies: list[Body]) -> list[tuple[ast.AST, Body]] | None:  # noqa: PLR0911 - one case for each kind of node
    """Return the nodes that get the value of a node next, or None if it may get anywhere."""
    parent = body.parents[node]
    if isinstance(parent, ast.Call):
        return _follow_argument(node, parent, body, bodies)
    if isinstance(parent, (ast.Assign, ast.AnnAssign, ast.AugAssign, ast.NamedExpr)):
        targets = parent.targets if isinstance(parent, ast.Assign) else [parent.target]
        is_timer = body.function.__name__ in ("__enter__", "__exit__") and isinstance(targets[0], ast.Attribute)
        reads = _list_attribute_reads(targets[0], bodies) if is_timer else _list_reads(targets, body)
        return [*reads, (parent, body)] if reads is not None and isinstance(parent, ast.NamedExpr) else reads
    if isinstance(parent, ast.Return):
        owner: ast.AST = parent
        while not isinstance(owner, _FUNCTIONS):
            owner = body.parents[owner]
        if owner in body.parents:
            return _list_reads([ast.Name(owner.name, ast.Store())], body)
        calls = [(call, one) for one in bodies for call, called in one.calls.items() if called is body.function]
        return [*calls] if calls and body is not bodies[0] else None
    if isinstance(parent, ast.If):
        return [] if all(_is_log_statement(one) for one in (*parent.body, *parent.orelse)) else None
    if isinstance(parent, _CHOICES):  # The value may decide whether a task is called.
        calls_inside = (one for one in ast.walk(parent) if isinstance(one, ast.Call))
        if not all(_is_conversion(one) or is_clock(one, body.calls.get(one)) for one in calls_inside):
            return None
    if isinstance(parent, (ast.expr, ast.keyword)) and not isinstance(parent, (ast.Yield, ast.YieldFrom)):
        return [(parent, body)]
    return [] if isinstance(parent, ast.Expr) else None


def _follow_argument(
    node: ast.AST, call: ast.Call, body: Body, bodies: list[Body]
) -> list[tuple[ast.AST, Body]] | None:
    if _LOG_PATTERN.fullmatch(ast.unparse(call.func)):
        return []
    if node is call.func or _is_conversion(call):
        return [(call, body)]
    helper = next((one for one in bodies if one.function is body.calls[call]), None)
    if helper is None or not helper.nodes:
        return None
    parameters = inspect.signature(helper.function).parameters
    names = [*parameters]
    if isinstance(node, ast.keyword) and node.arg in parameters:
        names = [str(node.arg)]
    elif node in call.args and ast.Starred not in map(type, call.args):
        names = names[call.args.index(node) :][:1] or names
        names += (name for name, one in parameters.items() if one.kind is one.VAR_POSITIONAL)
    return _list_reads([ast.Name(name, ast.Store()) for name in names], helper)


def _list_reads(targets: Iterable[ast.AST], body: Body) -> list[tuple[ast.AST, Body]] | None:
    """Return where a function reads what it assigns to some targets, or None if they are not all its own variables."""
    parts = [part for target in targets for part in (target.elts if isinstance(target, ast.Tuple) else [target])]
    shared = {name for node in body.nodes if isinstance(node, (ast.Global, ast.Nonlocal)) for name in node.names}
    if not all(isinstance(part, ast.Name) and part.id not in shared for part in parts):
        return None
    names = {*map(ast.unparse, parts)}
    reads = (node for node in body.nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load))
    return [(read, body) for read in reads if read.id in names]


def _list_attribute_reads(target: ast.AST, bodies: list[Body]) -> list[tuple[ast.AST, Body]]:
    """Return where an attribute is read in which a context manager keeps a reading, as a timer does."""
    attributes = ((node, body) for body in bodies for node in body.nodes if isinstance(node, ast.Attribute))
    return [one for one in attributes if one[0].attr == vars(target)["attr"] and isinstance(one[0].ctx, ast.Load)]


def _is_conversion(call: ast.Call) -> bool:
    return bool(_CONVERSION_PATTERN.fullmatch(ast.unparse(call.func)))


def _is_log_statement(statement: ast.stmt) -> bool:
    call = statement.value if isinstance(statement, ast.Expr) else None
    return isinstance(call, ast.Call) and bool(_LOG_PATTERN.fullmatch(ast.unparse(call.func)))


def _read_body(function: Callable[..., Any]) -> Body:
    try:
        lines, first = inspect.getsourcelines(function)
        # The block keeps the source of an indented function valid.
        definition = ast.parse("if True:\n " + " ".join(lines)).body[0].body[0]  # type: ignore[attr-defined]
    except (OSError, SyntaxError, AttributeError):
        definition = None
    if not isinstance(definition, _FUNCTIONS):
        return Body(function, "", 0, [], {}, {})
    nodes: list[ast.AST] = [*definition.body]
    parents: dict[ast.AST, ast.AST] = dict.fromkeys(nodes, definition)
    for node in nodes:  # The list grows.
        children = [] if getattr(node, "decorator_list", None) else [*ast.iter_child_nodes(node)]  # It may be a task.
        nodes += children
        parents.update(dict.fromkeys(children, node))
    namespace = {**function.__globals__, **_list_local_names(function, nodes)}
    calls = {node: resolve_call(node, namespace) for node in nodes if isinstance(node, ast.Call)}
    return Body(function, function.__code__.co_filename, first - 2, nodes, calls, parents)


def _list_local_names(function: Callable[..., Any], nodes: Iterable[ast.AST]) -> dict[str, Any]:
    """Return the values of a function's closure, and what it imports from modules that are loaded already."""
    names: dict[str, Any] = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or ()):  # noqa: B905 - for Python 3.9
        with suppress(ValueError):  # It is not assigned yet.
            names[name] = cell.cell_contents
    for node in nodes:
        if isinstance(node, ast.Import):
            names.update((alias.asname, sys.modules.get(alias.name)) for alias in node.names if alias.asname)
        elif isinstance(node, ast.ImportFrom):
            module = sys.modules.get(node.module or "")
            names.update((alias.asname or alias.name, getattr(module, alias.name, None)) for alias in node.names)
    return names


def resolve_call(call: ast.Call, namespace: dict[str, Any]) -> object:
    """Return what a call calls if a global name or a module leads to that. For a workflow, it is the plain function."""
    top, *attributes = ast.unparse(call.func).split(".")
    called: Any = namespace.get(top, sys.modules.get(top))  # The function itself may import the module.
    for attribute in attributes:
        if not _is_workflow(called):  # It may be submitted or mapped.
            called = getattr(called, attribute, None) if isinstance(called, (ModuleType, type)) else None
    if _is_workflow(called):
        return inspect.unwrap(called)
    return called if callable(called) else None


def _is_workflow(value: object) -> bool:
    return isinstance(value, getattr(sys.modules.get("warrener.sdk.decorators"), "WorkflowFunction", ()))


class ReplayGuard:
    """Stops a replay at the first of some readings that it repeats.

    Args:
        readings: The result of `list_readings`.
        is_replaying: Returns whether the function is repeating what an earlier process has done.
        started_s: When that process has made its first calls, in seconds since the epoch.
        abort: Fails the run with a message, for a line of a file.
    """

    def __init__(
        self,
        readings: Iterable[Reading],
        is_replaying: Callable[[], bool],
        started_s: float,
        abort: Callable[[str, int, str], NoReturn],
    ) -> None:
        self._is_replaying = is_replaying
        self._abort = abort
        is_same_day = date.fromtimestamp(started_s) == date.today()  # noqa: DTZ011, DTZ012 - the function's own date
        self._readings = [one for one in readings if not (is_same_day and one.called == date.today)]

    def start(self) -> None:
        """Watch this thread and those of nested workflows, until the replay has caught up."""
        if self._readings:
            threading.setprofile(self._check)
            sys.setprofile(self._check)

    def _check(self, frame: FrameType, event: str, argument: Any) -> None:
        if not self._is_replaying():
            threading.setprofile(None)
            sys.setprofile(None)
        elif event == "c_call":
            self._check_call(frame, argument.__name__)
        elif event == "call" and frame.f_back is not None:
            self._check_call(frame.f_back, frame.f_code.co_name)

    def _check_call(self, caller: FrameType, name: str) -> None:
        for reading in self._readings:
            if reading.filename == caller.f_code.co_filename and _has_happened(reading, caller, name):
                sys.setprofile(None)
                self._abort(
                    reading.filename,
                    reading.lines[0],
                    "the workflow function does not repeat itself: it is executed again after a crash, and "
                    f"{reading.text}() would give it another value than before. Read the time with warrener.now(), and "
                    "create random values in a task; or continue with the new value through `warrener rerun`",
                )


def _has_happened(reading: Reading, caller: FrameType, name: str) -> bool:
    """Return whether a frame of a reading's file, which is calling a function with a name, has got to that reading."""
    if isinstance(reading.called, type):
        return caller.f_lineno in reading.lines and name == "__init__"
    if isinstance(getattr(reading.called, "__func__", reading.called), (BuiltinFunctionType, FunctionType)):
        return caller.f_lineno in reading.lines and name == reading.called.__name__
    # Python does not report the calls of a function that Cython has compiled, such as `Timestamp.now`.
    code = caller.f_code
    return code.co_firstlineno <= reading.lines[0] <= caller.f_lineno and reading.called.__name__ in code.co_names
