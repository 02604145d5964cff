"""Fails a workflow function that uses the original of an argument or a variable of which a task has changed its copy.

In plain Python, the function would see that change. Once it has waited for such a call, the changed objects are
*outdated*, and it must not pass them on, return them or read them. As long as any of them is still referenced, a trace
function sees each variable that the user's code loads, and follows the attributes and subscripts after it. So `rows =
clean(rows)` and `tables["a"] = clean(tables["a"])` are fine, and so is a branch that is not taken, or `order.name` if
the task has only assigned `order.total`. What was made from the original before the call counts too, if it follows its
changes: a view, an iterator, a bound method, or an array with the same memory.

The value of a module's variable is outdated in the same way. If the task has assigned the variable, its old value may
be used, but the variable must not be read until the function has assigned it too. A later task that reads the variable
does not count, so the trace pauses while a call is made.
"""

from __future__ import annotations

import gc
import operator
import sys
from collections.abc import Callable, ItemsView, Iterable, Iterator, KeysView, Mapping, Sequence, ValuesView
from contextlib import contextmanager, suppress
from functools import lru_cache
from types import BuiltinMethodType, CodeType, FrameType, FunctionType, GeneratorType, MethodWrapperType, ModuleType
from typing import Any, NamedTuple, NoReturn

from warrener.sdk.caller.state import format_variables
from warrener.sdk.conversion import get_module_name
from warrener.sdk.introspection.members import decode_key
from warrener.sdk.introspection.user_modules import is_user_module
from warrener.sdk.values.changed_arguments import MAX_CHANGES, list_parts
from warrener.sdk.values.changed_variables import ASSIGNED, hash_key
from warrener.sdk.variables import MISSING, get_member, is_code, locate

_MAX_SEARCHED_PARTS = 100
_SCALARS = frozenset({str, bytes, int, float, complex, bool, type(None)})
_LOADS = ("LOAD_FAST", "LOAD_DEREF", "LOAD_GLOBAL", "LOAD_NAME")
_CONSTANTS = ("LOAD_CONST", "LOAD_SMALL_INT", "LOAD_COMMON_CONSTANT")
_IGNORED = ("EXTENDED_ARG", "PUSH_NULL", "PRECALL", "NOP", "LOAD_FAST_AND_CLEAR", "TO_BOOL")
_BLIND_METHODS = frozenset({"append", "extend", "insert", "keys", "clear", "update"})
"""The methods of a collection that do not look at what it has."""
_KEY_FUNCTIONS = frozenset({"list", "tuple", "set", "sorted", "enumerate", "zip"})
"""The functions that see only the keys of a dictionary."""
_ARRAY_SHAPES = frozenset({"shape", "dtype", "ndim", "size"})
_ATTRIBUTE_FUNCTIONS = ("getattr", "hasattr")
_VIEWS = (KeysView, ValuesView, ItemsView, Iterator, BuiltinMethodType, MethodWrapperType)
_OPERATORS = {"+": operator.add, "-": operator.sub, "*": operator.mul}


class _Step(NamedTuple):
    """An instruction, without the differences between versions of Python."""

    action: str
    operand: Any = None


class _Original(NamedTuple):
    """An outdated object. `names` are the attributes or keys that the task has assigned or deleted, if known."""

    value: Any
    change: str
    names: set[str] | None


class _Assigned(NamedTuple):
    """A variable that a task has assigned, with the `value` that it still has here."""

    value: Any
    change: str


class _AssignedCell(NamedTuple):
    """The same for a variable of a closure."""

    cell: Any
    name: str
    assigned: _Assigned


