"""Starts a task with its caller's state: the command line, the directory, the environment and the modules' variables.

A job imports its function's module afresh, so it gets connections and other values that cannot be pickled from its own
import. The caller then supplies what that import cannot know. The same holds for a workflow function, whose caller is
the program that has started the run. Only the variables that the function can read count (`warrener.sdk.variables`).

    a variable that                  travels as                  and the job
    has changed since the import     a stored value              always takes it
    is as the import has left it     only its digest             takes it if its own differs, as a timestamp does

In the second case the job finds the value among the `ImportValues` on the caller's host. On another host, or with its
own environment, it keeps its own value, as it must for `DEVICE = "cuda" if …`, and reports the name. It must not use
its own timestamp, though; see `warrener.sdk.task_process.changing_variables`.

A call has two hidden arguments. `VARIABLES_ARGUMENT` has the digests, which are a part of the call's key.
`STATE_ARGUMENT` has the rest:

    values      for each changed variable, its pickle and whether it was changed in place
    process     the pickle of the command line, the environment variables, the directory and `sys.path`, where changed,
                and of the context of `decimal`
    logging     see `warrener.sdk.caller.task_logging`
    seeds       see `warrener.sdk.caller.random_streams`
    imports     the directory of the `ImportValues`, unless the job is to keep its own

Any of this may hold a password, so every pickle is encrypted; see `warrener.sdk.state_encryption`.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from types import CodeType, ModuleType
from typing import Any, NamedTuple

from warrener.sdk import variables
from warrener.sdk.caller import task_logging
from warrener.sdk.caller.random_streams import apply_seeds, read_seeds
from warrener.sdk.code_references import NOTEBOOK
from warrener.sdk.conversion import get_module_name
from warrener.sdk.encoding import PLAIN_DIGEST, STATE_ARGUMENT, VARIABLES_ARGUMENT, SerializationError
from warrener.sdk.introspection import lazy_imports, members
from warrener.sdk.introspection.user_modules import is_user_module
from warrener.sdk.pickling import add_python_tag, load_with_references
from warrener.sdk.state_encryption import encrypt
from warrener.sdk.variables import MISSING, Digest, ReadFinder, Variable

IMPORTS_DIR = "imports"
"""The directory of a write log that has the `ImportValues` of its workflow function."""
_INDEX_FILE = "index"
_USED_SUFFIX = ".used"
_COMMAND_LINE_NAMES = frozenset({"argv", "parse_args", "parse_known_args"})
_DECIMAL_SETTINGS = ("prec", "rounding", "Emin", "Emax", "capitals", "clamp")
_RANDOM_NAMES = frozenset({"random", "torch"})


class _Known(NamedTuple):
    """A variable as it was examined. `value` is `MISSING` unless its identity says something about its content."""

    value: Any
    identity: int
    digest: Digest


class Read(NamedTuple):
    """A variable that a function can read.

    Attributes:
        is_changed: Whether it differs from what the import has left.
        is_same_object: Whether it is still the object that the import has left.
    """

    name: str
    value: Any
    digest: str
    is_changed: bool
    is_same_object: bool


class Baseline:
    """The variables of the user's modules as their imports have left them.

    Args:
        directory: The workflow's directory.
        is_complete: Whether the modules are added when their imports have ended. Otherwise a variable that is not known
            may come from the rest of an import.
    """

    def __init__(self, directory: str, *, is_complete: bool) -> None:
        self.directory = directory
        self.is_complete = is_complete
        self._modules = {NOTEBOOK}
        self._known: dict[str, _Known] = {}
        self._code: dict[int, Variable] = {}
        """The variable under which the members of each class or function are known."""
        self._members: dict[str, set[str]] = {}
        self._constants: list[str] = []
        self._latest: dict[str, _Known] = {}
        self._adopted: dict[str, str] = {}
        """The digests under which the values of an earlier import are known. A copy may have another."""

    def add(self, module: ModuleType) -> None:
        """Record the present variables of a module, unless that has been done."""
        name = get_module_name(module.__name__)
        if name not in self._modules:
            self._modules.add(name)
            for variable in variables.iter_variables(module):
                self._record(variable)
            self._constants += variables.list_constants(module)

    def read_constants(self) -> list[Read]:
        """Return the variables of `warrener.sdk.variables.list_constants`."""
        found = (Variable(name, variables.read(name)) for name in self._constants)
        return [read for variable in found for read in self._compare(variable, [], is_certain=False)]

    def adopt(self, name: str, digest: str) -> None:
        """Count the present value of a variable as that of the import, which has another digest for it."""
        self._record(Variable(name, variables.read(name)))
        self._adopted[name] = digest

    def _record(self, variable: Variable) -> None:
        if variables.is_opaque(variable):
            self._known[variable.name] = _Known(variable.value, id(variable.value), Digest(""))
            if variables.is_code(variable.value) and not _is_alias(variable):
                self._record_code(variable)
            return
        known = self._known[variable.name] = self._examine(variable)
        if not known.digest.text:
            self._record_members(variable)

    def _record_code(self, variable: Variable) -> None:
        if id(variable.value) not in self._code and not variable.name.startswith(f"{NOTEBOOK}:"):
            self._code[id(variable.value)] = variable
            self._record_members(variable)

    def _record_members(self, variable: Variable) -> None:
        found = variables.list_members(variable)
        self._members[variable.name] = {member.name for member in found if not member.is_setting}
        for member in found:
            self._record(member)

    def _list_members(self, variable: Variable) -> list[Variable]:
        """Return the members of a variable, including those that have been deleted since the import."""
        found = variables.list_members(variable)
        deleted = self._members.get(variable.name, set()) - {member.name for member in found}
        return [*found, *(Variable(name, members.DELETED) for name in sorted(deleted))]

    def _list_code_members(self, code: Any) -> list[Variable]:
        if id(code) not in self._code and (definition := variables.find_definition(code)):
            self._record_code(definition)  # It has been defined since.
        return self._list_members(self._code[id(code)]) if id(code) in self._code else []

    def create_finder(self) -> ReadFinder:
        """Return a finder for one call of `list_reads`."""
        return ReadFinder(self._list_code_members)

    def _examine(self, variable: Variable) -> _Known:
        latest = self._latest.get(variable.name)
        if latest is not None and latest.value is variable.value and variables.is_immutable(variable.value):
            return latest
        digest = variables.compute_digest(variable.value, self.directory)
        is_kept = variables.is_immutable(variable.value) or not digest.text
        known = _Known(variable.value if is_kept else MISSING, id(variable.value), digest)
        if not variables.is_code(variable.value):  # A closure can change.
            self._latest[variable.name] = known
        return known

    def list_reads(
        self, function: Any, finder: ReadFinder, *, has_callbacks: bool = False, others: Iterable[Any] = ()
    ) -> list[Read]:
        """Return the variables that a function can read.

        Its arguments may be instances of any of the user's classes. With `has_callbacks`, they may also have functions.
        `others` are further functions and classes that its process is known to use.

        Raises:
            SerializationError: If it names a variable that has changed, but cannot be pickled.
        """
        reads = [*self._iter_reads([function, *others], finder, is_certain=True)]
        values = [lazy_imports.peek(one) for module in [*finder.modules.values()] for one in [*vars(module).values()]]
        if get_module_name("__main__") == NOTEBOOK:
            values += (value for value in vars(sys.modules["__main__"]).values() if issubclass(type(value), type))
        possible = [value for value in values if issubclass(type(value), type) or (has_callbacks and _is_helper(value))]
        return [*reads, *self._iter_reads(possible, finder, is_certain=False)]

    def _iter_reads(self, roots: list[Any], finder: ReadFinder, *, is_certain: bool) -> Iterator[Read]:
        while roots:
            found = [*finder.iter_reads(roots)]
            roots = []
            for module in finder.modules.values():
                self.add(module)
            for variable in found:
                yield from self._compare(variable, roots, is_certain=is_certain)

    def _compare(self, variable: Variable, code: list[Any], *, is_certain: bool) -> Iterator[Read]:
        """Yield a variable, or else its parts that can be pickled. Add the functions and classes in it to `code`."""
        name = variable.name
        value = variable.value
        module = name.partition(":")[0]
        if module not in self._modules and module in sys.modules:
            self.add(sys.modules[module])
        before = self._known.get(name)
        is_same_object = before is not None and (before.identity == id(value) or _was_lazy(before, value))
        if is_same_object and variables.is_opaque(variable):
            return
        digest = self._examine(variable).digest
        code += digest.code
        if digest.text:
            is_changed = before is None or before.digest.text != digest.text
            text = digest.text if is_changed else self._adopted.get(name, digest.text)
            if is_changed or not variable.is_setting:
                yield Read(name, value, text, is_changed, is_same_object)
            return
        parts = self._list_members(variable)
        if name.endswith(members.CACHED_RESULT):
            is_imported = True  # The job calls the function itself.
        elif variable.is_setting and (before is None or before.value is None) and not callable(value):
            is_imported = True  # The library has opened a connection, as it will in the job.
        elif before is None:
            is_imported = not variable.is_setting and not self.is_complete and module != NOTEBOOK
        else:
            is_imported = is_same_object and bool(parts or not before.digest.text)
        if is_certain and not is_imported:
            raise _build_unsendable_error(name, digest.problem)
        for part in parts if is_same_object else ():
            yield from self._compare(part, code, is_certain=is_certain)


def record_baseline(module: str) -> Baseline:
    """Return the variables of a module that is being imported, and of the user's modules that it uses."""
    from warrener.sdk.caller.imported_files import FILES, watch_imports

    if watch_imports():
        FILES.update()  # Not every loader asks `sys.meta_path`.
    baseline = Baseline(os.getcwd(), is_complete=False)
    for related in variables.list_related_modules(sys.modules[module]) if module in sys.modules else ():
        baseline.add(related)
    return baseline


