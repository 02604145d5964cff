"""Builds the code package of a Python workflow: its functions' modules, their local imports, and large constants.

A module is *local* unless it belongs to the standard library, to Warrener, or to a `site-packages` directory. Each
local module is stored under its import name, so the package has one root even if the project has a `src/` layout or is
an editable install. A function that cannot be imported, because it comes from a notebook or is defined inside another
function, is pickled with cloudpickle. Only the job unpickles it. `warrener.packaging.code_versions` chooses the
version of the files.
"""

from __future__ import annotations

import ast
import hashlib
import importlib.util
import inspect
import json
import linecache
import os
import re
import sys
import types
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from fnmatch import fnmatchcase
from functools import cache, partial
from pathlib import Path
from typing import Any

from warrener.core.errors import InvalidRequestError
from warrener.core.system.host import get_host_name
from warrener.formats.json_utils import Json
from warrener.fs.module_names import FunctionNode, get_called_name, is_main_block, list_nodes
from warrener.fs.python_imports import LocalModule, find_modules, list_with_parents, parse_source
from warrener.fs.python_projects import is_local_path
from warrener.packaging.code_versions import CodeVersion
from warrener.packaging.credentials import PRIVATE_MODE, CredentialFinder, Suspicion, suggests_credentials
from warrener.packaging.data_references import DataFile
from warrener.packaging.module_fingerprints import ModuleFingerprints, was_packaged_by_0_3
from warrener.packaging.reachability import build_graph
from warrener.packaging.source_trees import IGNORE_FILE, OWN_FILES, is_ignored, list_tree_files, select_git_ignored
from warrener.packaging.uploads import Upload
from warrener.sdk import pickling
from warrener.sdk.caller.imported_files import MAX_DATA_FILE_BYTES, OWN_PACKAGES, read_file
from warrener.sdk.code_references import reduce_code
from warrener.sdk.conversion import get_module_name
from warrener.sdk.decorators import DecoratedFunction
from warrener.sdk.job_protocol import CATALOG_FILE, ORIGINS_FILE, PICKLED_MODULE, get_python_tag
from warrener.sdk.state_encryption import encrypt
from warrener.sdk.storage import ConstantStore
from warrener.sdk.values.serialization import get_class_tag
from warrener.sdk.watching.code_graph import IMPORTS, CodeGraph
from warrener.sdk.watching.packaged_files import DATA_MARKER_FILE, EARLIER_MARKER_FILE, GRAPH_FILE

Function = Callable[..., Any]

_TOOL_FILES = (
    ".git*",
    ".keep",
    ".DS_Store",
    ".ipynb_checkpoints",
    ".*.sw?",
    "*.pyc",
    "*.ipynb",
    IGNORE_FILE,
    *OWN_FILES,
)
"""Files and directories in a package that belong to the user's tools, and not to the package."""


