"""Finds, compares, pickles and assigns the variables of the user's modules. `warrener.sdk.caller_state` says why.

A variable has a *name* such as `flow:LIMIT`. The attributes of a class and the defaults of a function are variables
too, as in `flow:Settings.limit`. So are the parts of a dictionary or an object that cannot be pickled as a whole.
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
from warrener.sdk.conversion import find_object, get_module_name
from warrener.sdk.encoding import SerializationError
from warrener.sdk.pickling import DIRECTORY_REFERENCE

NOTEBOOK = "__main__"
"""The name of a module that no job can import."""
_MIN_SECRET_LENGTH = 8
"""A shorter value of an environment variable occurs in other text by chance."""
_PUBLIC_PREFIXES = ("WARRENER_RUN", "WARRENER_TASK", "WARRENER_WORKFLOW", "LANG", "LC_", "TERM", "USER", "LOGNAME")
_MAX_PART_DEPTH = 4
_SCALARS = (type(None), bool, int, float, complex, str, bytes)
_CODE = (BuiltinFunctionType, ModuleType, type)
_DYNAMIC_LOOKUPS = frozenset({"globals", "vars", "eval", "exec", "__dict__", "__globals__"})
_NAMESPACE_CLASSES = ("SimpleNamespace", "Namespace")
_GENERATED_ATTRIBUTES = ("__", "_abc_", "_is_", "model_fields", "model_computed_fields")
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
    """

    text: str
    code: tuple[Any, ...] = ()
    problem: str = ""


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


def is_named(variable: Variable) -> bool:
    """Return whether a variable has the class or the function that was defined under its name."""
    module = get_module_name(str(getattr(variable.value, "__module__", "")))
    return variable.name == f"{module}:{getattr(variable.value, '__qualname__', '')}"


def iter_members(code: Any) -> Iterator[Variable]:
    """Yield the attributes of a class, or the defaults of a function, if its name leads to it."""
    prefix = _find_import_name(code)
    if prefix is None:
        return
    if not isinstance(code, type):
        for name in ("__defaults__", "__kwdefaults__"):
            if value := getattr(_unwrap(code), name, None):
                yield Variable(f"{prefix}.{name}", value)
    elif not hasattr(code, "__members__"):  # An enum cannot be changed.
        for name, value in [*vars(code).items()]:
            if not name.startswith(_GENERATED_ATTRIBUTES):
                yield Variable(f"{prefix}.{name}", value)


def iter_parts(variable: Variable) -> Iterator[Variable]:
    """Yield the entries of a dictionary, or the attributes of an object.

    Of a library's object, such as an HTTP client, only those count that the user's code can set.
    """
    if variable.name.partition(":")[2].count(".") >= _MAX_PART_DEPTH:
        return
    entries = _get_entries(variable.value)
    is_setting = variable.is_setting or not entries
    for key, value in [*(entries or _get_settings(variable.value)).items()]:
        if type(key) is str and key.isprintable() and {".", "{"}.isdisjoint(key):
            yield Variable(f"{variable.name}.{key}", value, is_setting)


def _get_settings(value: Any) -> dict[str, Any]:
    """Return the public attributes of an object, and those behind its properties that have a setter."""
    attributes: dict[str, Any] = {}
    with suppress(Exception):  # It may have slots, or be a proxy.
        attributes = {} if is_code(value) else {**vars(value)}
    return {
        name: item
        for name, item in attributes.items()
        if name[:1] != "_" or getattr(getattr(type(value), name[1:], None), "fset", None) is not None
    }


def is_opaque(variable: Variable) -> bool:
    """Return whether only its identity counts. Using a library changes the content of its objects."""
    is_data = type(variable.value) in (*_SCALARS, list, tuple, set) or issubclass(type(variable.value), Mapping)
    return is_code(variable.value) or (variable.is_setting and not is_data)


