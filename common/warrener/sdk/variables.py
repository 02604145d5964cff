"""Finds, compares, pickles and assigns the variables of the user's modules. `warrener.sdk.caller.state` says why.

A variable has a *name* such as `flow:LIMIT`. The members of a class or a function are variables too, as in
`flow:Settings.limit`. So are those of a dictionary or an object that cannot be pickled as a whole. See
`warrener.sdk.introspection.members`.
"""

from __future__ import annotations

import io
import os
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from importlib import import_module
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple

from warrener.sdk import pickling
from warrener.sdk.code_references import NOTEBOOK, find_import_name, reduce_code, unwrap
from warrener.sdk.conversion import find_object, get_module_name
from warrener.sdk.encoding import SerializationError
from warrener.sdk.introspection import lazy_imports, members
from warrener.sdk.introspection.user_modules import is_user_module
from warrener.sdk.pickling import DIRECTORY_REFERENCE

_MAX_PART_DEPTH = 4
_MAX_KEPT_BYTES = 16 * 1024 * 1024
_SCALARS = (type(None), bool, int, float, complex, str, bytes)
_CODE = (BuiltinFunctionType, ModuleType, type)
_DYNAMIC_LOOKUPS = frozenset({"globals", "vars", "eval", "exec", "__dict__", "__globals__"})
_NAMESPACE_CLASSES = ("SimpleNamespace", "Namespace")
_SET_OPCODES = (b"\x8f\x94", b"\x91\x94")
"""A pickle with a set or a frozen set in it has one of these."""
MISSING = object()


class Variable(NamedTuple):
    """A variable of a module, with its present value. `is_setting` says that it is a part of a library's object."""

    name: str
    value: Any
    is_setting: bool = False


class Digest(NamedTuple):
    """What pickling a value has shown.

    Attributes:
        text: Is equal for equal values. It is empty if the value cannot be pickled.
        code: The functions and classes that the value contains.
        problem: Why it cannot be pickled.
        pickle: The pickle, if that was asked for and is not too large to keep.
    """

    text: str
    code: tuple[Any, ...] = ()
    problem: str = ""
    pickle: bytes = b""


def is_code(value: Any) -> bool:
    """Return whether a value is a module, a class or a function, which a job gets by its own import."""
    if issubclass(type(value), _CODE) or type(value).__module__ in ("typing", "__future__"):
        return True
    return hasattr(type(value), "__get__")  # It is a wrapper of a function, or a field of a class.


def is_immutable(value: Any) -> bool:
    """Return whether a value is unchanged as long as it is the same object."""
    return type(value) in _SCALARS or is_code(value)


def iter_variables(module: ModuleType) -> Iterator[Variable]:
    """Yield the variables at the top level of a module."""
    module_name = get_module_name(module.__name__)
    for name, value in [*vars(module).items()]:
        if not name.startswith("__"):
            yield Variable(f"{module_name}:{name}", value)


def list_constants(module: ModuleType) -> list[str]:
    """Return the variables that one statement of a module computes, and whose values are texts, numbers or times."""
    simple = {
        name
        for name, value in [*vars(module).items()]
        if type(value) in (int, float, str) or type(value).__module__.startswith(("pathlib", "datetime", "uuid"))
    }
    if all(name.startswith("__") for name in simple):
        return []
    import ast

    try:
        with open(getattr(module.__loader__, "path", None) or str(module.__file__), "rb") as file:
            tree = ast.parse(file.read())
    except (OSError, SyntaxError):
        return []
    assigned = [node.id for node in ast.walk(tree) if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)]
    constants = []
    for statement in tree.body:
        if isinstance(statement, (ast.Assign, ast.AnnAssign)) and ast.Call in map(type, ast.walk(statement)):
            target = statement.targets[0] if isinstance(statement, ast.Assign) else statement.target
            if isinstance(target, ast.Name) and target.id in simple and assigned.count(target.id) == 1:
                constants.append(f"{get_module_name(module.__name__)}:{target.id}")
    return constants


def find_definition(code: Any) -> Variable | None:
    """Return the variable under which a job finds a class or a function, perhaps inside decorators."""
    name = find_import_name(code)
    with suppress(LookupError):
        return None if name is None else Variable(name, read(name))
    return None


