"""Encodes the function and the arguments of an `Executor`'s calls, and sends their stored values to the server.

The function, each large argument and each variable of the caller's state is a stored value. These are named by their
digests, so the calls that share one also share its copy in this process, its transfer and its place in the store. The
code package has only the modules and the command line.

An executor is created long after the imports, so it cannot know what they have left (`warrener.sdk.caller.state`).
All variables of the main script therefore count as changed, and those of other modules if they change from now on.
"""

from __future__ import annotations

import pickle
import re
import sys
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

from cachetools import TTLCache

from warrener.files.workspace import open_store
from warrener.formats.json_utils import Json
from warrener.local.embedded import Connection
from warrener.packaging.code_versions import find_changed_modules
from warrener.packaging.function_packages import FunctionPackage, list_notebook_classes
from warrener.packaging.uploads import Upload
from warrener.sdk import pickling
from warrener.sdk.caller.state import Baseline, Caller, ImportValues
from warrener.sdk.code_references import NOTEBOOK, reduce_code
from warrener.sdk.conversion import get_module_name
from warrener.sdk.encoding import CODE_ARGUMENT, FUNCTION_ARGUMENT, VARIABLES_ARGUMENT, wrap_result
from warrener.sdk.executor_calls import ChunkFunction, ExecutorCall, restore_proxy
from warrener.sdk.introspection.signatures import bind_arguments, read_signature
from warrener.sdk.introspection.user_modules import is_user_module
from warrener.sdk.job_protocol import COMMAND_LINE_FILE, EXECUTOR_SUFFIX, PICKLED_MODULE, get_python_tag
from warrener.sdk.storage import ConstantStore, build_reference
from warrener.sdk.values.secret_arguments import ArgumentSecrets, is_secret_name
from warrener.sdk.values.serialization import INLINE_ITEM_BYTES, Encoder
from warrener.sdk.variables import is_code, list_related_modules
from warrener.sdk.watching.code_graph import CodeGraph
from warrener.sdk.workflow_function.fingerprints import Fingerprints
from warrener.sdk.workflow_function.task_fields import escape, map_leaves

_UPLOAD_TTL_S = 600.0
"""How long an upload is assumed to stay on the server, which deletes those that are not used."""
_MAX_REMEMBERED_UPLOADS = 10_000
_MAX_NAME_LENGTH = 100


@dataclass(frozen=True)
class StoredValue:
    """A stored value that is still in memory."""

    digest: str
    content: bytes


class EncodedCall(NamedTuple):
    """A call that no longer refers to any object of the program.

    Attributes:
        name: The name of its function, as far as that can be a part of a task's name.
        fields: The fields of its task that say what to call.
        code: Its code package.
        values: The stored values to which the fields refer.
    """

    name: str
    fields: Mapping[str, Json]
    code: Upload
    values: Sequence[StoredValue]


class _Package(NamedTuple):
    """A code package with the fingerprint of its calls. It has a `graph` only if they are cached."""

    code: Upload
    fingerprint: str
    graph: Fingerprints | None


