"""Gives a Python script the `snakemake` object that Snakemake's documentation describes, and runs it.

The job's own Python runs this module. It must work with Python 3.7, and may import only the standard library.
`subprocess` and `tempfile` are imported only when needed, because they take longer than a short script.
"""

# ruff: noqa: PTH100, PTH103, PTH106, PTH107, PTH109, PTH113, PTH114, PTH118, PTH120, PTH123, PTH207 - pathlib is slow to import
from __future__ import annotations

import glob
import json
import os
import shlex
import string
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import find_spec
from types import ModuleType
from typing import Any

_DIRECTORY_VARIABLE = "WARRENER_SCRIPT_DIRECTORY"
"""Has the job's directory, for the processes that the script spawns after it has changed to another one."""
_MAIN_MODULE = "warrener_main"
_OWN_DIR = os.path.dirname(os.path.abspath(__file__))


class NamedList(list):  # type: ignore[type-arg]
    """A list whose entries, or groups of them, are also available by name. As text, they are separated by spaces."""

    def __init__(self, values: Iterable[Any] = (), names: dict[str, Any] | None = None) -> None:
        super().__init__(values)
        self._names = names or {}
        vars(self).update(self._names)  # A name such as `index` must hide the list's method.

    def __getattr__(self, name: str) -> Any:
        known = ", ".join(vars(self).get("_names", ())) or "none"
        raise AttributeError(f"the task has no entry named {name!r} here (names: {known})")

    def __getitem__(self, key: Any) -> Any:
        return getattr(self, key) if isinstance(key, str) else super().__getitem__(key)

    def __str__(self) -> str:
        return " ".join(map(str, self))

    def get(self, name: str, default: Any = None) -> Any:
        return vars(self).get(name, default)

    def keys(self) -> Iterable[str]:
        return self._names.keys()

    def items(self) -> Iterable[tuple[str, Any]]:
        return [(name, getattr(self, name)) for name in self._names]


class Snakemake:
    """What a script knows about its job."""

    def __init__(self, values: dict[str, Any], directory: str) -> None:
        self.input = _build_files([_expand_patterns(group, directory) for group in values["input"]])
        self.output = _build_files(values["output"])
        self.log = _build_files(values["log"])
        self.params = _build_values(values["params"])
        self.wildcards = _build_values(values["wildcards"])
        self._resources = values["resources"]
        self.threads = values["threads"]
        self.rule = values["rule"]
        self.scriptdir = os.path.dirname(os.path.join(directory, values["script"]))
        self.bench_iteration = None
        if values["config"] is not False:
            self.config = values["config"]

    def __getattr__(self, name: str) -> Any:
        if name == "resources":
            import tempfile

            self.resources = _build_values({**self._resources, "tmpdir": tempfile.gettempdir()})
            return self.resources
        if name == "config":  # `hasattr` and `getattr` would hide an AttributeError.
            raise RuntimeError(
                "snakemake.config is not available: the task has `config: false`, or its script did not mention the "
                'configuration when the run started; add config: "{{ params }}" to the task, and run the workflow again'
            )
        raise AttributeError(f"the snakemake object has no attribute {name!r}")

    def log_fmt_shell(self, stdout: bool = True, stderr: bool = True, append: bool = False) -> str:  # noqa: FBT001, FBT002
        """Return the shell redirection that sends a command's output to the log, or nothing if there is no log."""
        if not self.log or not (stdout or stderr):
            return ""
        redirection = f"{'>>' if append else '>'} {shlex.quote(str(self.log))}"
        if not stdout:
            return f" 2{redirection}"
        return f" {redirection} 2>&1" if stderr else f" {redirection}"


def _expand_patterns(group: dict[str, Any], directory: str) -> dict[str, Any]:
    """Return a group of inputs with the matching files in place of each pattern."""
    paths = []
    for path in group["paths"]:
        if "*" in path:
            base = "" if path.startswith("/") else f"{directory}/"
            pattern = glob.escape(base) + "*".join(map(glob.escape, path.split("*")))
            paths += sorted(match[len(base) :] for match in glob.glob(pattern))
        else:
            paths.append(path)
    return {**group, "paths": paths}


