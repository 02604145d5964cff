"""Fails a workflow function that uses the original of an argument which a task has changed in its own copy.

In plain Python, the function would see that change. Once it has waited for such a call, the changed objects are
*outdated*, and it must not pass them on, return them or read them. As long as any of them is still referenced, a trace
function sees each variable that the user's code loads, and follows the attributes and subscripts after it. So
`rows = clean(rows)` and `tables["a"] = clean(tables["a"])` are fine, and so is a branch that is not taken.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from types import CodeType, FrameType, FunctionType, ModuleType
from typing import Any, NamedTuple, NoReturn

from warrener.sdk.changed_arguments import list_parts
from warrener.sdk.code_references import is_user_module

_MAX_DEPTH = 8
_MAX_SEARCHED_PARTS = 100
_SCALARS = frozenset({str, bytes, int, float, complex, bool, type(None)})
_LOADS = ("LOAD_FAST", "LOAD_DEREF", "LOAD_GLOBAL", "LOAD_NAME")
_CONSTANTS = ("LOAD_CONST", "LOAD_SMALL_INT")
_IGNORED = ("EXTENDED_ARG", "PUSH_NULL", "PRECALL", "NOP", "LOAD_FAST_AND_CLEAR")
_BLIND_METHODS = frozenset({"append", "extend", "insert", "keys", "clear", "update"})
"""The methods of a collection that do not look at what it has."""
_MISSING = object()


class _Step(NamedTuple):
    """An instruction, without the differences between versions of Python."""

    action: str
    operand: Any = None


class OutdatedOriginals:
    """The outdated objects of one workflow function. `abort` fails its run with a message, for the current line."""

    def __init__(self, abort: Callable[[str], NoReturn]) -> None:
        self._abort = abort
        self._outdated: dict[int, tuple[Any, str]] = {}
        self._harmless: dict[int, tuple[Any, int]] = {}
        """The large collections that hold nothing outdated, each with its length."""
        self._events = 0

    def add(self, task: str, arguments: Mapping[str, Any], changes: Iterable[Sequence[Any]]) -> None:
        """Note the result of `ArgumentWatcher.list_changes` for a call with these arguments."""
        for name, *way in (change for change in changes if change[0] in arguments):
            value = arguments[name]
            for step in way:
                value = (list_parts(value) or {}).get(step, value)
            if type(value) not in _SCALARS:
                self._outdated[id(value)] = value, f"{task} has changed its argument {name}"
        self._harmless.clear()

    def check(self, value: Any, use: str) -> None:
        """Fail the run if a value is outdated, or holds something that is. `use` says what is done with it."""
        if self._outdated and (change := self._find(value, _MAX_DEPTH)):
            sys.settrace(None)
            self._abort(
                f"{change}, but only in its own copy, and the workflow {use}. Return the changed value from the task, "
                "and use that; or, if the change is not meant for the caller, write @task(private_arguments=True)"
            )

    def watch(self) -> None:
        """Check from now on what the user's code reads in this thread."""
        if not self._outdated:
            return
        frame: FrameType | None = sys._getframe(1)  # noqa: SLF001
        while frame is not None:
            if _is_users(frame):
                frame.f_trace_opcodes = True
                frame.f_trace = self._trace
            frame = frame.f_back
        sys.settrace(self._enter)

    def _enter(self, frame: FrameType, _event: str, _argument: Any) -> Any:
        if not _is_users(frame):
            return None
        values = [*frame.f_locals.values(), *map(frame.f_globals.get, frame.f_code.co_names)]
        has_code = any(isinstance(value, (ModuleType, type)) and _is_users_code(value) for value in values)
        if not (has_code or frame.f_code.co_name.startswith("<") or self._find(values, _MAX_DEPTH)):
            return None
        frame.f_trace = self._trace
        frame.f_trace_opcodes = True
        return self._trace

    def _trace(self, frame: FrameType, event: str, _argument: Any) -> Any:
        if event == "line":
            self._forget_unreferenced()
        elif event == "opcode":
            steps, positions = _list_steps(frame.f_code)
            for position in positions.get(frame.f_lasti, ()):
                self._check_load(frame, steps, position)
        return self._trace

    def _forget_unreferenced(self) -> None:
        self._events += 1
        if self._events >= len(self._outdated):
            self._events = 0
            self._outdated = {key: entry for key, entry in self._outdated.items() if _is_shared(entry, 0)}
            if not self._outdated:
                self._harmless.clear()
                sys.settrace(None)

    def _check_load(self, frame: FrameType, steps: Sequence[_Step], position: int) -> None:
        variables = frame.f_locals

        def read(step: _Step) -> Any:
            if step.action != "load":
                return step.operand if step.action == "constant" else _MISSING
            return variables[step.operand] if step.operand in variables else frame.f_globals.get(step.operand, _MISSING)

        value = read(steps[position])
        end = position + 1
        while type(value) not in _SCALARS and id(value) not in self._outdated:
            step, following = steps[end], steps[end + 1]
            if step.action == "store attribute" or following.action == "store item":
                return
            if step.action == "attribute":
                part = getattr(value, "__dict__", {}).get(step.operand, _MISSING)
                part = (list_parts(value) or {}).get(step.operand, _MISSING) if part is _MISSING else part
                if part is _MISSING and (step.operand in _BLIND_METHODS or not isinstance(value, (list, tuple, dict))):
                    return  # A method of the user's is traced itself.
            else:
                part = _get_item(value, read(step)) if following.action == "item" else _MISSING
            if part is _MISSING:
                is_measured = steps[position - 1] == ("load", "len")
                is_iterated = step.action == "iterate" and isinstance(value, dict)
                if is_measured or is_iterated or step.action == "store":
                    return
                break
            value = part
            end += 1 if step.action == "attribute" else 2
        self.check(value, f"now reads the unchanged original through {steps[position].operand}")

    def _find(self, value: Any, depth: int) -> str:
        """Return the description of the change of an outdated object in a value, if there is one."""
        if id(value) in self._outdated:
            return self._outdated[id(value)][1]
        if type(value) in _SCALARS or not depth:
            return ""
        is_collection = isinstance(value, (list, tuple, dict, set))
        if is_collection and id(value) in self._harmless and self._harmless[id(value)][1] == len(value):
            return ""
        parts = value if is_collection else list_parts(value) or ()
        parts = parts.values() if isinstance(parts, dict) else parts
        for part in () if _SCALARS.issuperset(map(type, parts)) else [*parts]:
            if change := self._find(part, depth - 1):
                return change
        if is_collection and len(value) > _MAX_SEARCHED_PARTS:
            self._harmless[id(value)] = value, len(value)
        return ""