class OutdatedOriginals:
    """The outdated objects of one workflow function. `abort` fails its run with a message, for the current line."""

    def __init__(self, abort: Callable[[str], NoReturn]) -> None:
        self._abort = abort
        self._outdated: dict[int, _Original] = {}
        self._harmless: dict[int, tuple[Any, int]] = {}
        """The large collections that hold nothing outdated, each with its length."""
        self._events = 0
        self._assigned: dict[tuple[int, str], _Assigned] = {}
        """The assigned variables, by the identity of their class, function or module's dictionary, and their name."""
        self._cells: dict[int, _AssignedCell] = {}
        """The assigned variables of closures, by the identity of their cell."""
        self._variable_names: set[str] = set()
        self._has_arguments = False
        self._harmless_frames: set[int] = set()

    def add(
        self,
        task: str,
        arguments: Mapping[str, Any],
        changes: Iterable[Sequence[Any]],
        variables: Mapping[str, Any],
    ) -> None:
        """Note what a call has changed in its copies of these arguments and variables."""
        counts = len(self._outdated), len(self._variable_names)
        for name, *way in changes:
            if name in arguments:
                self._has_arguments = True
                self._add_parts(arguments[name], way, f"{task} has changed its argument {name}")
            elif name in variables or (":" in name and way == [ASSIGNED]):
                change = f"{task} has changed the variable {format_variables([name])}"
                self._variable_names.update(part.strip("<>") for part in name.partition(":")[2].split("."))
                if way == [ASSIGNED]:
                    self._add_assigned(name, variables.get(name, MISSING), change)
                else:
                    self._add_parts(variables[name], way, change)
        if counts != (len(self._outdated), len(self._variable_names)):
            self._harmless.clear()
            self._harmless_frames.clear()

    def _add_parts(self, root: Any, way: list[Any], change: str) -> None:
        names = way.pop() if way and isinstance(way[-1], list) else None
        values = [root]
        for step in way:
            values = [part for value in values for part in _follow(value, step)]
        if None in way or (names is None and any(len(list_parts(one) or ()) > MAX_CHANGES for one in values)):
            change += f" (if more than {MAX_CHANGES} parts change, all count as changed)"
        for value in (value for value in values if type(value) not in _SCALARS):
            known = self._outdated[id(value)].names if id(value) in self._outdated else set()
            if known is not None and names is not None:
                known.update(names)
            self._outdated[id(value)] = _Original(value, change, None if names is None else known)
        self._events += len(values)

    def _add_assigned(self, name: str, value: Any, change: str) -> None:
        """Note an assignment. `value` is what the call has got, or `MISSING` for a new variable and for code."""
        if name.partition(":")[0] not in (*sys.modules, get_module_name("__main__")):
            return
        try:
            owner, key = locate(name)
        except LookupError:
            return
        present = get_member(owner, key)
        if value is MISSING and is_code(present):
            value = present
        if present is not value:  # The function has assigned it since the call.
            return
        if isinstance(owner, FunctionType) and key.startswith("<"):
            cell = (owner.__closure__ or ())[owner.__code__.co_freevars.index(key[1:-1])]
            self._cells[id(cell)] = _AssignedCell(cell, key[1:-1], _Assigned(value, change))
        elif is_code(owner) or "." not in name.partition(":")[2]:
            self._assigned[id(owner), key] = _Assigned(value, change)
        else:  # It is a part of a value that cannot be pickled as a whole.
            part = decode_key(key)
            self._add_parts(owner, [[part]] if isinstance(part, str) else [], change)

    def _is_active(self) -> bool:
        return bool(self._outdated or self._assigned or self._cells)

    def check(self, value: Any, use: str) -> None:
        """Fail the run if a value is outdated, or holds something that is. `use` says what is done with it."""
        if self._outdated and (change := self._find(value)):
            self._refuse(change, use)

    def _refuse(self, change: str, use: str) -> NoReturn:
        sys.settrace(None)
        self._abort(
            f"{change}, but only in its own copy, and the workflow {use}. Let the task return the changed value, "
            "and use only that, as in rows = clean(rows); or, if the change is not meant for the caller, "
            "write @task(private_arguments=True)"
        )

    @contextmanager
    def pause(self) -> Iterator[None]:
        """Check nothing in this thread during a block, and `watch` afterwards."""
        if self._is_active():
            sys.settrace(None)
        try:
            yield
        finally:
            self.watch()

    def watch(self) -> None:
        """Check from now on what the user's code reads in this thread."""
        if not self._is_active():
            return
        frames = []
        frame: FrameType | None = sys._getframe(1)  # noqa: SLF001
        while frame is not None:
            if _is_users(frame) and self._is_concerned(frame):
                frames.append(frame)
            frame = frame.f_back
        sys.settrace(self._enter)  # Beside a tool of `sys.monitoring`, a frame gets no opcodes if it asks before this.
        for frame in frames:
            frame.f_trace = self._trace
            frame.f_trace_opcodes = True

    def _is_concerned(self, frame: FrameType) -> bool:
        """Return whether an active frame must be traced. A task's cache stays outdated, and must not slow down all."""
        if self._has_arguments or frame.f_trace is not None:
            return True
        if id(frame) not in self._harmless_frames and self._can_reach(frame):
            return True
        self._harmless_frames.add(id(frame))
        return False

    def _can_reach(self, frame: FrameType) -> bool:
        code = frame.f_code
        names = (*code.co_names, *code.co_freevars)
        if code.co_name.startswith("<") or "globals" in names or not self._variable_names.isdisjoint(names):
            return True
        values = [*frame.f_locals.values(), *map(frame.f_globals.get, code.co_names)]
        has_code = any(isinstance(value, (ModuleType, type)) and _is_users_code(value) for value in values)
        has_code |= bool(self._assigned) and not {*_ATTRIBUTE_FUNCTIONS, "vars", "__dict__"}.isdisjoint(names)
        return has_code or bool(self._find(values))

    def _enter(self, frame: FrameType, _event: str, _argument: Any) -> Any:
        if not (_is_users(frame) and self._can_reach(frame)):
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
                if steps[position].action == "store global":
                    self._note_store(frame.f_globals, steps[position].operand)
                elif steps[position].action == "store cell":
                    self._cells.pop(self._find_cell(frame, steps[position].operand), None)
                else:
                    self._check_load(frame, steps, position)
        return self._trace

    def _forget_unreferenced(self) -> None:
        self._events += 1
        if self._events >= len(self._outdated):
            self._events = 0
            for key in [*self._outdated]:  # A holder comes before its parts, and releases them.
                if not (_is_shared(self._outdated[key], 0) or _has_shared_base(self._outdated[key].value)):
                    del self._outdated[key]
            if not self._is_active():
                self._harmless.clear()
                self._has_arguments = False
                sys.settrace(None)

    def _check_load(self, frame: FrameType, steps: Sequence[_Step], position: int) -> None:
        variables = frame.f_locals

        def read(step: _Step) -> Any:
            if step.action != "load":
                return step.operand if step.action == "constant" else MISSING
            return variables[step.operand] if step.operand in variables else frame.f_globals.get(step.operand, MISSING)

        name = steps[position].operand
        use = f"now reads the unchanged original through {name}"
        value = {**variables} if name == "locals" else read(steps[position])
        if self._assigned and name not in variables:
            self._check_assigned((id(frame.f_globals), name), value, use)
        if name == "globals":
            self._check_namespace(frame.f_globals, use)
        if key := self._find_cell(frame, name):
            assigned = self._cells[key].assigned
            if assigned.value is value:
                self._refuse(assigned.change, use)
        self._check_expression(value, steps, position, read, use)

    def _find_cell(self, frame: FrameType, name: str) -> int:
        """Return the key in `_cells` of a frame's variable, or 0."""
        if name not in frame.f_code.co_freevars:
            return 0
        return next((key for key, one in self._cells.items() if one.name == name and _has_cell(frame, one)), 0)

    def _check_lookup(
        self, value: Any, before: _Step, after: Sequence[_Step], read: Callable[[_Step], Any], use: str
    ) -> None:
        """Check the attributes that the steps around an expression read, also by `getattr` or `vars`."""
        step = after[1] if after[0].action == "copy" else after[0]
        function = before.operand if before.action == "load" else ""
        is_name = type(read(step)) is str and after[1].action in ("call", "load", "constant")
        if step.action == "attribute" and step.operand != "__dict__":
            self._check_attribute(value, step.operand, use)
        elif function in _ATTRIBUTE_FUNCTIONS and is_name:
            self._check_attribute(value, read(step), use)
        elif step.action == "attribute" or function in (*_ATTRIBUTE_FUNCTIONS, "vars", "dir"):
            self._check_namespace(value, use)

    def _check_namespace(self, owner: Any, use: str) -> None:
        """Fail the run if a task has assigned any member of an owner, all of which are being read."""
        owner = vars(owner) if isinstance(owner, ModuleType) else owner
        for key in self._assigned:
            if key[0] == id(owner):
                self._check_assigned(key, get_member(owner, key[1]), use)

    def _check_attribute(self, value: Any, name: str, use: str) -> None:
        """Fail the run if a task has assigned an attribute of a value, or has added it."""
        for owner in _list_owners(value):
            attributes = owner if type(owner) is dict else getattr(owner, "__dict__", {})
            self._check_assigned((id(owner), name), attributes.get(name, MISSING), use)
            if name in attributes:
                return

    def _check_expression(
        self, value: Any, steps: Sequence[_Step], position: int, read: Callable[[_Step], Any], use: str
    ) -> None:
        """Follow the attributes and subscripts after the variable at a position, which has a value."""
        end = position + 1
        while type(value) not in _SCALARS:
            action, key, following = _read_access(value, steps, end, read)
            original = self._outdated.get(id(value))
            if self._assigned:
                self._check_lookup(value, steps[position - 1], steps[end : end + 2], read, use)
            if original and steps[end] == ("attribute", "clear") and isinstance(value, (list, dict, set)):
                del self._outdated[id(value)]
                return
            if original and not self._admit(original, key, is_store=action == "store"):
                break
            if not original and not _is_array(value) and self._find_viewed(value):
                break
            if action == "store":
                self._note_store(value, key)
                return
            if action == "attribute" and _is_array(value) and key not in _ARRAY_SHAPES:
                break
            part = _get_attribute(value, key) if action == "attribute" else _get_item(value, key)
            if action == "attribute" and part is MISSING:
                return  # A method of the user's is traced itself.
            if part is MISSING:
                if not original and _is_blind(value, steps, position, end):
                    return
                break
            value = part
            end = following
        self.check(value, use)

    def _note_store(self, owner: Any, key: Any) -> None:
        if type(key) is str:
            self._assigned.pop((id(vars(owner) if isinstance(owner, ModuleType) else owner), key), None)

    def _check_assigned(self, key: tuple[int, str], value: Any, use: str) -> None:
        assigned = self._assigned.get(key)
        if assigned is not None and assigned.value is value:  # Otherwise it has been assigned, as by `setattr`.
            self._refuse(assigned.change, use)

    def _admit(self, original: _Original, name: Any, *, is_store: bool) -> bool:
        """Return whether a part of an outdated object may be used. One that is assigned is up to date from then on."""
        if original.names is None or type(name) is not str:
            return False
        forms = {name, hash_key(name)}
        if is_store:
            original.names.difference_update(forms)
            if not original.names:
                del self._outdated[id(original.value)]
        return original.names.isdisjoint(forms)

    def _find_viewed(self, value: Any) -> str:
        """Return the description of the change of an outdated object that a value is a view of, if there is one."""
        if _is_array(value):
            overlaps = sys.modules["numpy"].shares_memory
            arrays = (one for one in self._outdated.values() if _is_array(one.value))
            return next((one.change for one in arrays if overlaps(one.value, value)), "")
        if type(value) is GeneratorType:  # Only the source of a generator expression is out of the trace's sight.
            source = value.gi_frame and value.gi_frame.f_locals.get(".0")  # A list itself, or else its iterator.
            return self._outdated[id(source)].change if id(source) in self._outdated else self._find_viewed(source)
        if type(value).__module__ != "builtins" or not isinstance(value, _VIEWS):
            return ""
        for viewed in gc.get_referents(value):
            if id(viewed) in self._outdated:
                return self._outdated[id(viewed)].change
        return ""

    def _find(self, root: Any) -> str:
        """Return the description of the change of an outdated object in a value, if there is one."""
        pending = [root]
        visited: dict[int, Any] = {}
        large: dict[int, tuple[Any, int]] = {}
        while pending:
            value = pending.pop()
            if id(value) in self._outdated:
                return self._outdated[id(value)].change
            if type(value) in _SCALARS or id(value) in visited:
                continue
            visited[id(value)] = value
            if change := self._find_viewed(value):
                return change
            is_collection = isinstance(value, (list, tuple, dict, set))
            if is_collection and id(value) in self._harmless and self._harmless[id(value)][1] == len(value):
                continue
            parts = value if is_collection else list_parts(value) or ()
            parts = parts.values() if isinstance(parts, dict) else parts
            pending += () if _SCALARS.issuperset(map(type, parts)) else parts
            if is_collection and len(value) > _MAX_SEARCHED_PARTS:
                large[id(value)] = value, len(value)
        self._harmless.update(large)
        return ""