def _build_files(groups: list[dict[str, Any]]) -> NamedList:
    names = {
        group["name"]: NamedList(group["paths"]) if group["is_list"] else group["paths"][0]
        for group in groups
        if group["name"]
    }
    return NamedList([path for group in groups for path in group["paths"]], names)


def _build_values(values: dict[str, Any] | list[Any]) -> NamedList:
    return NamedList(values.values(), values) if isinstance(values, dict) else NamedList(values)


class _CommandFormatter(string.Formatter):
    """Separates the entries of a list by spaces, and quotes each of them if the format is `q`."""

    def format_field(self, value: Any, format_spec: str) -> str:
        if isinstance(value, (list, tuple, set, frozenset)):
            return " ".join(self.format_field(entry, format_spec) for entry in value)
        if format_spec == "q":
            return shlex.quote(str(value)) if value != "" else ""
        return format(value, format_spec)


def shell(command: str, *args: Any, iterable: bool = False, read: bool = False, **values: Any) -> Any:
    """Run a command with bash in strict mode. Names in braces refer to `values`, or to the caller's variables.

    Returns:
        The command's output with `read`, an iterator over its lines with `iterable`, and otherwise None.

    Raises:
        subprocess.CalledProcessError: If the command fails.
    """
    import subprocess

    caller = sys._getframe(1)  # noqa: SLF001 - this function is documented
    variables = {**caller.f_globals, **caller.f_locals, **values}
    argv = ["bash", "-euo", "pipefail", "-c", _CommandFormatter().vformat(command, args, variables)]
    if iterable:
        return _iter_output(argv)
    return subprocess.run(argv, check=True, text=True, stdout=subprocess.PIPE if read else None).stdout  # noqa: S603


def _iter_output(argv: list[str]) -> Iterator[str]:
    import subprocess

    with subprocess.Popen(argv, text=True, stdout=subprocess.PIPE) as process:  # noqa: S603
        for line in process.stdout or ():
            yield line.rstrip("\n")
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, argv)


def _provide_modules(snakemake: Snakemake) -> None:
    """Let a script import `snakemake.shell` and `snakemake.script`, unless Snakemake itself is installed."""
    installed = find_spec("snakemake")
    if installed is not None and installed.origin is not None:  # A directory of that name has no origin.
        return
    contents: dict[str, dict[str, Any]] = {"shell": {"shell": shell}, "script": {"snakemake": snakemake}}
    package = ModuleType("snakemake")
    vars(package).update(__path__=[], __spec__=ModuleSpec("snakemake", None), shell=shell)
    sys.modules["snakemake"] = package
    for name, attributes in contents.items():
        module = ModuleType(f"snakemake.{name}")
        vars(module).update(attributes)
        vars(package).setdefault(name, module)
        sys.modules[module.__name__] = module


def _parse_tagged(found: dict[str, Any]) -> Any:
    """Return the value of a JSON object, which may stand for a date, or for a mapping whose keys are not text."""
    if "\0" not in found:
        return found
    if found["\0"] == "dict":
        return dict(found["value"])
    import datetime as dt

    return (dt.date if found["\0"] == "date" else dt.datetime).fromisoformat(found["value"])


def _allow_creating(directories: Iterable[str]) -> None:
    """Let this process create each of some empty directories once, although it exists.

    Warrener creates the directory of a split and Snakemake does not, so one script relies on it and another calls
    `os.mkdir`.
    """
    pending = {os.path.abspath(directory) for directory in directories}
    pid = os.getpid()

    def remove_before_mkdir(event: str, args: tuple[Any, ...]) -> None:
        if event == "os.mkdir" and pending and os.getpid() == pid:
            with suppress(KeyError, OSError):
                path = os.path.abspath(os.fsdecode(args[0]))
                pending.remove(path)
                if path != os.getcwd():
                    os.rmdir(path)

    if pending and hasattr(sys, "addaudithook"):  # Python 3.7 lacks it.
        sys.addaudithook(remove_before_mkdir)


