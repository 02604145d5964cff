"""Finds the local modules that a Python script or notebook imports, and what all that code, or an R script, names.

The search prefers finding too much, which at worst makes a job run again. If a script computes an entry of `sys.path`
in a way that its text does not reveal, a module is looked for in every directory of the workflow. If it computes the
name of a module, all local modules that fit count.

All paths are absolute, or relative to the workflow's directory.
"""

# ruff: noqa: PTH112, PTH113, PTH118, PTH208 - this is done for every job, and pathlib is slow
from __future__ import annotations

import os
import posixpath
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property, lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from warrener.core.shell_and_paths import R_MARKDOWN_SUFFIXES, R_SUFFIXES
from warrener.fs.notebooks import NOTEBOOK_SUFFIX, SHELL_FUNCTION, to_python_source
from warrener.fs.python_imports import iter_imports, list_with_parents, parse_any_source
from warrener.fs.python_projects import is_local_path
from warrener.fs.safe_io import open_regular_file
from warrener.sdk.watching.path_marks import UNKNOWN

if TYPE_CHECKING:
    from warrener.workflows.script_names import ScriptNames, Source

_MODULE_FILE_PATTERN = re.compile(r"(\w+)(?:\.py|(?:\.[\w-]+)?\.so)")
_IPYTHON_PATTERN = re.compile(rf"{SHELL_FUNCTION}|get_ipython|(?<![\w.])(exit|quit)\b".encode())
_UNKNOWN_START_PATTERN = re.compile(rf"^(\./)*({UNKNOWN}+(/+|\Z)(\./)*)+")
_R_MARKDOWN_CODE_PATTERN = re.compile(
    r"^[ \t>]*```+ *\{[rR]\b(.*?)^[ \t>]*```+[ \t\r]*$|`r ([^`]+)`", re.MULTILINE | re.DOTALL
)
"""Matches a chunk of R with its options, or inline code."""
_INSTALLATION_MARKERS = frozenset({"pyvenv.cfg", "conda-meta"})
_SKIPPED_NAMES = frozenset({"__pycache__", "node_modules", "site-packages"})


class ScriptRequest(NamedTuple):
    """A script to examine.

    Attributes:
        path: Its path, which is a placeholder if it is a part of the command.
        code: Its text, unless it is a file of the workflow's directory.
        search_path: The entries of the `PYTHONPATH` that the job sets. They may contain `UNKNOWN`.
        parameters: The variables of a notebook that the job sets.
    """

    path: str
    code: str | None = None
    search_path: Sequence[str] = ()
    parameters: Sequence[str] = ()


class Listing(NamedTuple):
    """Says that a script lists the files that match a `pattern`.

    Attributes:
        script: The path of the script.
        pattern: The files.
        instead: If a part of the pattern is computed, a wider one. A job with such an input is taken to list that.
    """

    script: str
    pattern: str
    instead: str = ""

    def move_to(self, directory: str) -> Listing:
        """Return the same listing in a directory."""
        return Listing(self.script, posixpath.normpath(f"{directory}/{self.pattern}"), self.instead)


class ScriptUses(NamedTuple):
    """What a script and its modules use.

    Attributes:
        modules: The files of the local modules.
        paths: The texts that may be the paths of files.
        written: The paths to which it only writes.
        listings: The files that it lists.
        open_listings: The files that it lists in a directory that it learns only when it runs.
        variables: The environment variables that it reads. A name may have `*`.
        commands: The command lines that it may start, or their words.
        is_open: Whether its search path has an unknown entry.
        uses_ipython: Whether it is a notebook with shell commands, or with IPython's `exit`.
    """

    modules: Sequence[str] = ()
    paths: Sequence[str] = ()
    written: Iterable[str] = ()
    listings: Sequence[Listing] = ()
    open_listings: Sequence[Listing] = ()
    variables: Sequence[str] = ()
    commands: Iterable[str] = ()
    is_open: bool = False
    uses_ipython: bool = False


def list_import_roots(script: str) -> list[str]:
    """Return the directories from which a `script` imports what is neither beside it nor installed.

    Snakemake takes the directory of the Snakefile, which is the project's root or, in its standard layout, `workflow`.
    """
    return ["workflow", "."] if script.startswith("workflow/") else ["."]


def _extract_r_code(document: str) -> str:
    """Return the code of an R Markdown file. In its prose, an apostrophe would seem to start a string."""
    return "\n".join(chunk or inline for chunk, inline in _R_MARKDOWN_CODE_PATTERN.findall(document))