class FunctionPackage:
    """Collects the code that a function needs.

    Args:
        function: A workflow or a plain function. A job calls whatever its module has under its name.
            With None, the package has only the `imports`.
        entry: The workflow's file, if it has one.
        directory: The workflow's directory. The default is that of `entry`, or the current one.
        imports: The names of further modules to include, if they are local.
        key: Encrypts a pickled function, which has variables of its program in it.

    Attributes:
        name: The field `function` of a job that calls it.

    Raises:
        InvalidRequestError: If the function cannot be packaged, or if no version of its files fits the program.
    """

    def __init__(
        self, function: Function | None, *,
        entry: Path | None = None, directory: Path | None = None, imports: Iterable[str] = (), key: str = "",
    ) -> None:  # fmt: skip
        directory = directory or (Path.cwd() if entry is None else entry.absolute().parent)
        name = function and _get_import_name(function)
        self._files = dict[str, bytes]()
        used = {*imports}
        locate = cache(partial(_locate_module, directory if entry is None else entry.absolute().parent))
        start = dict(_iter_start_files([function] if function and name else [], entry, locate))
        if function and name is None:
            name, content, pickled = pickle_function(function, has_state=isinstance(function, DecoratedFunction))
            self._files[name.replace(":", "/")] = encrypt(key, content) if key else content
            used = used | pickled
        self.name = name or ""
        try:
            version = CodeVersion(start, locate, used)
            self._modules = modules = version.modules
            paths = {_get_archive_name(name, module): module for name, module in modules.items()}
            found = {name: path for name, path in _iter_package_files(version, directory) if name not in paths}
            sources = found | {name: module.path for name, module in paths.items()}
            self._origins = {name: os.path.relpath(path, directory) for name, path in sorted(sources.items())}
            suspicions = _find_credentials(sources, directory, entry)
            ignorable = (name for name in found if name in suspicions or not name.endswith(".py"))
            ignored = {name for name in ignorable if is_ignored(directory, self._origins[name])}
            data = [name for name in found if name not in ignored]
            reasons = {name: _find_reason_to_omit(name, found[name], version, suspicions.get(name)) for name in data}
            small = {name for name, path in found.items() if version.is_kept(path) or _can_be_packaged(name, path)}
            needed = (name for name in small if reasons.get(name) == "" or was_packaged_by_0_3(name))
            contents = {name: version.read(found[name]) for name in sorted(needed)}
        except OSError as error:
            raise InvalidRequestError(f"{error.filename} cannot be packaged: {error.strerror}") from error
        self._left_out = {self._origins[name]: reason for name, reason in reasons.items() if reason}
        self._credentials = {
            self._origins[name]: _describe_private_module(name, is_imported=name in paths)
            for name in suspicions
            if name.endswith(".py") and name not in ignored
        }
        files = {name: contents[name] for name in data if not reasons[name]}
        self._data = {
            name: DataFile(str(found[name]), self._origins[name], files.get(name))
            for name in data
            if name in files or name not in small
        }
        self._trees = {name: parse_source(module.source) for name, module in modules.items()}
        self._fingerprints = ModuleFingerprints(modules, self._trees, files)
        earlier_files = {name: content for name, content in contents.items() if was_packaged_by_0_3(name)}
        self._earlier_fingerprints = ModuleFingerprints(modules, self._trees, earlier_files)
        self._has_workflow = function is not None
        self._has_earlier_data = version.is_earlier and any(
            read_file(str(found[name])) != content for name, content in files.items() if not name.endswith(".py")
        )
        files |= {name: module.source for name, module in paths.items()}
        self._files |= files
        self._files[ORIGINS_FILE] = json.dumps({name: self._origins[name] for name in sorted(files)}).encode()

    def compute_fingerprint(self, functions: Iterable[str], imports: Iterable[str]) -> str:
        """Return the digest of what some packaged functions `module:qualname` can reach, and of some whole modules."""
        parts = [self._fingerprints.for_imports(imports), *map(self._fingerprints.for_name, sorted(functions))]
        return hashlib.sha256(json.dumps(parts).encode()).hexdigest()

    def list_decorated(self) -> list[DecoratedFunction[..., Any]]:
        """Return the tasks and workflows at the top level of the packaged modules that have been imported."""
        loaded = filter(None, map(_get_loaded_module, self._modules))
        found = (item for module in loaded for item in [*vars(module).values()] if isinstance(item, DecoratedFunction))
        return [*dict.fromkeys(found)]

    def list_keywords(self) -> list[dict[str, Any]]:
        """Return each keyword argument in the packaged modules that is a literal `pip` or `conda`."""
        found = []
        for node in (node for tree in self._trees.values() for node in ast.walk(tree)):
            if isinstance(node, ast.keyword) and node.arg in ("pip", "conda"):
                with suppress(ValueError):
                    found.append({node.arg: ast.literal_eval(node.value)})
        return found

    def requests_gpus(self) -> bool:
        """Return whether the packaged modules give any task or command the option `gpus`, other than in a decorator."""
        calls = (node for tree in self._trees.values() for node in list_nodes(tree) if isinstance(node, ast.Call))
        options = (call for call in calls if get_called_name(call) in ("options", "task"))
        return any(keyword.arg == "gpus" for call in options for keyword in call.keywords)

    def build(
        self,
        constants: ConstantStore | None = None,
        software: Mapping[str, Json] | None = None,
        *,
        python: str = sys.executable,
    ) -> Upload:
        """Return the package, with some large constants and with the contents of some requirements files.

        `python` is the interpreter of its jobs on this host.
        """
        sources = b" ".join(module.source for module in self._modules.values())
        catalog: dict[str, Json] = {
            "software": software or {},
            "words": sorted({*re.findall(r"[A-Z_][A-Z0-9_]+", sources.decode(errors="replace").upper())}),
        }
        files = self._files | (constants.files if constants else {})
        files |= {EARLIER_MARKER_FILE: b""} if self._has_earlier_data else {}
        if self._has_workflow or self._has_earlier_data:
            fields = self.build_graph()
            files[GRAPH_FILE] = json.dumps(fields, separators=(",", ":")).encode()
            files |= {DATA_MARKER_FILE: b""} if self._data else {}
            graph = CodeGraph(fields)
            catalog["imports"] = graph.compute_digest(graph.reach(graph.names[IMPORTS], enters_tasks=False))
            catalog["fingerprints"] = self._list_earlier_fingerprints()
            catalog["top_level"] = self._earlier_fingerprints.for_top_levels()
        files[CATALOG_FILE] = json.dumps(catalog, sort_keys=True).encode()
        upload = Upload.from_contents(files, python=f"{get_host_name()}:{python}")
        return replace(upload, left_out=self._left_out, credentials=self._credentials)

    def build_graph(self) -> dict[str, Json]:
        """Return the fields of the package's `CodeGraph`."""
        origins = {name: path for name, path in self._origins.items() if name in self._files or name in self._data}
        return build_graph(self._modules, self._trees, self._data, origins)

    def _list_earlier_fingerprints(self) -> dict[str, str]:
        """Return what version 0.3 has given to each decorated function, and under the empty name to all others."""
        decorated = (
            f"{name}:{node.name}"
            for name, tree in self._trees.items()
            for node in tree.body
            if isinstance(node, FunctionNode) and node.decorator_list
        )
        fingerprints = {name: self._earlier_fingerprints.for_name(name) for name in decorated}
        return fingerprints | {"": self._earlier_fingerprints.for_imports(self._modules)}