class ImportValues:
    """The values of a caller's import, in a private directory on its host. They never enter a store or a message.

    Attributes:
        digests: The digest of each variable.
        constants: The variables whose values another import takes at once; see `substitute`.
        substituted: Those that this process has taken.
        inputs: Describes what the import has depended on.
        is_from_here: Whether the import has happened on this host and in this Python environment.
    """

    def __init__(self, directory: str) -> None:
        self.directory = directory
        index: dict[str, Any] = {}
        with suppress(OSError, ValueError), open(os.path.join(directory, _INDEX_FILE), "rb") as file:
            if os.fstat(file.fileno()).st_uid == os.geteuid():
                index = json.load(file)
        self.is_from_here = index.get("origin") == _describe_origin()
        self.digests: dict[str, str] = index.get("digests", {})
        self.constants: list[str] = index.get("constants", []) if self.is_from_here else []
        self.substituted: list[str] = []
        self.inputs: Any = index.get("inputs")

    def keep(self, reads: Iterable[Read], key: str, directory: str) -> None:
        """Add the unchanged ones of some variables. `directory` is that of the workflow."""
        new = [read for read in reads if not read.is_changed and self.digests.get(read.name) != read.digest]
        for read in new:
            self.digests[read.name] = read.digest
            if not os.path.exists(os.path.join(self.directory, read.digest)):
                self._write(read.digest, encrypt(key, add_python_tag(variables.dump(read.value, directory=directory))))
        if new:
            index = {"origin": _describe_origin(), "inputs": self.inputs, "digests": self.digests}
            index["constants"] = self.constants
            self._write(_INDEX_FILE, json.dumps(index).encode())

    def restore(self, name: str, digest: str, directory: str) -> bool:
        """Give a variable the value with a digest, and return whether that was possible here."""
        value = self.read(digest, directory)
        if value is MISSING:
            return False
        variables.assign(name, value, in_place=True)
        self.mark_used(digest)
        return True

    def substitute(self, name: str, own: Any) -> Any:
        """Return the value for a constant that an import is about to assign.

        The rest of that import then opens its log or its database in the caller's directory, and not in a new one.
        """
        directory = os.getcwd()
        if name not in self.constants or variables.compute_digest(own, directory).text == self.digests[name]:
            return own
        value = self.read(self.digests[name], directory)
        if value is MISSING:
            return own
        self.substituted.append(name)
        self.mark_used(self.digests[name])
        return value

    def read(self, digest: str, directory: str) -> Any:
        """Return a copy of the value with a digest, or `MISSING` if this process cannot have it."""
        if self.is_from_here:
            # The value's classes can raise anything.
            with suppress(Exception), open(os.path.join(self.directory, digest), "rb") as file:
                return load_with_references(file.read(), directory)
        return MISSING

    def mark_used(self, digest: str) -> None:
        """Record that a value has differed between two imports."""
        with suppress(OSError):
            self._write(digest + _USED_SUFFIX, b"")

    def delete_unused(self) -> None:
        """Delete the values that every import has computed alike."""
        with suppress(FileNotFoundError):
            names = {*os.listdir(self.directory)}
            for name in names - {_INDEX_FILE}:
                if not name.endswith(_USED_SUFFIX) and name + _USED_SUFFIX not in names:
                    os.unlink(os.path.join(self.directory, name))

    def _write(self, name: str, content: bytes) -> None:
        os.makedirs(self.directory, mode=0o700, exist_ok=True)
        path = os.path.join(self.directory, name)
        temporary = f"{path}.{os.getpid()}"
        with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
            file.write(content)
        os.rename(temporary, path)