class ScriptScanner:
    """Examines the scripts of one directory, and reads each file once. All methods block on disk I/O.

    Args:
        directory: The workflow's directory.
        is_allowed: Says whether a directory or a file may be read.
        env: The variables that jobs inherit.
    """

    def __init__(self, directory: Path, is_allowed: Callable[[str], bool], env: Mapping[str, str]) -> None:
        self._directory = directory
        self._is_allowed = is_allowed
        self._env = env
        self._listings: dict[str, dict[str, list[str]]] = {}
        self._contents: dict[str, bytes] = {}

    def scan(self, request: ScriptRequest) -> ScriptUses:
        """Return what a script uses. Raise `OSError` if one of its files cannot be read."""
        from warrener.workflows.script_names import Source, find_python_names, find_r_names

        script = request.path
        source = self._read(script) if request.code is None else request.code.encode(errors="replace")
        if script.endswith(R_SUFFIXES):
            text = source.decode(errors="replace")
            code = _extract_r_code(text) if script.endswith(R_MARKDOWN_SUFFIXES) else text
            return self._to_uses(script, find_r_names(script, code))
        if is_notebook := script.endswith(NOTEBOOK_SUFFIX):
            given = (f"\n{name} = given()" for name in request.parameters if name.isidentifier())
            source = to_python_source(source) + "".join(given).encode()
        uses_ipython = is_notebook and _IPYTHON_PATTERN.search(source) is not None
        found = {script: Source("__main__", script, source)}
        names = find_python_names(found[script])
        own = [posixpath.dirname(script) or ".", "."]
        if request.code is None and os.path.islink(full_path := self._join(script)):  # noqa: PTH114
            own.append(os.path.relpath(Path(full_path).resolve().parent, self._directory))
        inherited = self._env["PYTHONPATH"].split(":") if self._env.get("PYTHONPATH") else []
        inherited += list_import_roots(script)[:-1]  # The last one is among its own.
        searched = set[tuple[str, tuple[str, ...]]]()
        scanned = 1
        while True:  # A module may extend the search path of all others.
            entries = {*request.search_path, *inherited, *names.search_path}
            is_open = any(UNKNOWN in entry for entry in entries)
            if is_open:
                texts = {text for texts in names.texts.values() for text in texts}
                entries |= {*self._all_directories, *texts, *(self._env[text] for text in texts & self._env.keys())}
            added = {posixpath.normpath(entry) for entry in entries if UNKNOWN not in entry}
            # Of the script's own directories, the first has precedence. The order of the others is not known.
            groups = [tuple(own), *((root,) for root in sorted(added) if self._list_modules(root))]
            imports = {name for file in found.values() for name in _list_imports(file, tuple(names.imports))}
            if pending := {(name, roots) for name in imports for roots in groups} - searched:
                searched |= pending
                for module, path in sorted({one for name, roots in pending for one in self._find(name, roots)}):
                    is_taken = any(one.name == module for one in found.values())
                    found.setdefault(
                        path, Source(f"{module}_{len(found)}" if is_taken else module, path, self._read_module(path))
                    )
            elif scanned < len(found):
                scanned = len(found)
                names = find_python_names(*found.values())
            else:
                uses = self._to_uses(script, names)
                return uses._replace(
                    modules=sorted(found.keys() - {script}), is_open=is_open, uses_ipython=uses_ipython
                )

    def _to_uses(self, script: str, names: ScriptNames) -> ScriptUses:
        paths = _list_paths(names.texts)
        listings = set[Listing]()
        open_listings = set[Listing]()
        for patterns in names.listings:
            tails = [_UNKNOWN_START_PATTERN.sub("", one) for one in patterns if _UNKNOWN_START_PATTERN.match(one)]
            instead = next((_widen(tail) for tail in tails), "")
            for pattern in (one for one in patterns if not _UNKNOWN_START_PATTERN.match(one)):
                wider = instead or (_to_glob(pattern) if UNKNOWN in pattern else "")
                listings.add(Listing(script, _to_glob(pattern), wider))
            open_listings.update(Listing(script, _to_glob(tail), instead) for tail in tails if tail)
        # An unknown directory may be any that the script names, for example as the default of an option.
        directories = [path for path in paths if open_listings and path[0] != "/" and os.path.isdir(self._join(path))]
        listings.update(listing.move_to(directory) for directory in directories for listing in open_listings)
        variables = sorted(name.replace(UNKNOWN, "*") for name in names.variables)
        return ScriptUses((), paths, names.written, sorted(listings), sorted(open_listings), variables, names.commands)

    def _join(self, path: str) -> str:
        return os.path.join(self._directory, path)

    def _read(self, path: str) -> bytes:
        with open_regular_file(os.path.realpath(self._join(path))) as file:
            return file.read()

    def _read_module(self, path: str) -> bytes:
        if path not in self._contents:
            self._contents[path] = self._read(path) if path.endswith(".py") and self._is_allowed(path) else b""
        return self._contents[path]

    def _find(self, name: str, roots: Sequence[str]) -> Iterator[tuple[str, str]]:
        """Yield the name and the file of a module and of its packages, each from the first root that has it."""
        known, is_computed, _ = name.partition(UNKNOWN)
        if is_computed:
            package, _, prefix = known.rpartition(".")
            for root in roots:
                for match in self._iter_names(posixpath.join(root, *package.split(".")), prefix):
                    yield from self._find(f"{package}.{match}".lstrip("."), [root])
            return
        for module in () if name.partition(".")[0] in sys.builtin_module_names else list_with_parents(name):
            if all(part.isidentifier() or part.isalnum() or "_" in part for part in module.split(".")):
                files = next(filter(None, (self._list_files(module, root) for root in roots)), ())
                yield from ((module, path) for path in files)

    def _list_files(self, module: str, root: str) -> list[str]:
        *parents, last = module.split(".")
        if module.partition(".")[0] not in self._list_modules(root):
            return []
        directory = posixpath.normpath(posixpath.join(root, *parents))
        package = posixpath.normpath(posixpath.join(directory, last))
        return self._list_modules(package).get("__init__") or self._list_modules(directory).get(last, [])

    def _iter_names(self, directory: str, prefix: str) -> Iterator[str]:
        """Yield the modules in a directory and in its packages whose names start with a prefix."""
        directory = posixpath.normpath(directory)
        for name, files in self._list_modules(directory).items():
            inner = posixpath.normpath(f"{directory}/{name}")
            if name.startswith(prefix) and files:
                yield name
            elif name.startswith(prefix) and os.path.isfile(self._join(f"{inner}/__init__.py")):
                yield from (f"{name}.{module}" for module in self._iter_names(inner, ""))

    def _list_modules(self, directory: str) -> dict[str, list[str]]:
        """Return the files of each module in a directory. A name without any may be that of a package."""
        if directory not in self._listings:
            modules = self._listings[directory] = {}
            path = self._join(directory)
            is_local = os.path.isdir(path) and (directory[0] != "/" or is_local_path(Path(path)))
            with suppress(OSError):
                for name in sorted(os.listdir(path)) if is_local and self._is_allowed(directory) else ():
                    if (module := _MODULE_FILE_PATTERN.fullmatch(name)) and os.path.isfile(f"{path}/{name}"):
                        modules.setdefault(module[1], []).append(posixpath.normpath(f"{directory}/{name}"))
                    elif name.isidentifier():
                        modules.setdefault(name, [])
        return self._listings[directory]

    @cached_property
    def _all_directories(self) -> list[str]:
        """The directories of the workflow, without hidden ones and installed software."""
        found = []
        for path, directories, files in os.walk(self._directory):
            if path != str(self._directory) and not _INSTALLATION_MARKERS.isdisjoint([*directories, *files]):
                directories.clear()
                continue
            directories[:] = [name for name in directories if name[0] != "." and name not in _SKIPPED_NAMES]
            found.append(os.path.relpath(path, self._directory))
        return found