def is_referenced(arguments: Any, name: Any, depth: int = 2) -> bool:
    """Return whether anything but a collection refers to one of its values, or may refer to a part of that."""
    if type(arguments[name]) in _SCALARS:
        return False
    if _is_shared(arguments, name):
        return True
    value = arguments[name]
    if not depth or type(value) not in (list, tuple, dict):
        return list_parts(value) is not None
    keys = value if isinstance(value, dict) else range(len(value))
    return any(is_referenced(value, key, depth - 1) for key in keys)


def _is_shared(holder: Any, key: Any) -> bool:
    """Return whether an item has other references than that of its holder, and the one for this call."""
    return sys.getrefcount(holder[key]) > 2  # noqa: PLR2004


def _is_users(frame: FrameType) -> bool:
    module = sys.modules.get(frame.f_globals.get("__name__", ""))
    return is_user_module(module) or (module is None and ": " in frame.f_code.co_filename)


def _is_users_code(value: ModuleType | type | FunctionType) -> bool:
    return is_user_module(value if isinstance(value, ModuleType) else sys.modules.get(value.__module__))


def _get_item(collection: Any, key: Any) -> Any:
    """Return an item of a plain collection, without running any of the user's code."""
    if type(key) in _SCALARS or type(key) is tuple:
        with suppress(LookupError, TypeError):
            if isinstance(collection, dict):
                return dict.get(collection, key)
            if type(collection) in (list, tuple):
                return collection[key]
    return _MISSING


@lru_cache(maxsize=1_024)
def _list_steps(code: CodeType) -> tuple[list[_Step], dict[int, list[int]]]:
    """Return the steps of some code, and for the offset of each instruction the positions of the variables it loads."""
    import dis

    steps = [_Step("other")]
    positions = dict[int, list[int]]()
    offset = None
    for instruction in dis.get_instructions(code):
        offset = (
            instruction.offset if offset is None else offset
        )  # The trace reports a prefix in place of what follows.
        name = instruction.opname
        operands = instruction.argval if isinstance(instruction.argval, tuple) else (instruction.argval,)
        if name.startswith("STORE_FAST_LOAD"):
            new = [_Step("store"), *([_Step("load", operands[1])] if operands[0] != operands[1] else ())]
        elif name.startswith(_LOADS) and name not in _IGNORED:
            new = [_Step("load", operand) for operand in operands]
        else:
            new = [] if name in _IGNORED else [_Step(_get_action(name, instruction.argrepr), instruction.argval)]
        loads = [len(steps) + n for n, step in enumerate(new) if step.action == "load"]
        positions.update(dict.fromkeys((offset, instruction.offset), loads))
        steps += new
        offset = offset if name == "EXTENDED_ARG" else None
    return [*steps, _Step("other"), _Step("other")], positions


def _get_action(name: str, operator: str) -> str:
    if name in _CONSTANTS:
        return "constant"
    if name == "BINARY_SUBSCR" or (name, operator) == ("BINARY_OP", "[]"):
        return "item"
    actions = {
        "LOAD_ATTR": "attribute", "LOAD_METHOD": "attribute", "STORE_ATTR": "store attribute", "GET_ITER": "iterate",
        "STORE_SUBSCR": "store item", "DELETE_SUBSCR": "store item", "STORE_FAST": "store",
    }  # fmt: skip
    return actions.get(name, "other")