class Caller:
    """Captures the state of this process for the functions that it calls. Create it when the imports have ended.

    Args:
        baseline: The variables as the imports have left them.
        store: Stores a pickle, and returns the reference to it.
        imports: Where the values of the imports are kept, if anywhere.
        key: Encrypts everything that is stored.

    Attributes:
        directory: The current directory of the imports.
        code: The functions, classes and modules to which the stored pickles refer.
    """

    def __init__(
        self,
        baseline: Baseline,
        store: Callable[[bytes], Any],
        imports: ImportValues | None,
        key: str,
    ) -> None:
        self._baseline = baseline
        self._store = store
        self._imports = imports
        self._environment = dict(os.environ)
        self._argv = [*sys.argv]
        self.directory = os.getcwd()
        self._search_path = {*sys.path}
        self._modules = {*sys.modules}
        self._key = key
        # A program that starts a run cannot tell which of these its imports have set.
        self._decimal = _read_decimal_context() if baseline.is_complete else None
        self._loggers = task_logging.describe_loggers() if baseline.is_complete else {}
        self._references: dict[str, Any] = {}
        self._imported_seeds = self._initial_seeds = read_seeds()
        self.code: list[Any] = []
        if imports is not None:
            constants = [read for read in baseline.read_constants() if not read.is_changed]
            imports.constants = [read.name for read in constants]
            imports.keep(constants, self._key, baseline.directory)

    def keep_imports(self, function: Any) -> None:
        """Keep the values of the imports that a function can read, before it changes them."""
        if self._imports is not None:
            reads = self._baseline.list_reads(function, self._baseline.create_finder())
            self._imports.keep(reads, self._key, self._baseline.directory)

    def start_function(self) -> None:
        """Note the state of the random generators. From here on, a change to it is a part of a call's key."""
        self._initial_seeds = read_seeds()

    def get_changed_environment(self) -> dict[str, str | None]:
        """Return the environment variables that have been set or removed since the imports."""
        now = dict(os.environ)
        return {name: now.get(name) for name, _ in sorted(now.items() ^ self._environment.items())}

    def encrypt_environment(self, values: Mapping[str, str]) -> str:
        """Return the `caller_env` of a command."""
        import base64

        return base64.b64encode(encrypt(self._key, json.dumps(values).encode())).decode()

    def get_changed_directory(self) -> str:
        """Return the current directory relative to that of the imports, or nothing if it is the same."""
        return "" if os.getcwd() == self.directory else os.path.relpath(os.getcwd(), self.directory)

    def capture(
        self, function: Any, *,
        own_variables: Collection[str] = (), has_own_environment: bool = False, has_callbacks: bool = False,
        others: Iterable[Any] = (), named_environment: dict[str, str] | None = None,
        later_imports: Iterable[CodeType] = (), originals: dict[str, Any] | None = None,
    ) -> dict[str, Any]:  # fmt: skip
        """Return the hidden arguments for a call, in encoded form. Those that would be empty are left out.

        Args:
            function: The function that is called.
            own_variables: The environment variables that the call's options set.
            has_own_environment: Whether the job keeps what its own import computes.
            has_callbacks: Whether the call's arguments may contain functions.
            others: Further functions and classes that the job is known to use.
            named_environment: Gets a digest of each environment variable that the function may read.
            later_imports: The user's modules that the function may import, and that this process has not imported.
            originals: Gets the value of each variable that the function may read.

        Raises:
            SerializationError: If a variable has changed, but cannot be sent.
        """
        finder = self._baseline.create_finder()
        reads = self._baseline.list_reads(function, finder, has_callbacks=has_callbacks, others=others)
        if named_environment is not None:
            from warrener.sdk.caller.environment_reads import list_named_variables

            named = list_named_variables([*finder.code, *later_imports], finder.names, (read.value for read in reads))
            named_environment |= {name: self._hash(os.environ[name]) for name in named if name not in own_variables}
        if originals is not None:
            originals |= {read.name: read.value for read in reads}
        digests = {read.name: read.digest for read in reads}
        values = {read.name: [self._refer(read), read.is_same_object] for read in reads if read.is_changed}
        state: dict[str, Any] = {"values": values}
        if self._imports is not None and (len(values) < len(reads) or self._imports.constants):
            self._imports.keep(reads, self._key, self._baseline.directory)
            state["imports"] = "" if has_own_environment else self._imports.directory
        changed = self.get_changed_environment()
        process = _drop_empty({
            "argv": [*sys.argv] if sys.argv != self._argv else None,
            "environment": {name: value for name, value in changed.items() if name not in own_variables},
            "directory": self.get_changed_directory(),
            "search_path": [path for path in sys.path if path not in self._search_path and _is_users_path(path)],
            "modules": self._list_new_modules() if "__subclasses__" in finder.names else None,
            "decimal": self._get_changed_decimal_context(),
        })  # fmt: skip
        if loggers := task_logging.describe_changes(self._loggers):
            state["logging"] = self._refer(Read("logging", loggers, self._hash(loggers), True, False))
        if process:
            digests["process"] = self._hash(process)
            state["process"] = self._refer(Read("the environment", process, digests["process"], True, False))
        if not finder.names.isdisjoint(_COMMAND_LINE_NAMES):
            digests["command line"] = self._hash(sys.argv[1:])
        seeds = read_seeds()
        state["seeds"] = dict(sorted(seeds.items() - self._imported_seeds.items()))
        own_seeds = [(name, seed) for name, seed in seeds.items() if self._initial_seeds.get(name) != seed]
        if own_seeds and not finder.names.isdisjoint(_RANDOM_NAMES):
            digests["seeds"] = self._hash(own_seeds)
        return _drop_empty({VARIABLES_ARGUMENT: digests, STATE_ARGUMENT: _drop_empty(state)})

    def _get_changed_decimal_context(self) -> dict[str, Any] | None:
        context = _read_decimal_context()
        default = context and _describe_decimal_context(sys.modules["decimal"].DefaultContext)
        return None if context == (self._decimal or default) else context

    def _list_new_modules(self) -> list[str]:
        return [name for name in [*sys.modules] if name not in self._modules and is_user_module(sys.modules[name])]

    def encrypt(self, value: Any, name: str) -> bytes:
        """Return the stored form of a value, for `load_with_references`. Its functions have no variables in it.

        Raises:
            SerializationError: If it cannot be pickled. The message calls it `name`.
        """
        return encrypt(self._key, add_python_tag(self._pickle(value, name)))

    def store_function(self, value: Any, name: str) -> Any:
        """Store the value of `FUNCTION_ARGUMENT`, and return the reference to it. This raises errors like `encrypt`."""
        import hashlib

        data = self._pickle(value, name)
        return {**self._store(encrypt(self._key, data)), PLAIN_DIGEST: hashlib.sha256(data).hexdigest()}

    def _pickle(self, value: Any, name: str) -> bytes:
        try:
            return variables.dump(value, on_code=self.code.append)
        except Exception as error:  # noqa: BLE001 - the value's classes can raise anything
            raise _build_unsendable_error(name, str(error)) from None

    def add_reference(self, digest: str, reference: Any) -> None:
        """Let the variables with a digest refer to a pickle that has been stored already."""
        self._references[digest] = reference

    def forget_values(self) -> None:
        """Empty `code`, and store each value again when a call needs it."""
        self._references.clear()
        self.code.clear()

    def _refer(self, read: Read) -> Any:
        if read.digest not in self._references:
            self._references[read.digest] = self._store(self.encrypt(read.value, read.name))
        return self._references[read.digest]

    def _hash(self, value: Any) -> str:
        return variables.compute_digest(repr(value), self._baseline.directory).text