def _get_entries(value: Any) -> dict[Any, Any]:
    kind = type(value)
    if issubclass(kind, dict):
        entries: dict[Any, Any] = value
        return entries
    is_record = kind.__name__ in _NAMESPACE_CLASSES or is_user_module(sys.modules.get(kind.__module__))
    return getattr(value, "__dict__", {}) if is_record and not is_code(value) else {}


def is_user_module(module: Any) -> bool:
    """Return whether a module is a notebook, or belongs neither to Python, nor to Warrener, nor to a library."""
    if not issubclass(type(module), ModuleType):
        return False
    return module.__name__ == "__main__" or _is_user_file(module.__name__, vars(module).get("__file__") or "")


@lru_cache(maxsize=None)  # noqa: UP033 - each module is asked about very often
def _is_user_file(module: str, path: str) -> bool:
    is_installed = "/site-packages/" in path or "/dist-packages/" in path
    is_own = module.partition(".")[0] in ("warrener", "warrener_services", "warrener_plugins", "cloudpickle")
    return path.endswith(".py") and not (is_installed or is_own or path.startswith(f"{os.path.dirname(os.__file__)}/"))


def _unwrap(code: Any) -> Any:
    """Return the function inside decorators."""
    for _ in range(100):
        inner = getattr(code, "__wrapped__", None) or getattr(code, "__func__", None)
        if inner is None:
            break
        code = inner
    return code


def _find_import_name(code: Any) -> str | None:
    """Return the `module:qualname` under which a job finds a class or a function, perhaps inside decorators."""
    module = get_module_name(str(getattr(code, "__module__", NOTEBOOK)))
    name = f"{module}:{getattr(code, '__qualname__', '<unnamed>')}"
    with suppress(SerializationError):
        if module != NOTEBOOK and _unwrap(find_object(name, may_import=False)) is _unwrap(code):
            return name
    return None


# ── Which variables a function reads ────────────────────────────────────────────────────────────────────────


class ReadFinder:
    """Finds the variables that some code names, also through the user's functions and classes that it names.

    Attributes:
        names: All names and texts in that code.
        modules: The user's modules that it can reach.
    """

    def __init__(self) -> None:
        self.names: set[str] = set()
        self.modules: dict[str, ModuleType] = {}
        self._seen: dict[int, Any] = {}
        self._found: set[str] = set()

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
        if isinstance(code, type) and is_user_module(sys.modules.get(code.__module__)):
            pending += code.__bases__
            pending += filter(is_code, vars(code).values())
            yield from iter_members(code)
        elif isinstance(code, FunctionType):
            for cell in code.__closure__ or ():
                with suppress(ValueError):  # It is empty.
                    pending.append(cell.cell_contents if is_code(cell.cell_contents) else type(cell.cell_contents))
            module = sys.modules.get(code.__globals__.get("__name__", ""))
            if module is None or is_user_module(module):
                yield from iter_members(code)
                yield from self._iter_named(code, module, pending)

    def _iter_named(self, function: FunctionType, home: ModuleType | None, pending: list[Any]) -> Iterator[Variable]:
        names = _list_names(function.__code__)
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
                    value = namespace[name]
                    if is_user_module(value) and value not in modules:
                        modules.append(value)
                    yield Variable(f"{module_name}:{name}", value)


@lru_cache(maxsize=4_096)
def _list_names(code: CodeType) -> frozenset[str]:
    """Return the global names and attributes that some code mentions, and its texts if it looks things up by name."""
    names = {*code.co_names}
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            names |= _list_names(constant)
        elif isinstance(constant, str) and not names.isdisjoint({"getattr", "import_module", *_DYNAMIC_LOOKUPS}):
            names.add(constant)
    return frozenset(names)