@lru_cache(maxsize=1_024)
def _list_imports(file: Source, computed: Sequence[str]) -> set[str]:
    """Return the modules that a file may import, given the names that any code passes to `import_module`."""
    package = file.name if file.path.endswith("/__init__.py") else file.name.rpartition(".")[0]
    absolute = (package + name if name.startswith(".") else name for name in computed)
    return {*iter_imports(parse_any_source(file.content), package), *absolute}


def _widen(tail: str) -> str:
    """Return the pattern for what may be listed in any directory."""
    return f"**/{_to_glob(tail).removeprefix('**/')}" if tail.strip("*/") else "*/*"


def _to_glob(pattern: str) -> str:
    """Return a normalized pattern of Warrener that matches at least what one of Python or R does."""
    parts = posixpath.normpath(pattern).split("/")
    return "/".join(part if part == "**" else re.sub(rf"([{UNKNOWN}*?]|\[[^]]*\])+", "*", part) for part in parts)


def _list_paths(texts_by_file: Mapping[str, Iterable[str]]) -> list[str]:
    """Return the paths for which the texts in some files may stand: from the job's directory, or beside the file."""
    found = set[str]()
    for path, texts in texts_by_file.items():
        for text in (text for text in texts if text.isprintable() and "*" not in text and "://" not in text):
            found.add(posixpath.normpath(text))
            if not posixpath.isabs(path):
                found.add(posixpath.normpath(posixpath.join(posixpath.dirname(path), text)))
    return sorted(path for path in found if path.strip("./"))