def take_import_values(
    digests: Mapping[str, str], source: ImportValues | None, directory: str, own: dict[str, Digest] | None = None
) -> dict[str, bool]:
    """Give this process the values of another import, where its own differ.

    Args:
        digests: The digests of the other import's variables.
        source: Their values, or None to keep all.
        directory: What stands for the workflow's directory here, if anything.
        own: The digests of this process's values that are known. It gets those of all the values that stay.

    Returns:
        For each variable that has differed, whether it has got the other value.
    """
    taken = {}
    known = {} if own is None else own
    for name, digest in digests.items():
        if ":" in name:
            with suppress(ImportError, LookupError):  # If the function really needs it, it gets the error itself.
                if name not in known:
                    known[name] = variables.compute_digest(variables.read(name), directory, keeps_pickle=known is own)
                if known[name].text != digest:
                    taken[name] = source is not None and source.restore(name, digest, directory)
                if taken.get(name):
                    del known[name]
    return taken


def apply_changes(state: Mapping[str, Any], *, is_private: bool) -> None:
    """Give this process what its caller has changed. `state` is the decoded `STATE_ARGUMENT`.

    Raises:
        SerializationError: If that is not possible here.
    """
    process = _load("the environment", state["process"]) if "process" in state else {}
    sys.path[:0] = process.get("search_path", ())
    for module in process.get("modules", ()):
        __import__(module)
    values = {name: _load(name, data) for name, (data, _) in state.get("values", {}).items()}

    def assign(names: Iterable[str]) -> None:
        for name in sorted(names):  # A class or a dictionary comes before its parts.
            with suppress(LookupError):  # The job has no such class or dictionary yet, and so has got it as a whole.
                variables.assign(name, values[name], in_place=state["values"][name][1])

    cached = {name for name in values if members.CACHED_RESULT in name}
    assign(values.keys() - cached)
    apply_seeds(state.get("seeds", {}))
    if "logging" in state:
        task_logging.apply_changes(_load("logging", state["logging"]))
    if "decimal" in process:
        import decimal

        traps = [getattr(decimal, name) for name in process["decimal"]["traps"]]
        decimal.setcontext(decimal.Context(**{**process["decimal"], "traps": traps}))
    sys.argv[:] = process.get("argv", sys.argv)
    for name, value in process.get("environment", {}).items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value
    if "directory" in process and is_private:
        raise SerializationError(
            f"its caller has changed to the directory {process['directory']}, but it works in a private one; "
            "pass paths as arguments, or change the directory in the task"
        )
    if "directory" in process:
        os.chdir(process["directory"])
        os.environ["PWD"] = os.getcwd()
    assign(cached)  # This calls the functions, which may depend on everything above.