class CallEncoder:
    """Encodes the calls of one executor, which work in the current directory. It is thread-safe.

    Args:
        initializer: See `Executor`, which also describes `initargs`.
        key: Encrypts the program's state.
        imports_dir: A private directory for the values of the program's imports.
        own_variables: The environment variables that the executor's options set.
        is_own_server: Whether only the user can read what the server stores.
        is_cached: Whether the results are cached, so that the files which a call's code names are its inputs.
    """

    def __init__(
        self,
        initializer: Callable[..., object] | None,
        initargs: Sequence[Any],
        *,
        key: str,
        imports_dir: str,
        own_variables: Collection[str],
        is_own_server: bool,
        is_cached: bool,
    ) -> None:
        find_changed_modules()  # A pickled function takes its lines along.
        self._directory = Path.cwd()
        self._initializer = initializer
        self._initargs = initargs
        self._own_variables = own_variables
        self._is_own_server = is_own_server
        self._is_cached = is_cached
        self._script = get_module_name("__main__")
        baseline = Baseline(str(self._directory), is_complete=False)
        baseline.add(ModuleType("__main__"))
        for module in list_related_modules(sys.modules["__main__"]):
            baseline.add(module)
        self._caller = Caller(baseline, self._store_bytes, ImportValues(imports_dir), key)
        self._key = key
        self._constants = ConstantStore()
        self._constants.files[COMMAND_LINE_FILE] = self._caller.encrypt(sys.argv, "the command line")
        self._lock = threading.RLock()
        self._store = ConstantStore()
        """The values of the call that is being encoded."""
        self._packages: dict[tuple[frozenset[str], frozenset[str]], _Package] = {}
        """The code packages, by the imported modules and the functions of the script."""
        self._values = WeakValueDictionary[str, StoredValue]()

    def encode(self, function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> EncodedCall:
        """Encode a call, with the present state of the program.

        Raises:
            SerializationError: If the function, an argument or a variable cannot be pickled.
            InvalidRequestError: If the modules that it needs cannot be packaged.
        """
        while type(function) is partial:  # Its arguments may be shared with other calls, too.
            args = [*function.args, *args]
            kwargs = {**function.keywords, **kwargs}
            function = function.func
        with self._lock:
            try:
                secrets = ArgumentSecrets(self._key)
                nodes = self._encode_arguments(function, args, kwargs, secrets)
                code, fingerprint, graph = self._get_package(self._caller.code, nodes.get(VARIABLES_ARGUMENT, ()))
                if graph is not None and (files := self._find_named_files(graph, function, args, kwargs)):
                    nodes[CODE_ARGUMENT] = {"files": map_leaves(files, escape)}
                values = [self._share(Path(path).parent.name, content) for path, content in self._store.files.items()]
            finally:
                self._caller.forget_values()
                self._store.files.clear()
        fields = {
            "function": f"{PICKLED_MODULE}:{get_python_tag()}{EXECUTOR_SUFFIX}",
            "fingerprint": fingerprint,
            "kwargs": secrets.hide(nodes, wrap_result),
        }
        name = re.sub(r"\W", "", getattr(function, "__name__", ""), flags=re.ASCII).strip("_")
        return EncodedCall(name[:_MAX_NAME_LENGTH] or "call", fields, code, values)

    def _encode_arguments(
        self, function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any], secrets: ArgumentSecrets
    ) -> dict[str, Json]:
        """Return the arguments of the job, including the hidden ones."""
        _check_positional(secrets, function, args)
        _check_positional(secrets, self._initializer, self._initargs)
        encoder = Encoder(self._store, for_definition=True, secret_key=self._key, reduce=self._reduce, secrets=secrets)
        arguments = {"args": [*args], "kwargs": {**kwargs}, "initargs": [*self._initargs]}
        nodes = {name: encoder.encode(value, INLINE_ITEM_BYTES, name=name) for name, value in arguments.items()}
        self._caller.code += encoder.named_classes
        call = ExecutorCall(function, self._initializer, self._script)
        classes = list_notebook_classes(partial(pickling.dump, reduce=_reduce_code))
        name = f"the function {getattr(function, '__name__', type(function).__name__)}"
        nodes[FUNCTION_ARGUMENT] = self._caller.store_function((call, classes), name)
        return nodes | self._caller.capture(
            function,
            own_variables=self._own_variables,
            has_own_environment=bool(self._own_variables),
            others=[*self._caller.code],
        )

    def _find_named_files(
        self, graph: Fingerprints, function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> dict[str, list[str]]:
        arguments: Mapping[str, Any] = {"*": args, **kwargs}
        with suppress(TypeError, ValueError):  # The call reports its own error, or the function has no signature.
            arguments = bind_arguments(function, args, kwargs)[1]
        roots = graph.find([function, *self._caller.code])
        names = graph.paths.list_for_call(roots, function, arguments)
        return graph.find_files(names, is_cached=True)

    def _store_bytes(self, content: bytes) -> Json:
        return build_reference(self._store.write(lambda file: file.write(content)), "bytes")

    def _reduce(self, item: Any) -> Any:
        if is_code(item):
            self._caller.code.append(item)
            return reduce_code(item)
        managers = sys.modules.get("multiprocessing.managers")
        if managers is None or not isinstance(item, managers.BaseProxy):
            return NotImplemented
        if not self._is_own_server:
            raise TypeError("the key of its multiprocessing manager must not be sent to a shared server")
        return restore_proxy, (bytes(sys.modules["multiprocessing"].current_process().authkey), pickle.dumps(item))

    def _get_package(self, code: Iterable[Any], variables: Iterable[str]) -> _Package:
        """Return the package for some functions, classes, modules and names of variables."""
        imports = {name.partition(":")[0] for name in variables if ":" in name}
        functions = set[str]()
        for item in code:
            module = get_module_name(
                item.__name__ if isinstance(item, ModuleType) else str(getattr(item, "__module__", ""))
            )
            imports.add(module)
            if module == self._script != NOTEBOOK:  # Editing the rest of the script does not change the call's key.
                functions.add(f"{module}:{getattr(item, '__qualname__', '')}")
            if isinstance(item, FunctionType) and (
                item.__module__ not in sys.modules or is_user_module(sys.modules[item.__module__])
            ):
                imports.update(_iter_names(item.__code__))  # These include the modules that it imports itself.
        key = frozenset(imports), frozenset(functions)
        if key not in self._packages:
            package = FunctionPackage(None, directory=self._directory, imports=imports)
            fingerprint = package.compute_fingerprint(functions, imports - {self._script})
            graph = None
            if self._is_cached:
                graph = Fingerprints(CodeGraph(package.build_graph()), str(self._directory), lambda _: b"")
            self._packages[key] = _Package(package.build(self._constants), fingerprint, graph)
        return self._packages[key]

    def _share(self, digest: str, content: bytes) -> StoredValue:
        return self._values.setdefault(digest, StoredValue(digest, content))


def _reduce_code(item: Any) -> Any:
    return reduce_code(item) if is_code(item) else NotImplemented


def _iter_names(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _iter_names(constant)


class ValueSender:
    """Makes the code and the stored values of calls available to a project's workers. Only one thread may use it.

    The workers of the user's own server have their store on this host, so the values go straight into it. Those of a
    shared server download them from the gateway.
    """

    def __init__(self, connection: Connection, project: str) -> None:
        self._client = connection.client
        self._store = None if connection.site is None else open_store(connection.site, project)
        self._uploaded = TTLCache[str, None](_MAX_REMEMBERED_UPLOADS, _UPLOAD_TTL_S, timer=time.time)

    def send(self, calls: Collection[EncodedCall]) -> None:
        """Send what the server lacks. Repeating this keeps a cleanup from deleting what the calls still need.

        Raises:
            WarrenerError: If the server is unavailable, or rejects an upload.
            OSError: If the store cannot be written.
        """
        for call in calls:
            if call.code.digest not in self._uploaded:
                self._client.upload(call.code)
                self._uploaded[call.code.digest] = None
        contents = {value.digest: value.content for call in calls for value in call.values}
        if self._store is not None:
            self._store.add_missing(contents)
        elif new := [digest for digest in contents if digest not in self._uploaded]:
            self._client.upload(Upload.from_contents({f"argument-{digest}": contents[digest] for digest in new}))
            self._uploaded.update(dict.fromkeys(new))


def _check_positional(secrets: ArgumentSecrets, function: Any, args: Sequence[Any]) -> None:
    """Find the positional arguments that are secret by the names of their parameters."""
    with suppress(TypeError, ValueError, RecursionError):  # The call reports its own error, or there is no signature.
        signature = read_signature(function)
        if any(map(is_secret_name, signature.parameters)):
            for call in args[0] if isinstance(function, ChunkFunction) else [args]:
                for name, value in signature.bind_partial(*call).arguments.items():
                    if is_secret_name(name):
                        secrets.check_named(name, value)