def list_related_modules(start: ModuleType) -> list[ModuleType]:
    """Return a module, and the user's modules from which it has taken anything, directly or not."""
    modules = [start]
    for module in modules:  # The list grows.
        for value in [*vars(module).values()]:
            kind = type(value)
            owner = getattr(value, "__module__", "") if is_code(value) else kind.__module__
            related = value if issubclass(kind, ModuleType) else sys.modules.get(str(owner))
            if related is not None and related not in modules and is_user_module(related):
                modules.append(related)
    return modules


# ── Pickling ────────────────────────────────────────────────────────────────────────────────────────────────


class _Hasher:
    """A file that keeps only the digest of what is written to it, and whether that has a text in it."""

    def __init__(self, wanted: str) -> None:
        self.digest = import_module("hashlib").sha256()
        self._wanted = os.fsencode(wanted)
        self.has_text = False

    def write(self, data: Any) -> None:
        is_bytes = isinstance(data, bytes)
        self.digest.update(data if is_bytes or isinstance(data, bytearray) else data.raw())
        self.has_text |= is_bytes and bool(self._wanted) and self._wanted in data


def compute_digest(value: Any, directory: str) -> Digest:
    """Return the digest of a value. It is the same for equal paths in `directory` wherever that is."""
    code: list[Any] = []
    hasher = _Hasher(directory)
    if type(value) in (set, frozenset):  # Its order differs between processes.
        value = (type(value), sorted(value, key=repr))
    try:
        if type(value) in _SCALARS and not (type(value) is str and directory and directory in value):
            import_module("pickle").dump(value, hasher, 5)
        else:
            _dump(value, hasher, code.append, {})
            if hasher.has_text:
                hasher = _Hasher("")
                _dump(value, hasher, id, {directory: DIRECTORY_REFERENCE})
    except Exception as error:  # noqa: BLE001 - the value's classes can raise anything
        return Digest("", (type(value),), str(error))
    return Digest(hasher.digest.hexdigest()[:16], tuple(code))


