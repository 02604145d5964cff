"""The entry point of a function job, which calls one function in a new Python process.

The worker describes the call as JSON in the variables `WARRENER_CALL_0`, `WARRENER_CALL_1` and so on, because a single
variable is limited to 128 KiB:

    function    `module:qualname`
    kwargs      the encoded arguments
    code        the directory of the extracted code package
    values      the directory in which to store values
    inputs      the directory with the stored values of the arguments, which may be the same
    directory   the workflow's directory, if the function runs there
    is_private  whether the current directory is deleted after the job
    is_item     whether the task is an item of a map
    note        why the function does not run in the workflow's directory
    originals   on a remote target, the directories that stand for those of the worker's host; see `LookupWatcher`
    outputs     the declared outputs
    watch       the arguments of a `ReadWatcher`, if the function runs in a private directory beside the workflow's

The job answers in `WARRENER_OUTPUT`, with `{"result": …}` and exit code 0, or with `{"error": …, "retry": …}` and exit
code 1. A result can come with `"undeclared": {kind: [count, first paths]}`, for the kinds `written`, `read` and
`missed`.
"""

from __future__ import annotations

import importlib
import importlib.machinery
import json
import os
import sys
import time
from typing import Any

from warrener.sdk.conversion import describe_type, find_object, get_field_types
from warrener.sdk.encoding import TAG, VALUE, VALUES_DIR, SerializationError, get_tag
from warrener.sdk.file_access import LookupWatcher, ReadWatcher, is_declared, list_file_versions, list_written_files
from warrener.sdk.serialization import INLINE_BYTES, INLINE_ITEM_BYTES, Decoder, Encoder
from warrener.sdk.storage import ValueStore, list_tree

CALL_ENV_PREFIX = "WARRENER_CALL_"
ORIGINS_FILE = ".origins.json"
"""The file of a code package that maps each of its modules to the original path, from the workflow's directory."""
PICKLED_MODULE = "__pickled__"
"""The directory of a code package with the pickled functions. It takes the place of the module in their names."""
BOOTSTRAP = """\
import sys
sys.path[:] = filter(None, sys.path)
installed = next(filter(None, (finder.find_spec("warrener", None) for finder in sys.meta_path)), None)
sys.path.insert(0, sys.argv.pop(1))
import warrener
warrener.__path__.extend(installed and installed.submodule_search_locations or ())
from warrener.sdk.job import main
del installed, warrener
main()
"""
"""The script for `python -c`. Its argument is the directory with the worker's copy of this package.

The rest of Warrener comes from the environment, if it is installed there.
"""

_CLOCK_SLACK_S = 0.05
"""How far the timestamps of files may lag behind the clock."""
_MAX_MESSAGE_LENGTH = 4_000
_MAX_REPORTED_PATHS, _MAX_PATH_LENGTH = 10, 200
_VARARGS_FLAG = 0x04
_SDK_DIR = os.path.dirname(os.path.abspath(__file__))


class _PackageFinder:
    """Imports top-level modules from the code package, even if the function adds its project to `sys.path`.

    A module of the workflow's directory gets its original `__file__`, so that it finds the data files next to it. In a
    private directory, `__file__` points there instead, so that the module finds exactly the declared inputs.
    """

    def __init__(self, code: str, origins: dict[str, str], directory: str | None) -> None:
        self._code, self._origins, self._directory = code, origins, directory

    def find_spec(self, name: str, path: Any = None, _target: Any = None) -> Any:
        if path is not None or not (f"{name}.py" in self._origins or f"{name}/__init__.py" in self._origins):
            return None
        spec = importlib.machinery.PathFinder.find_spec(name, [self._code])
        if spec is not None and self._directory is not None and f"{name}.py" in self._origins:
            spec.origin = os.path.normpath(os.path.join(self._directory, self._origins[f"{name}.py"]))
        return spec


