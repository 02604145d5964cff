"""Finds the misuses of pending values and parameters that a pending value cannot notice itself.

Python calls no special method for `x is None`, `type(x)`, `hasattr(x, …)` or `case [a, b]`, so these would silently
describe the pending value instead of the real one. `watch_operands` finds such instructions in the bytecode of the
user's functions, and looks at their operands just before they are executed. It uses the trace function of the thread,
and therefore does nothing while a debugger or a coverage tool has one installed.

A task runs in another process, which imports the module again. It cannot see what the workflow function has stored in a
global variable. `GlobalsSnapshot` detects such changes. A nested function is pickled after the trace, so it would see
later changes to the variables that it has captured. `ClosureSnapshots` detects those.
"""

from __future__ import annotations

import dis
import inspect
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import lru_cache
from itertools import pairwise
from types import CodeType, FrameType, FunctionType
from typing import Any, Literal, NamedTuple

from warrener.client.tracing.errors import is_user_file
from warrener.client.tracing.pending import BRANCH_ADVICE, TASK_ADVICE, Pending, get_reference

_INSPECTING_BUILTINS = ("type", "id", "callable", "hasattr")
_VARIABLE_LOADS = ("LOAD_FAST", "LOAD_DEREF", "LOAD_GLOBAL", "LOAD_NAME")
_NON_PUSHING = ("STORE_", "POP_", "JUMP", "PRECALL", "KW_NAMES", "NOP", "NOT_TAKEN", "EXTENDED_ARG", "RESUME")
_UNKNOWN = object()


class _Operand(NamedTuple):
    """An entry of the interpreter's stack, as far as the bytecode shows where it comes from."""

    kind: Literal["variable", "constant", "attribute", "item", "other"]
    value: Any = None
    """The name of the variable, the constant, or the operands of the attribute or item."""
    offsets: range = range(0)
    """The offsets of the instruction that computed the value."""


class _Test(NamedTuple):
    """An instruction that examines its operands without calling any of their methods."""

    use: str
    operands: tuple[_Operand, ...]


_NONE = _Operand("constant")
_IDENTITY_USE = "compared with `is`"


@lru_cache(maxsize=1024)
def _find_tests(code: CodeType) -> dict[int, _Test]:
    """Return the tests in a function by their offsets. Jumps are ignored, because only the latest operands matter."""
    tests: dict[int, _Test] = {}
    stack: list[_Operand] = []
    start, previous = 0, ""
    for instruction, following in pairwise(dis.get_instructions(code)):
        if previous != "EXTENDED_ARG":  # An instruction is reported at the offset of its prefix.
            start = instruction.offset
        stack[:0] = [_Operand("other")] * (8 - len(stack))
        if previous != "PRECALL" and (test := _get_test(instruction, stack)) is not None:
            tests[start] = test
        _simulate(instruction, range(start, following.offset), stack)
        previous = instruction.opname
    return tests


def _get_test(instruction: dis.Instruction, stack: list[_Operand]) -> _Test | None:
    name = instruction.opname
    if name == "IS_OP":
        return _Test(_IDENTITY_USE, (stack[-2], stack[-1]))
    if name.startswith("POP_JUMP") and name.endswith("_NONE"):
        return _Test(_IDENTITY_USE, (stack[-1], _NONE))
    if name in ("MATCH_SEQUENCE", "MATCH_MAPPING"):
        return _Test("matched against a pattern", (stack[-1],))
    if name in ("PRECALL", "CALL") and instruction.arg in (1, 2, 3):
        callee = stack[-instruction.arg - 1]
        has_default = callee.value == "getattr" and instruction.arg == 3  # noqa: PLR2004
        if callee.kind == "variable" and (has_default or callee.value in _INSPECTING_BUILTINS):
            return _Test(f"passed to {callee.value}()", (stack[-instruction.arg],))
    return None