def format_variables(names: Iterable[str]) -> str:
    """Return the names of some variables as the user's code has them."""
    paths = ((name.partition(":")[2] or name).replace(f".{members.WRAPPED}", "") for name in names)
    return ", ".join(sorted({members.decode_key(path) for path in paths}))


def format_own_variables(names: str) -> str:
    """Return the warning for a process that has not got its caller's values of some variables."""
    return (
        f"it has used its own value of {names}, which differs from its caller's, because it has imported the module on "
        "another host or with another environment; to share a value, pass it as an argument"
    )


def _read_decimal_context() -> dict[str, Any] | None:
    decimal = sys.modules.get("decimal")
    return decimal and _describe_decimal_context(decimal.getcontext())  # type: ignore[return-value]


def _describe_decimal_context(context: Any) -> dict[str, Any]:
    traps = sorted(signal.__name__ for signal, is_set in context.traps.items() if is_set)
    return {**{name: getattr(context, name) for name in _DECIMAL_SETTINGS}, "traps": traps}


def _load(name: str, data: bytes) -> Any:
    try:
        return load_with_references(data)
    except Exception as error:  # noqa: BLE001 - the value's classes can raise anything
        raise SerializationError(
            f"the caller's value of {format_variables([name])} cannot be loaded: {error}"
        ) from None