class _Call:
    """One call of a function."""

    def __init__(self, request: dict[str, Any]) -> None:
        self._request, self._code = request, request["code"]
        self._store = ValueStore(request["values"], [request["inputs"], os.path.join(self._code, VALUES_DIR)])
        self._started_s, self._directory = time.time() - _CLOCK_SLACK_S, os.getcwd()
        self._location = request["function"]
        self._origins: dict[str, str] = {}
        self.is_retryable = True
        self._is_private = bool(request.get("is_private"))
        self._placed = list_file_versions(self._directory) if self._is_private else {}
        self._returned: list[str] = []
        self._watcher = ReadWatcher(*request["watch"]) if request.get("watch") else None
        self._undeclared: dict[str, list[str]] = {}
        self._listed: dict[str, int] = {}

    def run(self) -> Any:
        """Call the function, and return its encoded result."""
        self._prepare_imports()
        if roots := self._request.get("originals"):
            roots |= dict.fromkeys([self._directory, self._code, os.path.realpath(self._code)], "")
        function = self._load_function()
        plain = getattr(function, "function", function)
        while hasattr(plain, "__wrapped__"):
            plain = plain.__wrapped__
        if (code := getattr(plain, "__code__", None)) is not None:
            self._location = f"{self._get_display_name(code.co_filename)}:{code.co_firstlineno}: {plain.__name__}()"
        if self._watcher is not None:
            self._watcher.allow_reads()
        kwargs = {name: self._decode_argument(plain, name, node) for name, node in self._request["kwargs"].items()}
        if self._watcher is not None:
            self._watcher.watch_call(kwargs)
        if code is not None and "logging" in code.co_names:
            importlib.import_module("logging")
        _configure_logging()
        # Globs at import time are not watched, because they usually serve to build the workflow.
        listings = LookupWatcher(roots, is_private=self._is_private) if roots else None
        result = _call(function, code, kwargs)
        del kwargs
        if hasattr(type(result), "__await__"):
            import asyncio

            result = asyncio.run(_await(result))
        if self._watcher is not None:
            self._undeclared["read"], self._undeclared["missed"] = self._watcher.finish()
        if listings is not None:
            self._listed = listings.finish()
        limit = INLINE_ITEM_BYTES if self._request.get("is_item") else INLINE_BYTES
        try:
            return Encoder(self._store, capture_path=self._capture_path).encode(result, limit, name="result")
        except SerializationError as error:
            self.is_retryable = False
            raise SerializationError(f"{self._location}: {error}") from None

    def describe_undeclared(self) -> dict[str, Any]:
        """Return the part of the answer about the files that a finished call has used without declaring them."""
        if self._is_private:
            kept = [*self._request.get("outputs", ()), *self._returned, VALUES_DIR]
            written = [
                name for name in list_written_files(self._directory, self._placed) if not is_declared(name, kept)
            ]
            if self._request.get("watch"):  # The worker must get those that the workflow's directory also has.
                written.sort(key=lambda name: not os.path.exists(os.path.join(self._request["watch"][0], name)))
            self._undeclared["written"] = written
        found: dict[str, Any] = {
            kind: [len(names), [_shorten(name, _MAX_PATH_LENGTH) for name in names[:_MAX_REPORTED_PATHS]]]
            for kind, names in self._undeclared.items()
            if names
        }
        found |= {"listed": self._listed} if self._listed else {}
        return {"undeclared": found} if found else {}

    def describe_error(self, error: BaseException) -> str:
        """Return an exception's message, in which the paths of a private directory are relative."""
        message = _describe_error(error)
        return message.replace(f"{self._directory}/", "") if self._is_private else message

    def _prepare_imports(self) -> None:
        if note := self._request.get("note"):
            sys.stderr.write(f"note: this function runs in {self._directory}, {note}\n")
        if directory := self._request.get("directory"):
            os.chdir(directory)
            self._directory = os.environ["PWD"] = os.getcwd()
        if os.path.exists(path := os.path.join(self._code, ORIGINS_FILE)):
            with open(path, "rb") as file:
                self._origins = json.load(file)
        sys.path.insert(1, self._code)
        sys.meta_path.insert(
            0, _PackageFinder(self._code, self._origins, self._directory if self._is_private else directory)
        )

    def _load_function(self) -> Any:
        module, _, name = self._request["function"].partition(":")
        if module != PICKLED_MODULE:
            if f"{module}.py" in self._origins:
                sys.modules.pop(module, None)  # A script may have the name of a standard module that is loaded.
            return find_object(self._request["function"])
        with open(os.path.join(self._code, PICKLED_MODULE, name), "rb") as file:
            wanted, found = file.readline().decode().strip(), f"{sys.version_info[0]}.{sys.version_info[1]}"
            if wanted != found:
                self.is_retryable = False
                raise SerializationError(
                    f"the function was pickled by Python {wanted}, but this job runs Python {found}; "
                    "use an environment with the same version, or move the function to a module"
                )
            function, classes = importlib.import_module("pickle").load(file)
        vars(sys.modules["__main__"]).update(classes)  # Values refer to the classes of a notebook by these names.
        return function

    def _decode_argument(self, function: Any, name: str, node: Any) -> Any:
        try:
            return decode_argument(function, name, node, self._store)
        except SerializationError as error:
            self.is_retryable = False
            raise SerializationError(f"{self._location}: argument {name}: {error}") from None

    def _capture_path(self, path: Any) -> dict[str, Any] | None:
        """Store the file or directory at a returned path, unless it existed before the task and will outlast it."""
        full = os.path.abspath(path)
        if not (os.path.isfile(full) or os.path.isdir(full)) or _is_inside(self._directory, full):
            return None
        if _is_inside(full, self._store.directory) or _is_inside(full, os.path.realpath(self._request["inputs"])):
            return {TAG: "file", VALUE: self._store.add_path(full, link=True)}
        is_private = self._is_private and _is_inside(full, self._directory)
        if not (is_private or self._is_new(full)):
            return None
        if is_private:
            self._returned.append(os.path.relpath(full, self._directory))
        # An absolute path in the private directory would differ in every attempt, and so would cache keys.
        original = {} if is_private and os.path.isabs(path) else {"path": str(path)}
        return {TAG: "file", VALUE: self._store.add_path(full, link=is_private), **original}

    def _is_new(self, path: str) -> bool:
        """Return whether the task has written a file, or everything in a directory."""
        if os.stat(path).st_ctime < self._started_s:
            return False
        entries = (os.path.join(os.path.dirname(path), name) for name in list_tree(path))
        return all(os.lstat(entry).st_ctime >= self._started_s for entry in entries)

    def _get_display_name(self, path: str) -> str:
        name = os.path.relpath(path, self._code) if _is_inside(path, self._code) else path
        return self._origins.get(name, name)

    def format_traceback(self, error: BaseException) -> str:
        """Return a traceback without the frames of this package, and with the user's own file names."""
        import traceback

        summary = traceback.TracebackException.from_exception(error)
        pending: list[Any] = [summary]
        while pending:
            item = pending.pop()
            frames = [frame for frame in item.stack if not _is_internal(frame.filename)]
            if item is summary:  # An `async def` function is called by the event loop.
                while frames and f"{os.sep}asyncio{os.sep}" in frames[0].filename:
                    del frames[0]
            item.stack[:] = frames
            pending += filter(None, (item.__cause__, item.__context__, *(getattr(item, "exceptions", None) or ())))
        # The names are replaced last, so that the source lines come from the package and not from an edited file.
        text = "".join(summary.format())
        for name, origin in self._origins.items():
            text = text.replace(f'File "{os.path.join(self._code, name)}"', f'File "{origin}"')
        return text