def _simulate(instruction: dis.Instruction, offsets: range, stack: list[_Operand]) -> None:
    """Apply an instruction to the model of the stack."""
    name, argument = instruction.opname, instruction.argval
    effect = dis.stack_effect(instruction.opcode, instruction.arg, jump=False)
    if name == "STORE_FAST_LOAD_FAST":
        stack[-1] = _Operand("variable", argument[1])
    elif name.startswith(_VARIABLE_LOADS):
        stack += [
            _Operand("variable", one) for one in (argument if isinstance(argument, tuple) else [argument] * effect)
        ]
    elif name in ("LOAD_CONST", "LOAD_SMALL_INT", "LOAD_COMMON_CONSTANT"):
        stack.append(_Operand("constant", argument))
    elif name == "PUSH_NULL" or (name == "COPY" and argument == 1):
        stack.append(stack[-1])
    elif name == "LOAD_ATTR" and effect == 0:
        stack[-1] = _Operand("attribute", (stack[-1], _Operand("constant", argument)), offsets)
    elif name == "BINARY_SUBSCR" or (name == "BINARY_OP" and instruction.argrepr == "[]"):
        stack[-2:] = [_Operand("item", (stack[-2], stack[-1]), offsets)]
    else:
        stack[:] = stack[: len(stack) + effect] if effect < 0 else stack + [_Operand("other")] * effect
        if stack and not name.startswith(_NON_PUSHING):
            stack[-1] = _Operand("other", None, offsets)


class _FrameWatcher:
    """The trace function of one frame that contains tests."""

    def __init__(self, tests: dict[int, _Test]) -> None:
        self._tests = tests
        self._returned: dict[int, object] = {}
        """What the functions that the frame called have returned, by the offset of the call."""

    def __call__(self, frame: FrameType, event: str, value: object) -> _FrameWatcher:
        if event == "opcode" and (test := self._tests.get(frame.f_lasti)) is not None:
            self._check(frame, test)
        _report_return(frame, event, value)
        return self

    def record_return(self, offset: int, value: object) -> None:
        self._returned[offset] = value

    def _check(self, frame: FrameType, test: _Test) -> None:
        values = [self._evaluate(frame, operand) for operand in test.operands]
        is_none_test = any(value is None for value in values)
        for reference in (get_reference(value) for value in values if type(value) is Pending):
            if not is_none_test:
                raise reference.owner.reject(reference, test.use, TASK_ADVICE)
            if reference.may_be_none:
                advice = f"{BRANCH_ADVICE}; if it is never None, annotate its type"
                raise reference.owner.reject(reference, "compared with None", advice)

    def _evaluate(self, frame: FrameType, operand: _Operand) -> Any:  # noqa: PLR0911 - one case for each kind
        """Return the value of an operand without running any of the user's code, or else `_UNKNOWN`."""
        if operand.kind == "constant":
            return operand.value
        if operand.kind == "variable":
            return frame.f_locals.get(operand.value, frame.f_globals.get(operand.value, _UNKNOWN))
        for offset in operand.offsets:
            if type(returned := self._returned.pop(offset, None)) is Pending:
                return returned
        if operand.kind == "other":
            return _UNKNOWN
        container, key = (self._evaluate(frame, part) for part in operand.value)
        if type(key) not in (str, int):
            return _UNKNOWN
        with suppress(LookupError, AttributeError, TypeError):
            if operand.kind == "item":
                return container[key] if type(container) in (dict, list, tuple) else _UNKNOWN
            found = inspect.getattr_static(container, key)
            is_slot = type(found).__name__ in ("member_descriptor", "_tuplegetter")
            return found.__get__(container) if is_slot else found
        return _UNKNOWN


def _get_watcher(frame: FrameType | None) -> _FrameWatcher | None:
    return frame.f_trace if frame is not None and isinstance(frame.f_trace, _FrameWatcher) else None


def _report_return(frame: FrameType, event: str, value: object) -> Any:
    if event == "return" and frame.f_back is not None and (watcher := _get_watcher(frame.f_back)) is not None:
        watcher.record_return(frame.f_back.f_lasti, value)
    return _report_return


@contextmanager
def watch_operands(workflow_file: str) -> Iterator[None]:
    """Reject pending values as operands of the tests in the user's code, which includes `workflow_file`."""

    def watch_call(frame: FrameType, _event: str, _value: object) -> Any:
        filename = frame.f_code.co_filename
        frame.f_trace_lines = False
        if (filename == workflow_file or is_user_file(filename)) and (tests := _find_tests(frame.f_code)):
            frame.f_trace = _FrameWatcher(tests)
            frame.f_trace_opcodes = True
            return frame.f_trace
        return None if _get_watcher(frame.f_back) is None else _report_return

    if sys.gettrace() is not None:
        yield
        return
    sys._getframe().f_trace_opcodes = True  # noqa: SLF001 - Python 3.12 needs this before the function is installed
    sys.settrace(watch_call)
    try:
        yield
    finally:
        if sys.gettrace() is watch_call:  # Otherwise `breakpoint()` has started a debugger.
            sys.settrace(None)