def is_referenced(arguments: Any, name: Any, depth: int = 2) -> bool:
    """Return whether anything but a collection refers to one of its values, or may refer to a part of that."""
    if type(arguments[name]) in _SCALARS:
        return False
    if _is_shared(arguments, name):
        return True
    value = arguments[name]
    if _has_shared_base(value):
        return True
    if not depth or type(value) not in (list, tuple, dict):
        return list_parts(value) is not None
    keys = value if isinstance(value, dict) else range(len(value))
    return any(is_referenced(value, key, depth - 1) for key in keys)


def _is_shared(holder: Any, key: Any) -> bool:
    """Return whether an item has other references than that of its holder, and the one for this call."""
    return sys.getrefcount(holder[key]) > 2  # noqa: PLR2004


def _is_array(value: Any) -> bool:
    return isinstance(value, getattr(sys.modules.get("numpy"), "ndarray", ()))


def _has_shared_base(value: Any) -> bool:
    """Return whether a value is a view of an array to which something else refers."""
    return _is_array(value) and value.base is not None and sys.getrefcount(value.base) > 2  # noqa: PLR2004


def _is_users(frame: FrameType) -> bool:
    module = sys.modules.get(frame.f_globals.get("__name__", ""))
    return is_user_module(module) or (module is None and ": " in frame.f_code.co_filename)


