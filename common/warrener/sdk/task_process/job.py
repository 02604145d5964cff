"""Calls the function of a job, in a process of its own that `warrener.sdk.job_main` has started.

`warrener.sdk.job_protocol` describes the request and the answer.
"""

from __future__ import annotations

import importlib
import json
import os
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NoReturn, cast

from warrener.sdk import task_run
from warrener.sdk.caller.random_streams import separate_streams
from warrener.sdk.conversion import describe_type, find_object, get_field_types
from warrener.sdk.encoding import (
    CHANGED_ARGUMENTS,
    CODE_ARGUMENT,
    FAILURE_DIR,
    FUNCTION_ARGUMENT,
    STATE_ARGUMENT,
    TAG,
    VALUE,
    VALUES_DIR,
    VARIABLES_ARGUMENT,
    SerializationError,
    drop_hidden_arguments,
    get_tag,
)
from warrener.sdk.introspection.signatures import read_signature
from warrener.sdk.job_protocol import (
    CATALOG_FILE,
    COMMAND_LINE_FILE,
    ORIGINS_FILE,
    PICKLED_MODULE,
    JobAnswer,
    JobRequest,
    is_executor_call,
)
from warrener.sdk.pickling import check_python_tag, load_with_references
from warrener.sdk.state_encryption import add_keys, decrypt, get_job_key
from warrener.sdk.storage import ValueStore, list_tree
from warrener.sdk.task_process.import_hook import PackageFinder
from warrener.sdk.task_process.tracebacks import PackageSources, format_error
from warrener.sdk.values.serialization import INLINE_BYTES, INLINE_ITEM_BYTES, Decoder, Encoder
from warrener.sdk.watching.audit_events import unwatched
from warrener.sdk.watching.file_access import FileWatcher, is_declared, list_file_versions, list_written_files
from warrener.sdk.watching.side_effects import is_inside

if TYPE_CHECKING:
    from warrener.sdk.caller.state import ImportValues
    from warrener.sdk.task_process.job_effects import JobEffects
    from warrener.sdk.values.changed_variables import VariableWatcher

_CLOCK_SLACK_S = 0.05
"""How far the timestamps of files may lag behind the clock."""
_MAX_MESSAGE_LENGTH = 4_000
_MAX_NAMED_FILES = 3
_VARARGS_FLAG = 0x04
_ATTEMPT_VARIABLES = frozenset(
    f"WARRENER_{name}" for name in ("TASK", "ATTEMPT", "OUTPUT", "PROGRESS", "LAST_PROGRESS", "CHECKPOINT", "RESUME")
)
"""The variables that differ between the calls of a run. A top level that reads one cannot be shared."""
_IMMUTABLE_TYPES = (str, bytes, int, float, bool, type(None))


class UndeclaredFileError(Exception):
    """A function that is meant for the workflow's directory has left a file in a private one.

    Stored exceptions name this class with its module, so it must not move.
    """