def _get_import_name(function: Function) -> str | None:
    """Return `module:qualname` for a function, or `None` if importing that name would not give the function."""
    plain = inspect.unwrap(function)
    module = getattr(plain, "__module__", None)
    qualname = getattr(plain, "__qualname__", "<unnamed>")
    namespace = vars(sys.modules[module]) if module in sys.modules else getattr(plain, "__globals__", {})
    if module is None or inspect.ismethod(plain) or get_module_name(module) == "__main__":
        return None
    if module == "__main__" and _is_in_main_block(plain):
        return None
    first, *attributes = qualname.split(".")
    found = namespace.get(first)
    for attribute in attributes:
        found = getattr(found, attribute, None)
    # A decorated task keeps its function in the attribute `function`.
    wrappers = (found, getattr(found, "function", None))
    is_same = any(wrapper is not None and inspect.unwrap(wrapper) is plain for wrapper in wrappers)
    return f"{get_module_name(module)}:{qualname}" if is_same else None


def _is_in_main_block(function: Function) -> bool:
    """Return whether a script defines a function only when it is run, and not when it is imported."""
    code = function.__code__
    linecache.checkcache(code.co_filename)
    blocks = filter(is_main_block, parse_source("".join(linecache.getlines(code.co_filename)).encode()).body)
    return any(block.lineno <= code.co_firstlineno <= (block.end_lineno or 0) for block in blocks)