def _is_users_code(value: ModuleType | type | FunctionType) -> bool:
    return is_user_module(value if isinstance(value, ModuleType) else sys.modules.get(value.__module__))


def _follow(value: Any, step: Any) -> Iterable[Any]:
    """Return what a step of a change leads to. That is the value itself if it lacks such a part, as a future does."""
    parts = list_parts(value) or {step: value}
    return parts.values() if step is None else [parts.get(step, value)]


def _read_access(value: Any, steps: Sequence[_Step], start: int, read: Callable[[_Step], Any]) -> tuple[str, Any, int]:
    """Return what some steps do with a value, the name or the key that they use, and the position after them."""
    if steps[start].action == "copy" and steps[start + 1].action == "attribute":  # As in `order.total += 1`.
        start += 1
    action, name = steps[start]
    if action == "store attribute":
        return "store", name, start + 1
    if action == "attribute" and not isinstance(value, (list, tuple, dict)) and name != "__dict__":
        return "attribute", name, start + 1
    is_lookup = action == "attribute" and name in ("get", "pop") and isinstance(value, dict)
    stack: list[Any] = []
    for end in range(start + is_lookup, len(steps)):
        step = steps[end]
        if len(stack) == 1 and (step == ("call", 1) if is_lookup else step.action in ("item", "store item")):
            return "store" if step.action == "store item" else "item", stack[0], end + 1
        if step.action in ("load", "constant"):
            stack.append(read(step))
        elif not _compute(step, stack):
            break
    return "other", MISSING, start