def list_members(variable: Variable) -> list[Variable]:
    """Return the members of a variable.

    Of a library's object, such as an HTTP client, only those count that the user's code can set.
    """
    value = variable.value
    if is_code(value):
        return _list_code_members(variable)
    if variable.name.partition(":")[2].count(".") >= _MAX_PART_DEPTH:
        return []
    is_plain = issubclass(type(value), dict) or _is_record(value)
    return [
        Variable(f"{variable.name}.{key}", member, variable.is_setting or not is_plain)
        for key, member in members.list_members(value).items()
        if key.isprintable() and (is_plain or _is_settable(type(value), key))
    ]


def _list_code_members(variable: Variable) -> list[Variable]:
    code = variable.value
    if isinstance(code, ModuleType) or not _is_users(unwrap(code)):
        return []
    found = members.list_members(code)
    if isinstance(code, FunctionType) and not _is_users(code):  # It comes from a library's decorator.
        found = {members.WRAPPED: found[members.WRAPPED]}
    return [Variable(f"{variable.name}.{key}", value) for key, value in found.items()]


def _is_users(code: Any) -> bool:
    """Return whether the user has written a class or a plain function."""
    if isinstance(code, FunctionType):
        return is_user_module(sys.modules.get(code.__globals__.get("__name__", "")))
    return isinstance(code, type) and is_user_module(sys.modules.get(code.__module__))


def _is_settable(kind: type, name: str) -> bool:
    """Return whether an attribute is public, or lies behind a property that has a setter."""
    return name[:1] != "_" or getattr(getattr(kind, name[1:], None), "fset", None) is not None


def is_opaque(variable: Variable) -> bool:
    """Return whether only its identity counts. Using a library changes the content of its objects."""
    is_data = type(variable.value) in (*_SCALARS, list, tuple, set) or issubclass(type(variable.value), Mapping)
    return is_code(variable.value) or (variable.is_setting and not is_data)


def _is_record(value: Any) -> bool:
    """Return whether all attributes of an object are the user's data."""
    return not is_code(value) and (type(value).__name__ in _NAMESPACE_CLASSES or _is_users(type(value)))


# ── Which variables a function reads ────────────────────────────────────────────────────────────────────────


class ReadFinder:
    """Finds the variables that some code names, also through the user's functions and classes that it names.

    Args:
        list_members: Returns the members of a class or a function.

    Attributes:
        names: All names and texts in that code.
        modules: The user's modules that it can reach.
    """

    def __init__(self, list_members: Callable[[Any], Iterable[Variable]]) -> None:
        self._list_members = list_members
        self.names: set[str] = set()
        self.modules: dict[str, ModuleType] = {}
        self._seen: dict[int, Any] = {}
        self._found: set[str] = set()

    @property
    def code(self) -> list[Any]:
        """The functions, classes and modules that it has reached."""
        return [*self._seen.values()]

    def iter_reads(self, roots: Iterable[Any]) -> Iterator[Variable]:
        """Yield each variable that some functions or classes can read, unless an earlier call has yielded it."""
        pending = [*roots]
        while pending:
            code = pending.pop()
            if id(code) in self._seen:
                continue
            self._seen[id(code)] = code
            for variable in self._iter_direct_reads(code, pending):
                if variable.name not in self._found:
                    self._found.add(variable.name)
                    if is_code(variable.value):
                        pending.append(variable.value)
                    yield variable

    def _iter_direct_reads(self, code: Any, pending: list[Any]) -> Iterator[Variable]:
        inner = (getattr(code, name, None) for name in ("__wrapped__", "__func__", "fget", "func"))
        if not isinstance(code, (type, ModuleType)):
            pending += filter(is_code, inner)
        if not isinstance(code, ModuleType):
            yield from self._list_members(code)
        if isinstance(code, type) and is_user_module(sys.modules.get(code.__module__)):
            pending += code.__bases__
            pending += filter(is_code, vars(code).values())
        elif isinstance(code, FunctionType):
            if code.__globals__.get("__name__") == "functools":  # It may come from `singledispatch`.
                pending += getattr(code, "registry", {}).values()
            for cell in code.__closure__ or ():
                with suppress(ValueError):  # It is empty.
                    pending.append(cell.cell_contents if is_code(cell.cell_contents) else type(cell.cell_contents))
            module = sys.modules.get(code.__globals__.get("__name__", ""))
            if module is None or is_user_module(module):
                yield from self._iter_named(code, module, pending)

    def _iter_named(self, function: FunctionType, home: ModuleType | None, pending: list[Any]) -> Iterator[Variable]:
        names = list_names(function.__code__)
        self.names |= names
        modules = [module for name in names if name != "__main__" and is_user_module(module := sys.modules.get(name))]
        package = function.__globals__.get("__package__")
        modules += (module for name in names if is_user_module(module := sys.modules.get(f"{package}.{name}")))
        if home is not None and vars(home) is function.__globals__:
            modules.append(home)
        else:  # The function has been pickled with its variables.
            values = [function.__globals__[name] for name in names if name in function.__globals__]
            modules += filter(is_user_module, values)
            pending += (value if is_code(value) else type(value) for value in values)
        for module in modules:  # The list grows.
            assert module is not None
            module_name = get_module_name(module.__name__)
            self.modules[module_name] = module
            namespace = vars(module)
            is_dynamic = not names.isdisjoint(_DYNAMIC_LOOKUPS) if module is home else "getattr" in names
            for name in sorted(namespace if is_dynamic and module_name != NOTEBOOK else names & namespace.keys()):
                if not name.startswith("__"):
                    value = lazy_imports.peek(namespace[name])
                    if is_user_module(value) and value not in modules:
                        modules.append(value)
                    yield Variable(f"{module_name}:{name}", value)