def list_secrets(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the values of the environment variables that may be secrets, each with its name."""
    return {
        value: name
        for name, value in sorted(environment.items())
        if len(value) >= _MIN_SECRET_LENGTH and not value.startswith("/") and not name.startswith(_PUBLIC_PREFIXES)
    }


def dump(value: Any, secrets: Mapping[str, str], *, directory: str = "", on_code: Callable[[Any], Any] = id) -> bytes:
    """Return a pickle that has only references to some `secrets`, and to the workflow's `directory` if that is given.

    `on_code` gets the functions, classes and modules in the value.

    Raises:
        Exception: If the value cannot be pickled, or has a secret elsewhere than in a string.
    """
    file = io.BytesIO()
    _dump(value, file, on_code, {})
    data = file.getvalue()
    candidates = {**secrets, directory: DIRECTORY_REFERENCE} if directory else secrets
    references = {text: name for text, name in candidates.items() if os.fsencode(text) in data}
    if not references:
        return data
    file = io.BytesIO()
    _dump(value, file, id, references)
    data = file.getvalue()
    for text, name in references.items():
        if name != DIRECTORY_REFERENCE and os.fsencode(text) in data:
            raise SerializationError(f"it contains the value of the environment variable {name}")
    return data


def _dump(value: Any, file: Any, on_code: Callable[[Any], Any], references: Mapping[str, str]) -> None:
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
        for text, name in references.items() if type(item) is str else ():
            if text in item:
                return name, "" if name == DIRECTORY_REFERENCE else pickling.hash_secret(text), item.split(text)
        return None

    pickling.create_pickler(file, reduce, refer if references else None).dump(value)


def _find_sentinel(sentinel: object) -> str:
    """Return the first name of a variable that has a plain `object`, if a job can import one."""
    names = (
        f"{get_module_name(module.__name__)}:{name}"
        for module in filter(is_user_module, [*sys.modules.values()])
        for name, value in vars(module).items()
        if value is sentinel
    )
    return min((name for name in names if not name.startswith(f"{NOTEBOOK}:")), default="")


def reduce_code(code: Any) -> Any:
    """Pickle the user's code by its name, in the same way in a script as in a module, or without its variables."""
    if isinstance(code, ModuleType) or not is_user_module(sys.modules.get(str(getattr(code, "__module__", "")))):
        return NotImplemented
    name = _find_import_name(code)
    if name is not None and find_object(name, may_import=False) is code and not _is_only_in_script(code):
        return find_object, (name,)
    if not isinstance(code, FunctionType):
        return NotImplemented
    module = sys.modules.get(code.__globals__.get("__name__", ""))
    is_script = module is sys.modules["__main__"] and get_module_name("__main__") != NOTEBOOK
    if module is None or vars(module) is not code.__globals__ or is_script:
        return NotImplemented
    contents = {}
    for position, cell in enumerate(code.__closure__ or ()):
        with suppress(ValueError):  # It is empty.
            contents[position] = cell.cell_contents
    names = ("__name__", "__qualname__", "__module__", "__doc__", "__defaults__", "__kwdefaults__", "__annotations__")
    attributes = {**{name: getattr(code, name) for name in names}, **vars(code)}
    return _create_function, (code.__code__, module.__name__), (attributes, contents), None, None, _fill_function


def _is_only_in_script(code: Any) -> bool:
    """Return whether a script has defined a function in a block, which may be the one that an import skips."""
    import linecache

    plain = _unwrap(code)
    if not isinstance(plain, FunctionType) or plain.__module__ != "__main__" or "." in plain.__qualname__:
        return False
    return linecache.getline(plain.__code__.co_filename, plain.__code__.co_firstlineno)[:1].isspace()


def _create_function(code: CodeType, module: str) -> FunctionType:
    from types import CellType

    return FunctionType(code, vars(import_module(module)), None, None, tuple(CellType() for _ in code.co_freevars))


def _fill_function(function: FunctionType, state: tuple[dict[str, Any], dict[int, Any]]) -> None:
    attributes, contents = state
    for name, value in attributes.items():
        setattr(function, name, value)
    for position, value in contents.items():
        assert function.__closure__ is not None
        function.__closure__[position].cell_contents = value


# ── Assigning ───────────────────────────────────────────────────────────────────────────────────────────────


def read(name: str) -> Any:
    """Return the value of a variable, or `MISSING`. This imports its module."""
    owner, key = _locate(name)
    if isinstance(owner, dict):
        return owner.get(key, MISSING)
    return getattr(owner, key, MISSING) if isinstance(owner, FunctionType) else vars(owner).get(key, MISSING)


def assign(name: str, value: Any, *, in_place: bool) -> None:
    """Give a variable a value. With `in_place`, other references to its present container see the new content too."""
    present = read(name)
    if in_place and type(present) is type(value) and _replace_content(present, value):
        return
    owner, key = _locate(name)
    if isinstance(owner, (type, FunctionType)):
        setattr(owner, key, value)
    else:
        (owner if isinstance(owner, dict) else vars(owner))[key] = value


def _replace_content(present: Any, value: Any) -> bool:
    if type(present) is list:
        present[:] = value
    elif type(present) is set:
        present.clear()
        present.update(value)
    elif isinstance(present, dict) or (_get_entries(present) and not hasattr(type(present), "__members__")):
        entries = _get_entries(present)
        entries.clear()
        for key, item in _get_entries(value).items():
            entries[key] = item
    else:
        return False
    return True


def _locate(name: str) -> tuple[Any, str]:
    """Return the object that has a variable, and the variable's key there. Raise `LookupError` if there is none."""
    module, _, path = name.partition(":")
    *parents, key = path.split(".")
    owner: Any = sys.modules["__main__"] if module == get_module_name("__main__") else import_module(module)
    for parent in parents:
        owner = (owner if isinstance(owner, dict) else vars(owner))[parent]
    return _unwrap(owner) if key in ("__defaults__", "__kwdefaults__") else owner, key