def _compute(step: _Step, stack: list[Any]) -> bool:
    """Apply a step of a key's expression to its operands, if that runs none of the user's code."""
    counts = {"attribute": 1, "format": 1, "operator": 2, "item": 2, "slice": step.operand, "join": step.operand}
    if step.action == "tuple" and 0 < step.operand <= len(stack):
        stack[-step.operand :] = [tuple(stack[-step.operand :])]
        return True
    count = counts.get(step.action)
    if count is None or len(stack) < count:
        return False
    operands = stack[-count:]
    if step.action in ("attribute", "item"):
        result = _get_item(*operands) if step.action == "item" else _get_attribute(operands[0], step.operand)
    elif not _SCALARS.issuperset(map(type, operands)):
        return False
    elif step.action in ("format", "join"):
        result = "".join(map(str, operands))
    else:
        result = MISSING
        with suppress(TypeError):
            result = (slice if step.action == "slice" else _OPERATORS[step.operand])(*operands)
    stack[-count:] = [result]
    return True


def _is_blind(value: Any, steps: Sequence[_Step], start: int, end: int) -> bool:
    """Return whether the step after an expression leaves the parts of its value alone."""
    action, name = steps[end]
    if action in ("store", "test") or (action == "attribute" and name in _BLIND_METHODS):
        return True
    if action in ("iterate", "contains"):
        return isinstance(value, dict)
    count = 1
    while steps[end + count - 1].action in ("load", "constant"):
        count += 1
    before = steps[start - 1]
    if before.action != "load" or steps[end + count - 1] != ("call", count):
        return False
    return bool(before.operand == "len" or (before.operand in _KEY_FUNCTIONS and isinstance(value, dict)))