def _build_unsendable_error(name: str, problem: str) -> SerializationError:
    return SerializationError(
        f"{format_variables([name])} does not come from the import of a module, and cannot be sent to the process "
        f"that uses it ({problem}); create it at the top level of a module, or in the task"
    )


def _was_lazy(before: _Known, value: Any) -> bool:
    """Return whether a variable has a value because its lazy import has taken place."""
    return lazy_imports.is_lazy(before.value) and lazy_imports.peek(before.value) is value


def _is_helper(value: Any) -> bool:
    """Return whether a value is a plain function, and neither a task nor a workflow."""
    return variables.is_code(value) and type(value).__module__ != "warrener.sdk.decorators"


def _is_alias(variable: Variable) -> bool:
    """Return whether a variable has a class or a function that is defined under another name."""
    definition = variables.find_definition(variable.value)
    return definition is not None and definition.value is variable.value and definition.name != variable.name


def _is_users_path(path: Any) -> bool:
    """Return whether an entry of `sys.path` is not one that a library has added for its own parts."""
    return isinstance(path, str) and not path.startswith((sys.prefix, sys.base_prefix)) and "-packages/" not in path


def _describe_origin() -> list[str]:
    return [os.uname().nodename, os.path.realpath(sys.prefix)]


def _drop_empty(fields: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value}