def decode_argument(function: Any, name: str, node: Any, store: ValueStore) -> Any:
    """Return the value of one entry of a job's `kwargs`. Plain data gets the type that the function annotates."""
    if function is not None and get_tag(node) in ("data", "parameter") and "as" not in node:
        node = {**node, "as": describe_type(get_field_types(function).get(name))}
    return Decoder(store).decode_definition(node)


def _call(function: Any, code: Any, kwargs: dict[str, Any]) -> Any:
    """Call a function with arguments that are all given by name, even positional-only ones and the list for `*args`."""
    if code is None or not (code.co_posonlyargcount or code.co_flags & _VARARGS_FLAG):
        return function(**kwargs)
    import inspect

    signature = inspect.signature(function)
    named = {name for name, item in signature.parameters.items() if item.kind is not item.VAR_KEYWORD}
    bound = inspect.BoundArguments(signature, {name: kwargs.pop(name) for name in named.intersection(kwargs)})
    bound.apply_defaults()
    return function(*bound.args, **bound.kwargs, **kwargs)


async def _await(awaitable: Any) -> Any:
    return await awaitable


def _is_inside(path: str, directory: str) -> bool:
    return f"{path}{os.sep}".startswith(f"{directory.rstrip(os.sep)}{os.sep}")


def _shorten(text: str, length: int) -> str:
    return text.encode("utf-8", "replace").decode()[:length]


def _is_internal(filename: str) -> bool:
    return _is_inside(filename, _SDK_DIR) or filename.startswith("<frozen importlib") or filename == importlib.__file__


def _configure_logging() -> None:
    """Send log records from the level INFO upwards to stderr, unless the user's code has configured logging.

    The handler steps aside if the function configures logging later. Nothing is done if no module has imported
    `logging`, which would add several milliseconds to every job.
    """
    logging: Any = sys.modules.get("logging")
    if logging is None or logging.root.handlers:
        return
    logging.lastResort = logging.StreamHandler()
    logging.lastResort.setFormatter(logging.Formatter("%(levelname)s %(name)s: %(message)s"))
    if logging.root.level == logging.WARNING:
        logging.root.setLevel(logging.INFO)


def _describe_error(error: BaseException) -> str:
    import traceback

    summary = traceback.TracebackException(type(error), error, None)
    summary.__notes__ = None
    return list(summary.format_exception_only())[-1].strip().removeprefix("warrener.sdk.encoding.")


def main() -> None:
    """Run the call that the environment describes, and exit."""
    parts, output, process = list[str](), os.environ["WARRENER_OUTPUT"], os.getpid()
    while (name := f"{CALL_ENV_PREFIX}{len(parts)}") in os.environ:
        parts.append(os.environ.pop(name))
    call = _Call(json.loads("".join(parts)))
    try:
        answer, details = {"result": call.run(), **call.describe_undeclared()}, ""
    except BaseException as error:
        if os.getpid() != process:
            raise  # This is a child that the function has forked.
        message = call.describe_error(error)
        answer = {"error": _shorten(message, _MAX_MESSAGE_LENGTH), "retry": call.is_retryable}
        details = call.format_traceback(error) if call.is_retryable else f"{message}\n"
    if os.getpid() == process:
        with open(output, "w", encoding="ascii") as file:
            json.dump(answer, file, separators=(",", ":"))
    if details:
        sys.stderr.write(details)
        sys.exit(1)