class GlobalsSnapshot:
    """The global variables of the user's modules, before a workflow function runs."""

    def __init__(self, namespace: dict[str, Any]) -> None:
        modules = [module for module in [*sys.modules.values()] if type(module) is type(sys)]
        own = [vars(module) for module in modules if is_user_file(vars(module).get("__file__") or "<frozen >")]
        self._contents = {id(one): _list_variables(one) for one in (namespace, *own)}

    def find_changed(self, functions: Iterable[Callable[..., Any]]) -> tuple[Callable[..., Any], str] | None:
        """Return one of the functions and a changed variable that it reads, also through other functions, or None."""
        for function in functions:
            for namespace, name in _iter_global_reads(function):
                before, now = self._contents.get(id(namespace)), _list_contents(namespace[name])
                if before is not None and [*map(id, before.get(name, ()))] != [*map(id, now)]:
                    return function, name
        return None


class ClosureSnapshots:
    """The variables that functions have captured, as they were when each function was first called."""

    def __init__(self) -> None:
        self._contents: dict[Callable[..., Any], dict[str, list[object]]] = {}

    def add(self, function: Callable[..., Any]) -> dict[str, Any]:
        """Record the captured variables of a function unless that has been done, and return their current values."""
        variables = _read_closure(function)
        self._contents.setdefault(function, _list_variables(variables))
        return variables

    def find_changed(self) -> tuple[Callable[..., Any], str] | None:
        """Return a function and a variable that has changed since, or None."""
        for function, before in self._contents.items():
            for name, now in _list_variables(_read_closure(function)).items():
                if [*map(id, before.get(name, ()))] != [*map(id, now)]:
                    return function, name
        return None


def _read_closure(function: Callable[..., Any]) -> dict[str, Any]:
    plain, variables = inspect.unwrap(function), {}
    for name, cell in zip(plain.__code__.co_freevars, plain.__closure__ or (), strict=True):
        with suppress(ValueError):  # The variable has no value yet.
            variables[name] = cell.cell_contents
    return variables


def _list_variables(namespace: dict[str, Any]) -> dict[str, list[object]]:
    return {name: _list_contents(value) for name, value in [*namespace.items()] if not name.startswith("__")}


def _list_contents(value: Any) -> list[object]:
    """Return an object and the objects that it directly contains, if it is a container or holds the user's settings."""
    kind = type(value)
    if issubclass(kind, dict):
        return [value, *dict.keys(value), *dict.values(value)]
    if kind in (list, set):
        return [value, *value]
    if kind.__name__ == "SimpleNamespace" or hasattr(kind, "__dataclass_fields__") or hasattr(kind, "model_fields"):
        return [value, *getattr(value, "__dict__", {}).values()]
    return [value]


def _iter_global_reads(function: Callable[..., Any]) -> Iterator[tuple[dict[str, Any], str]]:
    """Yield the global variables that a function and the user's functions that it calls read."""
    pending, seen = [inspect.unwrap(function)], set[CodeType]()
    while pending:
        current = pending.pop()
        if type(current) is not FunctionType or current.__code__ in seen:
            continue
        seen.add(current.__code__)
        for namespace, name in _iter_names(current.__code__, current.__globals__):
            yield namespace, name
            called = inspect.getattr_static(namespace[name], "__wrapped__", namespace[name])
            if type(called) is FunctionType and is_user_file(called.__code__.co_filename):
                pending.append(called)


def _iter_names(code: CodeType, namespace: dict[str, Any]) -> Iterator[tuple[dict[str, Any], str]]:
    module: Any = None
    for instruction in dis.get_instructions(code):
        owner = namespace if instruction.opname == "LOAD_GLOBAL" else None
        if type(module) is type(sys) and instruction.opname in ("LOAD_ATTR", "LOAD_METHOD"):
            owner = vars(module)
        module = None
        if owner is not None and instruction.argval in owner and not instruction.argval.startswith("__"):
            module = owner[instruction.argval]
            yield owner, instruction.argval
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _iter_names(constant, namespace)