class FunctionCall:
    """One call of a function."""

    _effects: JobEffects
    _finder: PackageFinder
    _watcher: FileWatcher
    _directory_after_import: str

    def __init__(self, request: JobRequest) -> None:
        self._request = request
        task_run.process_run = request["run"]
        add_keys(request.get("state_keys", ()))
        self._code = request["code"]
        self._arguments = os.path.join(request["support"], VALUES_DIR)
        self._store = ValueStore(request["values"], [self._arguments, os.path.join(self._code, VALUES_DIR)])
        self._decoder = Decoder(
            self._store,
            pickle_key=request["pickle_key"],
            trusted_dir=os.path.join(self._code, VALUES_DIR),
            trusts_all=is_executor_call(request["function"]),
        )
        self._is_private = request["is_private"]
        self._started_s = time.time() - _CLOCK_SLACK_S
        self._directory = os.getcwd()
        self._location = request["task" if request["function"].startswith(PICKLED_MODULE) else "function"]
        self.sources = PackageSources(self._code, {})
        self.is_retryable = True
        self.secrets = [*(os.environ.get(name, "") for name in request["secrets"]), *request.get("masks", ())]
        self._returned: list[str] = []
        self._inputs: list[str] = []
        self._hidden: dict[str, dict[str, Any]] = {}
        self._argument_paths: list[str] = []
        self._list_changed_arguments: Callable[[], list[Any]] = list
        self._variables: VariableWatcher | None = None
        self._callers_imports: ImportValues | None = None
        self.notebook_classes: dict[str, Any] = {}
        self.shared_generators: list[Any] = []
        """The random generators of libraries that other calls have too, because they continue from the same import."""

    def prepare(self, on_import: Callable[[Any], None] | None = None) -> FileWatcher:
        """Prepare the process for the user's code, and return the watcher of its files.

        `on_import` is called with each of the user's modules when it has been imported.
        """
        self._start_watching(on_import)
        self._declare_files()
        return self._watcher

    def _start_watching(self, on_import: Callable[[Any], None] | None) -> None:
        request = self._request
        self._prepare_imports(on_import)
        self._watcher = FileWatcher(request["directory"] or None, request["site"])
        if request["is_strict"]:
            self._watcher.watch_existence_tests(self._code)

    def _declare_files(self) -> None:
        request = self._request
        with unwatched(), suppress(FileNotFoundError), open(os.path.join(request["support"], "inputs"), "rb") as file:
            self._inputs = json.load(file)
        self._watcher.declare(
            [*request["inputs"], *request["outputs"]], [*self._inputs, *self.sources.origins.values()]
        )

    def _guard_imports(self, refuse: Callable[[str], NoReturn]) -> None:
        from warrener.sdk.task_process.job_effects import JobEffects  # A workflow function's process has no use for it.

        self._effects = JobEffects(self._request, self.locate_caller, refuse)
        self._effects.guard_imports()

    def import_for_others(self, imports_dir: str, refuse: Callable[[str], NoReturn]) -> str:
        """Import the function, so that forked processes can `run` calls. Return why they must not, if so.

        `imports_dir` has the values of the caller's import, if the calls take them.
        """
        from warrener.sdk.caller.state import ImportValues
        from warrener.sdk.values.changed_variables import VariableWatcher

        with suppress(FileNotFoundError), open(os.path.join(self._code, CATALOG_FILE), "rb") as file:
            if names := _ATTEMPT_VARIABLES.intersection(json.load(file).get("words", ())):
                return f"a use of {min(names)}"
        self._start_watching(None)
        imports = ImportValues(imports_dir) if imports_dir else None
        self.take_constants_from(imports)
        self._guard_imports(refuse)
        function = self.load_function()
        self._directory_after_import = os.getcwd()
        if self._effects.has_import_effects:
            return "changed files or a started program"
        if self._request["is_dynamic"]:
            watcher = self._variables = VariableWatcher()
            read = {*self.decode_hidden_argument(VARIABLES_ARGUMENT), *(imports.digests if imports else ())}
            watcher.hash_imported(read, self._directory_after_import)
            watcher.watch_namespaces(function)
            self._finder.on_import = lambda _: watcher.own.clear()  # Another module may change these variables.
        return ""

    def _continue_from(self, imported: FunctionCall) -> None:
        self._directory, self.sources, self._finder = imported._directory, imported.sources, imported._finder
        self._watcher, self._effects = imported._watcher, imported._effects
        self.shared_generators = imported.shared_generators
        self._variables = imported._variables
        self._declare_files()
        with unwatched():
            self.take_constants_from(self.find_callers_imports())
            self._effects.continue_with(self._request, self.locate_caller, _refuse)
        os.chdir(imported._directory_after_import)

    def load_function(self) -> Any:
        """Import the function, and return it."""
        function = self._load_function()
        if self._request["is_dynamic"]:  # The caller has executed the decorators above `@task`.
            function = getattr(find_decorated(function), "function", function)
        plain = _unwrap(function)
        if (code := getattr(plain, "__code__", None)) is not None:
            self._location = (
                f"{self.sources.get_display_name(code.co_filename)}:{code.co_firstlineno}: {plain.__name__}()"
            )
        return function

    def decode_hidden_argument(self, name: str) -> dict[str, Any]:
        """Return the value of `STATE_ARGUMENT`, `VARIABLES_ARGUMENT` or `CODE_ARGUMENT`."""
        if name not in self._hidden:
            self._hidden[name] = self._decode_argument(None, name, self._request["kwargs"].get(name, {}))
        return self._hidden[name]

    def load_arguments(self, function: Any, watcher: FileWatcher) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Return the positional and the keyword arguments of the call."""
        plain = _unwrap(function)
        code = getattr(plain, "__code__", None)
        watcher.allow_reads()
        nodes = drop_hidden_arguments(self._request["kwargs"])
        kwargs = {
            name: self._decode_argument(plain, name, node) for name, node in nodes.items() if not _is_left_out(node)
        }
        if self._is_private:
            kwargs |= self._get_relative_defaults(plain, nodes.keys() - kwargs.keys())
        self._watch_arguments(plain, kwargs)
        self._argument_paths = watcher.watch_call(kwargs)
        if code is not None and "logging" in code.co_names:
            importlib.import_module("logging")
        configure_logging()
        return bind_positional(getattr(function, "function", function), code, kwargs), kwargs

    def _watch_arguments(self, function: Any, arguments: dict[str, Any]) -> None:
        """Prepare `_list_changed_arguments`, if a workflow function has made the call."""
        mutable = {name: value for name, value in arguments.items() if type(value) not in _IMMUTABLE_TYPES}
        if mutable and self._request["is_dynamic"]:
            from warrener.sdk.values.changed_arguments import ArgumentWatcher

            nodes = self._request["kwargs"]
            watcher = ArgumentWatcher(mutable, lambda name: self._decode_argument(function, name, nodes[name]))
            self._list_changed_arguments = watcher.list_changes

    def _take_caller_state(self) -> list[str]:
        """Give this process the state of its caller. Return the variables for which it keeps another value."""
        has_state = not self._request["kwargs"].keys().isdisjoint({STATE_ARGUMENT, VARIABLES_ARGUMENT})
        if not (has_state or self._request["is_dynamic"]):
            return []
        from warrener.sdk.caller.state import apply_changes, format_variables, take_import_values
        from warrener.sdk.values.changed_variables import VariableWatcher

        digests = self.decode_hidden_argument(VARIABLES_ARGUMENT)
        state = self.decode_hidden_argument(STATE_ARGUMENT)
        source = self.find_callers_imports()
        directory = "" if self._is_private and not (source and source.is_from_here) else os.getcwd()
        imported = {name: digest for name, digest in digests.items() if name not in state.get("values", ())}
        watcher = self._variables = (self._variables or VariableWatcher()) if self._request["is_dynamic"] else None
        try:
            taken = take_import_values(imported, source, directory, watcher.own if watcher else None)
            apply_changes(state, is_private=self._is_private)
        except SerializationError as error:
            self.is_retryable = False
            raise SerializationError(f"{self._location}: {error}") from None
        own = [name for name, has_value in taken.items() if not has_value]
        blocked = self._block_changing_variables(own, _refuse)
        if watcher is not None:
            watcher.watch({name: digests[name] for name in digests if name not in blocked}, state, source, directory)
        return [format_variables([name]) for name in own if name not in blocked]

    def _block_changing_variables(self, own: list[str], refuse: Callable[[str], NoReturn]) -> list[str]:
        """Return the result of `block_changing_variables` for the variables in which this process has its own value."""
        if not (own and self._request["is_dynamic"]):  # The processes of an executor may have values of their own.
            return []
        from warrener.sdk.task_process.changing_variables import block_changing_variables

        unread = self.decode_hidden_argument(CODE_ARGUMENT).get("unread", ())
        with unwatched():
            return block_changing_variables(
                own, unread, lambda message: refuse(f"{self.locate_caller() or self._location}: {message}")
            )

    def _list_changed_variables(self) -> list[list[Any]]:
        """Return what the call has changed in its variables. This can reset a singleton, so it is the last step."""
        if self._variables is None:
            return []
        changes = self._variables.list_changes(self.decode_hidden_argument(VARIABLES_ARGUMENT))
        self._variables.close()
        return changes

    def run(self, imported: FunctionCall | None = None) -> JobAnswer:
        """Call the function, and return the job's answer. `imported` has done `import_for_others` in this process."""
        request = self._request
        placed = list_file_versions(self._directory) if request["is_strict"] else {}
        given = list_file_versions(self._arguments)
        if imported is None:
            self.prepare()
            self.take_constants_from(self.find_callers_imports())
            self._guard_imports(_refuse)
        else:
            self._continue_from(imported)
        watcher = self._watcher
        self._effects.check_packaged_files(has_run=False)
        function = self.load_function()
        own_variables = self._take_caller_state()
        args, kwargs = self.load_arguments(function, watcher)
        separate_streams(request["task"].partition("/")[2], self._list_variables(function))
        if self._variables is not None:
            self._variables.watch_namespaces(function)
        self._effects.start_call([os.path.join(self._directory, name) for name in self._inputs], self._argument_paths)
        try:
            result = function(*args, **kwargs)
            del args, kwargs
            if hasattr(type(result), "__await__"):
                import asyncio

                result = asyncio.run(_await(result))
        finally:
            files = watcher.finish()
            self._effects.check_packaged_files(has_run=True)
        if uncovered := self._effects.packaged.list_uncovered(self._inputs):
            files["read"] = [*files.get("read", ()), *uncovered]
        changes = self._list_changed_arguments()
        self._list_changed_arguments = list  # This frees the arguments.
        limit = INLINE_ITEM_BYTES if request["is_item"] else INLINE_BYTES
        try:
            encoder = self.create_encoder(self._store, self._capture_path)
            node = encoder.encode(result, limit, name="result")
        except SerializationError as error:
            self.is_retryable = False
            raise SerializationError(f"{self._location}: {error}") from None
        if request["is_strict"]:
            self._check_left_files(placed)
        self._check_given_files(given)
        if isinstance(node, (list, dict)):
            from warrener.sdk.values.previews import add_previews

            add_previews(node, result, limit // 4)
        changes += self._list_changed_variables()
        return {"result": add_changes(node, changes), "files": {**files, "own_variables": own_variables}}

    def _list_variables(self, function: Any) -> list[object]:
        """Return the global variables of the user's modules, and those that a pickled function has brought along."""
        plain = getattr(function, "function", function)
        names = (name.removesuffix(".py").removesuffix("/__init__").replace("/", ".") for name in self.sources.origins)
        namespaces = [getattr(plain, "__globals__", {}), *(vars(sys.modules[n]) for n in names if n in sys.modules)]
        variables = [*self.shared_generators, *(value for namespace in namespaces for value in namespace.values())]
        for cell in getattr(plain, "__closure__", None) or ():
            with suppress(ValueError):  # It is empty.
                variables.append(cell.cell_contents)
        return variables

    def _check_left_files(self, placed: dict[str, str]) -> None:
        kept = [*self._request["outputs"], *(os.path.relpath(path, self._directory) for path in self._returned)]
        left = [name for name in list_written_files(self._directory, placed) if not is_declared(name, kept)]
        gone = [name for name in placed if not os.path.lexists(os.path.join(self._directory, name))]
        changed = [f"deleted {name}" for name in gone if not is_declared(name, self._request["outputs"])]
        changed += [f"changed {name}" for name in left if name in placed]
        if changed:
            self.is_retryable = False
            raise UndeclaredFileError(
                f"{self._location} {changed[0]}, but only in a copy, because its host cannot see the workflow's "
                "directory; do that in a task with target='local', or write a new file and return its Path"
            )
        if left:
            self.is_retryable = False
            more = f" and {len(left) - _MAX_NAMED_FILES:,} more" if len(left) > _MAX_NAMED_FILES else ""
            raise UndeclaredFileError(
                f"{self._location} wrote {', '.join(left[:_MAX_NAMED_FILES])}{more}, but its host cannot see the "
                "workflow's directory; return the Path, add it to outputs, or delete the file"
            )

    def _check_given_files(self, given: dict[str, str]) -> None:
        """Raise `UndeclaredFileError` if the function has written to its copy of a file from a private directory."""
        if not os.access(self._arguments, os.F_OK):
            return
        directory = os.path.realpath(self._arguments)
        for name in list_written_files(directory, given):
            if not any(is_inside(os.path.join(directory, name), path) for path in self._returned):
                self.is_retryable = False
                raise UndeclaredFileError(
                    f"{self._location} wrote {name.partition('/')[2]}, but has only a copy of what another task has "
                    "returned from its private directory; write to a path of its own, and return that"
                )

    def locate_caller(self) -> str:
        """Return the line of the user's code that is executing."""
        return self.sources.locate_caller()

    def describe_error(self, error: BaseException) -> str:
        """Return an exception's message, in which the paths of a private directory are relative."""
        message = format_error(error)
        return message.replace(f"{self._directory}/", "") if self._is_private else message

    def describe_failure(self, error: BaseException) -> tuple[JobAnswer, str]:
        """Return the answer of a call that has raised an exception, and the text for its log."""
        from warrener.sdk.redaction import SecretRedactor

        message = SecretRedactor(self.secrets).redact_text(self.describe_error(error))
        details = self.sources.format_traceback(error) if self.is_retryable else f"{message}\n"
        store = ValueStore(os.path.join(os.path.dirname(self._request["values"]), FAILURE_DIR, VALUES_DIR))
        answer: JobAnswer = {"error": _shorten(message, _MAX_MESSAGE_LENGTH), "retry": self.is_retryable}
        exception = self.encode_exception(error, details, store)
        # The caller may catch the exception, and go on.
        if changes := self._list_changed_arguments() + self._list_changed_variables():
            exception[CHANGED_ARGUMENTS] = changes
        return {**answer, "exception": exception}, details

    def encode_exception(self, error: BaseException, traceback_text: str, store: ValueStore) -> dict[str, Any]:
        """Return the JSON form of an exception, without the job's secrets. Its large parts go to `store`."""
        from warrener.sdk.exceptions import encode_exception

        return encode_exception(error, traceback_text, self.create_encoder(store), secrets=self.secrets)

    def create_encoder(self, store: ValueStore, capture_path: Callable[[Any], Any] = lambda _: None) -> Encoder:
        """Return the encoder for what the function returns or raises."""
        key = get_job_key(is_for_caller=is_executor_call(self._request["function"]))
        return Encoder(store, capture_path=capture_path, pickle_key=self._request["pickle_key"], secret_key=key)

    def _prepare_imports(self, on_import: Callable[[Any], None] | None) -> None:
        if not self._is_private:
            os.chdir(cast("str", self._request["directory"]))
            self._directory = os.environ["PWD"] = os.getcwd()
        path = os.path.join(self._code, ORIGINS_FILE)
        if os.path.exists(path):
            with open(path, "rb") as file:
                self.sources = PackageSources(self._code, json.load(file))
        finder = PackageFinder(self._code, self.sources.origins, self._directory, is_private=self._is_private)
        finder.on_import = on_import
        finder.install()
        self._finder = finder
        sys.argv[:] = self._read_command_line()

    def take_constants_from(self, imports: ImportValues | None) -> None:
        """Let the modules that are imported from now on take the constants of another import."""
        self._finder.imports = imports

    def find_callers_imports(self) -> ImportValues | None:
        """Return the values of the caller's import, unless the job is to keep its own."""
        directory = self.decode_hidden_argument(STATE_ARGUMENT).get("imports")
        if not (directory and self._request["journal"]):  # A job on another host has no write log.
            return None
        from warrener.sdk.caller.state import ImportValues

        self._callers_imports = self._callers_imports or ImportValues(directory)
        return self._callers_imports

    def _read_command_line(self) -> list[str]:
        if not os.path.exists(path := os.path.join(self._code, COMMAND_LINE_FILE)):
            return [self._request["function"].partition(":")[0] + ".py"]
        with open(path, "rb") as file:
            try:
                return [*load_with_references(file.read())]
            except SerializationError as error:
                self.is_retryable = False
                raise SerializationError(f"the command line of the run cannot be loaded: {error}") from None

    def _load_function(self) -> Any:
        module, _, name = self._request["function"].partition(":")
        if module != PICKLED_MODULE:
            return find_object(self._request["function"])
        try:
            check_python_tag(name.partition("_")[0])
        except SerializationError:
            self.is_retryable = False
            raise
        if FUNCTION_ARGUMENT in self._request["kwargs"]:
            data = self._decode_argument(None, "function", self._request["kwargs"][FUNCTION_ARGUMENT])
            function, classes = load_with_references(data)
        else:
            with open(os.path.join(self._code, PICKLED_MODULE, name), "rb") as file:
                function, classes = importlib.import_module("pickle").loads(decrypt(file.read()))
        self.notebook_classes = classes
        vars(sys.modules["__main__"]).update(classes)  # Values refer to the classes of a notebook by these names.
        return function

    def _get_relative_defaults(self, function: Any, names: set[str]) -> dict[str, Any]:
        """Return the defaults that are paths in the private directory as relative ones, which other jobs can use."""
        defaults = {name: read_signature(function).parameters[name].default for name in names}
        return {
            name: path.relative_to(self._directory)
            for name, path in defaults.items()
            if hasattr(path, "relative_to") and str(path).startswith(f"{self._directory}/")
        }

    def _decode_argument(self, function: Any, name: str, node: Any) -> Any:
        try:
            return decode_argument(function, name, node, self._decoder)
        except SerializationError as error:
            self.is_retryable = False
            raise SerializationError(f"{self._location}: argument {name}: {error}") from None

    def _capture_path(self, path: Any) -> dict[str, Any] | None:
        """Store the file or directory at a returned path if the caller cannot see it. Any other is only a name."""
        full = os.path.abspath(path)
        if not (os.path.isfile(full) or os.path.isdir(full)) or is_inside(self._directory, full):
            return None
        if any(is_inside(full, os.path.realpath(store)) for store in (self._store.directory, self._arguments)):
            self._returned.append(full)
            return {TAG: "file", VALUE: self._store.add_path(full, link=True)}
        if self._is_private and is_inside(full, self._directory):
            self._returned.append(full)
            # An absolute path in the private directory would differ in every attempt, and so would cache keys.
            original = {} if os.path.isabs(path) else {"path": str(path)}
            return {TAG: "file", VALUE: self._store.add_path(full, link=True), **original}
        sees_project = self._request["directory"] and os.path.isdir(self._request["directory"])
        if not sees_project and self._is_new(full):
            return {TAG: "file", VALUE: self._store.add_path(full, link=False), "path": str(path)}
        self._effects.note_returned(full)
        return None

    def _is_new(self, path: str) -> bool:
        """Return whether the task has written a file, or everything in a directory."""
        if os.stat(path).st_ctime < self._started_s:
            return False
        entries = (os.path.join(os.path.dirname(path), name) for name in list_tree(path))
        return all(os.lstat(entry).st_ctime >= self._started_s for entry in entries)


def decode_argument(function: Any, name: str, node: Any, decoder: Decoder) -> Any:
    """Return the value of one entry of a job's `kwargs`. Plain data gets the type that the function annotates."""
    if function is not None and get_tag(node) in ("data", "parameter") and "as" not in node:
        node = {**node, "as": describe_type(get_field_types(function).get(name))}
    return decoder.decode_definition(node)


def decode_parameters(function: Any, nodes: Mapping[str, Any], decoder: Decoder) -> dict[str, Any]:
    """Return the arguments that the definition of a workflow has for a function."""
    return {
        name: decode_argument(function, name, node, decoder) for name, node in nodes.items() if not _is_left_out(node)
    }


def add_changes(result: Any, changes: list[Any]) -> Any:
    """Return an encoded result with what its task has changed in its copies, so that a cached one has that too."""
    return {TAG: "result", VALUE: result, CHANGED_ARGUMENTS: changes} if changes else result


def _is_left_out(node: Any) -> bool:
    """Return whether an argument is a parameter without a value, whose default the function computes."""
    return get_tag(node) == "data" and node.get("is_computed", False) and node[VALUE] is None


def find_decorated(found: Any) -> Any:
    """Return the task or the workflow inside the decorators above it, or None if there is none."""
    while found is not None and type(found).__module__ != "warrener.sdk.decorators":
        found = getattr(found, "__wrapped__", None) or getattr(found, "__func__", None)
    return found


def _unwrap(function: Any) -> Any:
    while hasattr(function, "__wrapped__"):
        function = function.__wrapped__
    return function


def _refuse(message: str) -> NoReturn:
    """Fail the job at once. The user's code could catch an exception."""
    sys.stderr.write(f"{message}\n")
    write_answer({"error": _shorten(message, _MAX_MESSAGE_LENGTH), "retry": False})
    os._exit(1)


def bind_positional(function: Any, code: Any, kwargs: dict[str, Any]) -> tuple[Any, ...]:
    """Remove and return those of a call's arguments that cannot be passed by name, such as the list for `*args`."""
    if code is None or not (code.co_posonlyargcount or code.co_flags & _VARARGS_FLAG):
        return ()
    import inspect

    signature = read_signature(function)
    named = {name for name, item in signature.parameters.items() if item.kind is not item.VAR_KEYWORD}
    bound = inspect.BoundArguments(signature, {name: kwargs.pop(name) for name in named.intersection(kwargs)})
    bound.apply_defaults()
    kwargs.update(bound.kwargs)
    return bound.args


async def _await(awaitable: Any) -> Any:
    return await awaitable


def _shorten(text: str, length: int) -> str:
    return text.encode("utf-8", "replace").decode()[:length]


def configure_logging() -> None:
    """Apply `show_own_records` if the user's code has imported `logging`."""
    if "logging" in sys.modules:
        from warrener.sdk.caller.task_logging import show_own_records

        show_own_records()


def write_answer(answer: JobAnswer, path: str = "") -> None:
    """Write the answer of a job to a path, by default `WARRENER_OUTPUT`."""
    with open(path or os.environ["WARRENER_OUTPUT"], "wb") as file:
        file.write(json.dumps(answer, separators=(",", ":")).encode())