@lru_cache(maxsize=4_096)
def list_names(code: CodeType) -> frozenset[str]:
    """Return the global names and attributes that some code mentions, and its texts if it looks things up by name."""
    names = {*code.co_names}
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            names |= list_names(constant)
        elif isinstance(constant, str) and not names.isdisjoint({"getattr", "import_module", *_DYNAMIC_LOOKUPS}):
            names.add(constant)
    return frozenset(names)


def list_related_modules(start: ModuleType) -> list[ModuleType]:
    """Return a module, and the user's modules from which it has taken anything, directly or not."""
    modules = [start]
    for module in modules:  # The list grows.
        for value in map(lazy_imports.peek, [*vars(module).values()]):
            kind = type(value)
            owner = getattr(value, "__module__", "") if is_code(value) else kind.__module__
            related = value if issubclass(kind, ModuleType) else sys.modules.get(str(owner))
            if related is not None and related not in modules and is_user_module(related):
                modules.append(related)
    return modules


# ── Pickling ────────────────────────────────────────────────────────────────────────────────────────────────


class _Hasher:
    """A file that keeps the digest of its content, whether that has one of some texts, and up to `max_bytes` of it."""

    def __init__(self, *wanted: bytes, max_bytes: int = 0) -> None:
        self.digest = import_module("hashlib").sha256()
        self._wanted = [*filter(None, wanted)]
        self.has_text = False
        self.chunks: list[bytes] = []
        self._free_bytes = max_bytes

    def write(self, data: Any) -> None:
        is_bytes = isinstance(data, bytes)
        content = data if is_bytes or isinstance(data, bytearray) else data.raw()
        self.digest.update(content)
        self.has_text |= is_bytes and any(text in data for text in self._wanted)
        self._free_bytes -= len(content)
        if self._free_bytes < 0:
            self.chunks.clear()
        else:
            self.chunks.append(bytes(content))


def compute_digest(value: Any, directory: str, *, keeps_pickle: bool = False) -> Digest:
    """Return the digest of a value. Neither the order of its sets nor the place of `directory` in its paths counts."""
    code: list[Any] = []
    is_plain = type(value) in _SCALARS and not (type(value) is str and directory and directory in value)
    max_bytes = _MAX_KEPT_BYTES if keeps_pickle else 0
    hasher = _Hasher() if is_plain else _Hasher(os.fsencode(directory), *_SET_OPCODES, max_bytes=max_bytes)
    try:
        if is_plain:
            import_module("pickle").dump(value, hasher, 5)
        else:
            _dump(value, hasher, code.append)
        pickle = b"".join(hasher.chunks)
        if hasher.has_text:  # This way is slower.
            hasher = _Hasher()
            _dump(value, hasher, id, directory, sorts_sets=True)
    except Exception as error:  # noqa: BLE001 - the value's classes can raise anything
        return Digest("", (type(value),), str(error))
    return Digest(hasher.digest.hexdigest()[:16], tuple(code), pickle=pickle)


