"""Builds the self-contained Python that the init container copies into every Pod.

    python -m warrener_plugins.kubernetes.runtime /opt/warrener/pod-runtime

The runtime consists of the running interpreter, its dynamic loader, and the modules and libraries that the runner
loads, which are found by importing it. `base/` has what every Pod needs, and `staging/` is copied over it in Pods that
transfer files. Modules are stored as bytecode in zip files, because a few large files are the cheapest to copy.
"""

from __future__ import annotations

import json
import marshal
import re
import shutil
import subprocess
import sys
import zipfile
from collections.abc import Collection, Mapping, Sequence
from importlib.machinery import SourceFileLoader
from importlib.util import MAGIC_NUMBER, find_spec
from pathlib import Path
from typing import Final

import certifi

from warrener_plugins.kubernetes import pod_runner
from warrener_plugins.kubernetes.protocol import get_runtime_version

# Each list also names the modules that are imported on first use.
_BASE_MODULES: Final = (
    pod_runner.__name__, "runpy", "encodings.ascii", "encodings.latin_1", "encodings.unicode_escape",
    "encodings.utf_16_be",
)  # fmt: skip
_STAGING_MODULES: Final = (
    pod_runner.STAGING_MODULE,
    "obstore.store",
    "concurrent.futures.thread",
    "encodings.idna",
    "_strptime",
)
_LIST_MODULES: Final = """\
import sys
if sys.version_info >= (3, 15):  # Otherwise a module that the standard library imports lazily would be missing.
    sys.set_lazy_imports_filter(lambda *_: False)
import json
sys.path[:] = json.loads(sys.argv[1])
for name in sys.argv[2:]:
    __import__(name)
specs = [getattr(module, "__spec__", None) for module in list(sys.modules.values())]
print(json.dumps({spec.name: spec.origin for spec in specs if spec and spec.has_location}))
"""
_LIBRARY_PATTERN: Final = re.compile(r"^\t(?:(\S+) => )?(/.+) \(0x", re.MULTILINE)
_BYTECODE_HEADER: Final = MAGIC_NUMBER + bytes(12)


def build_runtime(directory: Path) -> None:
    """Create the runtime in a new directory. This needs a Python that is linked with glibc, and `ldd`.

    Raises:
        OSError: If a file cannot be copied.
        subprocess.CalledProcessError: If the runner cannot be imported.
    """
    base = directory / "base"
    staging = directory / "staging"
    modules = _list_modules(_BASE_MODULES)
    _copy_binary(Path(sys.executable), base / "python")
    libraries = _build_layer(base, modules, ())
    # This file replaces all of Python's rules for finding modules, so the task's image has no influence on them.
    (base / "python._pth").write_text("modules.zip\nmodules\n")
    added = _list_modules([name for name in _STAGING_MODULES if find_spec(name)])
    # A package is found in one place only, so this archive replaces the one of the base layer.
    _build_layer(staging, modules | added, libraries)
    shutil.copyfile(certifi.where(), staging / "certificates.pem")
    (directory / "version").write_text(f"{get_runtime_version()}\n")
    for path in (directory, *directory.rglob("*")):
        path.chmod(0o755)


def _list_modules(names: Sequence[str]) -> dict[str, Path]:
    """Return the file of each module that importing some modules loads."""
    found = json.loads(_run(sys.executable, "-I", "-S", "-c", _LIST_MODULES, json.dumps(sys.path), *names))
    return {name: Path(path) for name, path in found.items()}


def _build_layer(directory: Path, modules: Mapping[str, Path], existing: Collection[str]) -> Collection[str]:
    """Write modules and their libraries, except for the `existing` binaries. Return the paths of all binaries."""
    directory.mkdir(parents=True, exist_ok=True)
    extensions = {name: path for name, path in modules.items() if path.suffix == ".so"}
    unzipped = {name.partition(".")[0] for name in extensions}  # Extensions cannot be loaded from a zip file.
    with zipfile.ZipFile(directory / "modules.zip", "w") as archive:
        for name in sorted(modules.keys() - extensions.keys()):
            member = name.replace(".", "/") + ("/__init__.pyc" if modules[name].stem == "__init__" else ".pyc")
            bytecode = _BYTECODE_HEADER + marshal.dumps(SourceFileLoader(name, str(modules[name])).get_code(name))
            if name.partition(".")[0] in unzipped:
                (directory / "modules" / member).parent.mkdir(parents=True, exist_ok=True)
                (directory / "modules" / member).write_bytes(bytecode)
            else:
                archive.writestr(zipfile.ZipInfo(member), bytecode)
    binaries = {f"modules/{name.replace('.', '/')}.so": path for name, path in extensions.items()}
    for name, path in _LIBRARY_PATTERN.findall(_run("ldd", Path(sys.executable).resolve(), *extensions.values())):
        binaries["ld.so" if Path(path).name.startswith("ld-") else f"lib/{name or Path(path).name}"] = Path(path)
    for name in binaries.keys() - {*existing}:
        _copy_binary(binaries[name], directory / name)
    return binaries.keys()


def _copy_binary(source: Path, destination: Path) -> None:
    destination.parent.mkdir(parents=True, exist_ok=True)
    shutil.copyfile(source, destination)
    # Debug information is three quarters of a self-built Python. Official images have none, and no `strip` either.
    if source.resolve().is_relative_to(sys.base_prefix) and shutil.which("strip"):
        _run("strip", "--strip-debug", destination)


def _run(*argv: str | Path) -> str:
    return subprocess.check_output(argv, text=True)  # noqa: S603 - the programs are constants


if __name__ == "__main__":
    build_runtime(Path(sys.argv[1]))