def list_local_modules(entry: Path) -> dict[str, LocalModule]:
    """Return the module of a file that has been imported, and the local modules that it may import, by name."""
    locate = cache(partial(_locate_module, entry.absolute().parent))
    return find_modules(dict(_iter_start_files([], entry, locate)), locate)


def _iter_start_files(
    functions: Iterable[Function], entry: Path | None, locate: Callable[[str], list[Path]]
) -> Iterator[tuple[str, Path]]:
    """Yield the name and the file of the workflow's own module, and of each local module that defines a function."""
    for name, module in [*sys.modules.items()] if entry is not None else ():
        file = getattr(module, "__dict__", {}).get("__file__")
        if isinstance(file, str) and name != "__mp_main__" and entry is not None and Path(file).name == entry.name:
            with suppress(OSError):
                yield from [(get_module_name(name), entry.absolute())] if entry.samefile(file) else []
    for function in map(inspect.unwrap, functions):
        loaded = sys.modules.get(function.__module__)
        file = (vars(loaded) if loaded else function.__globals__).get("__file__")
        name = get_module_name(function.__module__)
        if file and (is_local_path(Path(file)) or locate(name)) and name.partition(".")[0] not in OWN_PACKAGES:
            yield name, Path(file).absolute()


def _locate_module(directory: Path, name: str) -> list[Path]:
    """Return the directories that contain a top-level module, if it is local."""
    if name in OWN_PACKAGES or name in sys.builtin_module_names or name == "__main__" or not name:
        return []
    try:
        spec = importlib.util.find_spec(name)
    except (ImportError, ValueError):
        spec = None
    if spec is None:  # A function may change `sys.path` before it imports the module.
        return [directory, directory / "src"]
    paths = spec.submodule_search_locations or ([spec.origin] if spec.has_location and spec.origin else [])
    return [path.parent for path in (Path(path).absolute() for path in paths) if is_local_path(path)]


def _get_archive_name(name: str, module: LocalModule) -> str:
    return name.replace(".", "/") + ("/__init__.py" if module.is_package else ".py")


def _iter_package_files(version: CodeVersion, directory: Path) -> Iterator[tuple[str, Path]]:
    """Yield the name and the path of every module and data file in the packages among the modules."""
    packages = {name: module.path.parent for name, module in version.modules.items() if module.is_package}
    excluded = [directory / "data", directory / "results"]
    for name, root in packages.items():
        if any(parent in packages for parent in list_with_parents(name)[:-1]):
            continue
        present = list_tree_files(root, skip=excluded, strict=False) if root.is_dir() else ()
        deleted = {file for file in version.list_deleted(root) if {*excluded}.isdisjoint((root / file).parents)}
        deleted -= select_git_ignored(root, deleted)
        for file in [*(file for file in present if version.has(root / file)), *sorted(deleted)]:
            path = root / file
            if file.endswith(".py") and not all(part.isidentifier() for part in Path(file[:-3]).parts):
                continue
            if file.endswith(".py") or _is_package_data(file):
                yield f"{name.replace('.', '/')}/{file}", path


def _is_package_data(name: str) -> bool:
    parts = Path(name).parts
    return "results" not in parts[:-1] and not any(fnmatchcase(part, one) for part in parts for one in _TOOL_FILES)


def _can_be_packaged(name: str, path: Path) -> bool:
    """Return whether a file of a Python package is a module, or else a small and regular file."""
    is_regular = path.is_file() and not path.is_symlink()
    return name.endswith(".py") or (is_regular and path.stat().st_size <= MAX_DATA_FILE_BYTES)