def _load_values() -> dict[str, Any]:
    with open(os.path.join(_OWN_DIR, "values.json"), encoding="utf-8") as values_file:
        values: dict[str, Any] = json.load(values_file, object_hook=_parse_tagged)
    return values


def _prepare_files(values: dict[str, Any]) -> None:
    """Remove the job's old logs, and create the directories for the new ones."""
    for output in values["replaced"]:
        if os.path.islink(output) or os.path.isfile(output):
            os.remove(output)
    for log in _build_files(values["log"]):
        os.makedirs(os.path.dirname(log) or ".", exist_ok=True)


def _hides_standard_modules(directory: str) -> bool:
    """Return whether a module in a directory may have the name of one in the standard library."""
    try:
        names = {name.partition(".")[0] for name in os.listdir(directory)}  # noqa: PTH208
    except OSError:
        return True
    return not names.isdisjoint(getattr(sys, "stdlib_module_names", names))


def _prepare_process(values: dict[str, Any], *, is_first_process: bool) -> Snakemake:
    """Prepare the process in which the user's code runs, and return its object."""
    directory = os.environ[_DIRECTORY_VARIABLE]
    snakemake = Snakemake(values, directory)
    if _hides_standard_modules(snakemake.scriptdir):  # Under Snakemake too, `select.py` can import `subprocess`.
        __import__("subprocess")
        __import__("tempfile")
    if is_first_process:  # The processes that it spawns inherit the search path.
        roots = [os.path.normpath(os.path.join(directory, root)) for root in values["import_roots"]]
        sys.path[:] = [snakemake.scriptdir, *(entry for entry in sys.path if entry != _OWN_DIR), _OWN_DIR, *roots]
        _allow_creating(values["split_dirs"])
    _provide_modules(snakemake)
    return snakemake


def prepare_kernel() -> Snakemake:
    """Prepare the kernel that executes the job's notebook, and return its object."""
    return _prepare_process(_load_values(), is_first_process=True)


def run_script(namespace: dict[str, Any]) -> None:
    """Run the job's script in the namespace of the main module, as `python3 SCRIPT` would, or execute its notebook."""
    values = _load_values()
    is_first_process = namespace["__name__"] == "__main__"
    if is_first_process:
        os.environ[_DIRECTORY_VARIABLE] = os.getcwd()
        del sys.argv[0]
        _prepare_files(values)
    if "notebook" in values:
        sys.exit(__import__("warrener_notebook").run_notebook(values["script"], **values["notebook"]))
    snakemake = _prepare_process(values, is_first_process=is_first_process)
    directory = os.environ[_DIRECTORY_VARIABLE]
    path = os.path.join(directory, values["script"])
    loader = SourceFileLoader(namespace["__name__"], path)
    spec = ModuleSpec(_MAIN_MODULE, loader)
    namespace.update(snakemake=snakemake, __file__=path, __doc__=None, __loader__=loader, __spec__=spec)
    try:
        exec(compile(loader.get_data(path), path, "exec", dont_inherit=True), namespace)  # noqa: S102
    except Exception as error:
        if not is_first_process:
            raise
        _report(error)
        sys.exit(1)


def _report(error: Exception) -> None:
    """Print an exception of the script, without the frames of this module's callers."""
    traceback = error.__traceback__.tb_next if error.__traceback__ else None
    sys.excepthook(type(error), error.with_traceback(traceback), traceback)
    if isinstance(error, ImportError) and (error.name or "").partition(".")[0] == "snakemake":
        sys.stderr.write(
            "Warrener provides only `from snakemake.shell import shell` and `from snakemake.script import snakemake`; "
            "for other parts of Snakemake, install it in the task's environment\n"
        )