def dump(value: Any, *, directory: str = "", on_code: Callable[[Any], Any] = id) -> bytes:
    """Return a pickle that has only references to the workflow's `directory`, if that is given.

    `on_code` gets the functions, classes and modules in the value.

    Raises:
        Exception: If the value cannot be pickled.
    """
    file = io.BytesIO()
    _dump(value, file, on_code)
    if directory and os.fsencode(directory) in file.getvalue():
        file = io.BytesIO()
        _dump(value, file, id, directory)
    return file.getvalue()


def _dump(
    value: Any, file: Any, on_code: Callable[[Any], Any], directory: str = "", *, sorts_sets: bool = False
) -> None:
    def reduce(item: Any) -> Any:
        if type(item).__module__.startswith("pathlib"):  # Their own pickles differ between versions of Python.
            return find_object("pathlib:Path" if hasattr(item, "exists") else "pathlib:PurePath"), (str(item),)
        if type(item) is object and (name := _find_sentinel(item)):  # Code compares it by its identity.
            return read, (name,)
        if not is_code(item):
            return NotImplemented
        on_code(item)
        return reduce_code(item)

    def refer(item: Any) -> Any:
        if sorts_sets and type(item) in (set, frozenset):
            return type(item).__name__, sorted(item, key=repr)
        is_path = directory and type(item) is str and directory in item
        return (DIRECTORY_REFERENCE, "", item.split(directory)) if is_path else None

    pickling.create_pickler(file, reduce, refer if directory or sorts_sets else None).dump(value)


def _find_sentinel(sentinel: object) -> str:
    """Return the first name of a variable that has a plain `object`, if a job can import one."""
    names = (
        f"{get_module_name(module.__name__)}:{name}"
        for module in filter(is_user_module, [*sys.modules.values()])
        for name, value in vars(module).items()
        if value is sentinel
    )
    return min((name for name in names if not name.startswith(f"{NOTEBOOK}:")), default="")


# ── Assigning ───────────────────────────────────────────────────────────────────────────────────────────────


def read(name: str) -> Any:
    """Return the value of a variable, or `MISSING`. This imports its module."""
    owner, key = locate(name)
    return lazy_imports.peek(get_member(owner, key))


def assign(name: str, value: Any, *, in_place: bool) -> None:
    """Give a variable a value. With `in_place`, other references to its present container see the new content too.

    Raises:
        SerializationError: If the variable cannot be assigned.
    """
    owner, key = locate(name)
    if key == members.CACHED_RESULT and not (type(value) is str and value == members.DELETED):
        if compute_digest(owner(), "").text == compute_digest(value, "").text:  # Only a call can fill the cache.
            return
        in_place = True
    present = get_member(owner, key)
    present = lazy_imports.resolve(present) if in_place else present
    if present is value:  # A singleton has taken its state when it was unpickled.
        return
    if not (in_place and type(present) is type(value) and _replace_content(present, value)):
        try:
            members.set_member(owner, key, value)
        except members.FixedMemberError as error:
            shown = name.partition(":")[2].replace(f".{members.CACHED_RESULT}", "()").replace("<", "").replace(">", "")
            raise SerializationError(f"{shown} differs from the caller's value, and cannot be set: {error}") from None


def _replace_content(present: Any, value: Any) -> bool:
    if type(present) is list:
        present[:] = value
    elif type(present) is set:
        present.clear()
        present.update(value)
    elif isinstance(present, dict):
        present.clear()
        for key, item in value.items():
            present[key] = item
    elif _is_record(present) and not isinstance(present, (*_SCALARS, tuple, list, set, import_module("enum").Enum)):
        removed = dict.fromkeys(members.list_attributes(present), members.DELETED)
        for key, item in {**removed, **members.list_attributes(value)}.items():
            members.set_attribute(present, key, item)
    else:
        return False
    return True


def get_member(owner: Any, key: str) -> Any:
    """Return the value for a result of `locate`, or `MISSING`."""
    if isinstance(owner, dict):
        return dict.get(owner, members.decode_key(key), MISSING)
    return members.list_members(owner).get(key, MISSING)


def locate(name: str) -> tuple[Any, str]:
    """Return the object that has a variable, and the variable's key there. Raise `LookupError` if there is none."""
    module, _, path = name.partition(":")
    *parents, key = path.split(".")
    owner: Any = vars(sys.modules["__main__"] if module == get_module_name("__main__") else import_module(module))
    for parent in parents:
        owner = lazy_imports.resolve(get_member(owner, parent))
        if owner is MISSING:
            raise LookupError(name)
    return owner, key