def _find_credentials(sources: Mapping[str, Path], directory: Path, entry: Path | None) -> dict[str, Suspicion]:
    """Return the files of a package that may hold credentials. The user has asked to send the workflow's own file."""
    finder = CredentialFinder(directory)
    own = None if entry is None else entry.resolve()
    found = {}
    for name, path in sources.items():
        real = path.resolve()
        inner = name.partition("/")[2] or name  # A package may have any name.
        if real != own and (suspicion := finder.examine(inner, real)):
            found[name] = suspicion
    return found


def _describe_private_module(name: str, *, is_imported: bool) -> Suspicion:
    """Return why a module stops an upload. Every local run keeps its code, so there the mode alone is not enough."""
    reason = f"is imported, so it cannot be left out, but {PRIVATE_MODE.reason}" if is_imported else PRIVATE_MODE.reason
    return Suspicion(reason, is_strong=suggests_credentials(name))


def _find_reason_to_omit(name: str, path: Path, version: CodeVersion, suspicion: Suspicion | None) -> str:
    """Return why a file of a Python package cannot be packaged unasked, as the rest of a sentence, or nothing."""
    if name.endswith(".py"):
        return ""
    if suspicion:
        return suspicion.reason
    if "/." in name:
        return "is a hidden file in a Python package"
    if version.is_kept(path) and not path.is_symlink():
        return ""
    if path.is_symlink() or not path.is_file():
        return "is in a Python package, but is not a regular file"
    is_large = path.stat().st_size > MAX_DATA_FILE_BYTES
    return f"is larger than the {MAX_DATA_FILE_BYTES >> 20} MiB that a Python package allows" if is_large else ""


def _get_loaded_module(name: str) -> types.ModuleType | None:
    loaded = sys.modules.get("__main__" if name == get_module_name("__main__") else name)
    return loaded if getattr(loaded, "__file__", None) else None


# ── Functions without a file ─────────────────────────────────────────────────────────────────────────────────


def list_notebook_classes(dump: Callable[[Any], bytes]) -> dict[str, type]:
    """Return the classes of a notebook to which values can refer by name, as far as `dump` can pickle them."""
    classes = {}
    for name, item in [*vars(sys.modules["__main__"]).items()] if get_module_name("__main__") == "__main__" else ():
        if get_class_tag(item) and item.__module__ == "__main__":
            with suppress(Exception):  # A class that a function uses fails again when that is pickled.
                dump(item)
                classes[name] = item
    return classes


def pickle_function(function: Function, *, has_state: bool = False) -> tuple[str, bytes, frozenset[str]]:
    """Pickle a function with the classes that its values may have.

    With `has_state`, the variables of a notebook are left out, because the job gets them as its caller's state.

    Returns:
        Its name for a job, the content of the file with that name, and the modules that it needs.
    """
    used = set[str]()
    script = get_module_name("__main__")

    def reduce(item: Any) -> Any:
        if isinstance(item, types.CodeType):
            used.update(item.co_names)  # These include the modules that the function imports itself.
        elif isinstance(item, types.ModuleType):
            used.add(item.__name__)
        elif (
            isinstance(item, (type, types.FunctionType))
            and item.__module__ != "__main__"
            and "<" not in item.__qualname__
        ):
            used.add(item.__module__ or "")  # It is pickled by reference.
        elif isinstance(item, type) and item.__module__ == "__main__" and "<" not in item.__qualname__:
            used.add(script)
        elif isinstance(item, DecoratedFunction):
            used.add(item.__module__)
        is_bare = has_state and isinstance(item, types.FunctionType) and item.__module__ == script == "__main__"
        return reduce_code(item) if is_bare else NotImplemented

    dump = partial(pickling.dump, reduce=reduce)
    try:
        content = dump((function, list_notebook_classes(dump)))
    except Exception as error:
        raise InvalidRequestError(
            f"the function {getattr(function, '__name__', function)} cannot be sent to a worker: {error}; create "
            "connections, locks and open files inside the function, or move the function to a module"
        ) from error
    return f"{PICKLED_MODULE}:{get_python_tag()}_f{hashlib.sha256(content).hexdigest()}", content, frozenset(used)