def _get_attribute(value: Any, name: str) -> Any:
    """Return an attribute that an object or its class stores, without running any of the user's code."""
    part = getattr(value, "__dict__", {}).get(name, MISSING)
    if part is MISSING:
        part = (list_parts(value) or {}).get(name, MISSING)
    if part is MISSING:
        classes = (owner for owner in _list_owners(value) if isinstance(owner, type))
        inherited = next((vars(owner)[name] for owner in classes if name in vars(owner)), MISSING)
        part = MISSING if is_code(inherited) else inherited
    return part


def _list_owners(value: Any) -> Sequence[Any]:
    """Return the module's dictionary, or the object and the classes, in which Python looks for a value's attributes."""
    if isinstance(value, ModuleType):
        return [vars(value)]
    return value.__mro__ if isinstance(value, type) else (value, *type(value).__mro__)


def _has_cell(frame: FrameType, assigned: _AssignedCell) -> bool:
    """Return whether a frame's variable is in a cell. A frame shows only the content, so this changes it briefly."""
    content = assigned.cell.cell_contents
    assigned.cell.cell_contents = assigned
    try:
        return frame.f_locals.get(assigned.name) is assigned
    finally:
        assigned.cell.cell_contents = content
        frame.f_locals  # noqa: B018 - before Python 3.13, the trace writes the latest snapshot back to the frame


def _get_item(collection: Any, key: Any) -> Any:
    """Return an item of a plain collection, without running any of the user's code."""
    if all(type(one) in _SCALARS or type(one) is slice for one in (key if type(key) is tuple else (key,))):
        with suppress(LookupError, TypeError):
            if isinstance(collection, dict):
                return dict.get(collection, key)
            if type(collection) in (list, tuple):
                return collection[key]
            if _is_array(collection):  # An element would be a copy.
                return collection[(*key, ...) if type(key) is tuple else (key, ...)]
    return MISSING


@lru_cache(maxsize=1_024)
def _list_steps(code: CodeType) -> tuple[list[_Step], dict[int, list[int]]]:
    """Return the steps of some code, and for the offset of each instruction the positions of the variables it uses."""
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
        elif name == "BINARY_SLICE":
            new = [_Step("slice", 2), _Step("item")]
        else:
            new = [] if name in _IGNORED else [_make_step(name, instruction.argval, instruction.argrepr)]
        loads = [len(steps) + n for n, step in enumerate(new) if step.action in ("load", "store global", "store cell")]
        positions.update(dict.fromkeys((offset, instruction.offset), loads))
        steps += new
        offset = offset if name == "EXTENDED_ARG" else None
    return [*steps, _Step("other"), _Step("other")], positions


def _make_step(name: str, operand: Any, text: str) -> _Step:
    symbol = (
        text if name == "BINARY_OP" else {"BINARY_ADD": "+", "BINARY_SUBTRACT": "-", "BINARY_MULTIPLY": "*"}.get(name)
    )
    if symbol in _OPERATORS:
        return _Step("operator", symbol)
    if name in _CONSTANTS:
        return _Step("constant", operand)
    if name == "BINARY_SUBSCR" or symbol == "[]":
        return _Step("item")
    if name == "FORMAT_SIMPLE" or (name, text) == ("FORMAT_VALUE", ""):
        return _Step("format")
    if name.startswith("POP_JUMP") or name == "UNARY_NOT":
        return _Step("test")
    actions = {
        "LOAD_ATTR": "attribute", "LOAD_METHOD": "attribute", "STORE_ATTR": "store attribute", "GET_ITER": "iterate",
        "STORE_SUBSCR": "store item", "DELETE_SUBSCR": "store item", "STORE_FAST": "store", "CALL": "call",
        "CALL_FUNCTION": "call", "CALL_METHOD": "call", "CONTAINS_OP": "contains", "BUILD_SLICE": "slice",
        "BUILD_STRING": "join", "BUILD_TUPLE": "tuple", "STORE_GLOBAL": "store global", "COPY": "copy",
        "DUP_TOP": "copy", "STORE_DEREF": "store cell",
    }  # fmt: skip
    return _Step(actions.get(name, "other"), operand)
