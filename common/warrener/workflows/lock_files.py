"""Turns a project's `uv.lock` or `pixi.lock` into the software fields of a job. uv and rattler read the files.

Python packages become a `pylock.toml` (PEP 751), and conda packages an explicit lock file. A package that the project
installs from one of its own directories or files travels as a wheel, which is built here if necessary.
"""

from __future__ import annotations

import base64
import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tomllib
import zipfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any, BinaryIO, NamedTuple

from warrener.formats.json_utils import Json
from warrener.fs.confined_reader import UnreadableFileError
from warrener.fs.project_environment import PIXI_LOCK, UV_LOCK
from warrener.targets.packages import normalize_name
from warrener.workflows.spec.software import MAX_FILE_CHARS

if TYPE_CHECKING:
    import rattler

_PACKAGE_HEADER = "[[packages]]\n"
_WHEEL_LINE_PATTERN = re.compile(r'\s+\{ .*-(?P<python>[^-]+)-(?P<abi>[^-]+)-(?P<platform>[^-]+)\.whl"')
_USED_PLATFORM_PATTERN = re.compile(r"any|(?:\w*linux|macosx).*_(?:x86_64|aarch64|ppc64le|arm64|universal2)")
_UNUSED_FIELD_PATTERN = re.compile(r", upload-time = [^,]+(?=,)")
_PYTHON_PIN_PATTERN = re.compile(
    r"^(?:cpython[@-]?)?(3\.\d+)(?:\.\d+)?(?:(?:a|b|rc)\d+)?(t|\+freethreaded)?", re.MULTILINE
)
_ARCHIVE_PATTERN = re.compile(r"^archive = .*", re.MULTILINE)
_PLATFORM_MARKERS = {
    "linux-64": "sys_platform == 'linux' and platform_machine == 'x86_64'",
    "linux-aarch64": "sys_platform == 'linux' and platform_machine == 'aarch64'",
    "linux-ppc64le": "sys_platform == 'linux' and platform_machine == 'ppc64le'",
    "osx-64": "sys_platform == 'darwin' and platform_machine == 'x86_64'",
    "osx-arm64": "sys_platform == 'darwin' and platform_machine == 'arm64'",
}
"""The conda platforms on which jobs can run, with their environment markers (PEP 508)."""
_BASE_ARCHITECTURE_PATTERN = re.compile(r"__archspec=\d+=(?:0|x86_64|aarch64|ppc64le)")
_DEFAULT_BUILD_REQUIREMENTS = ("setuptools>=40.8.0",)
"""What installers use for a source archive that declares none."""
_PROJECT_FILE_PATTERN = re.compile(r"[^/]+/pyproject\.toml")
_FIXED_BUILD_TIME = "315532800"
"""1980-01-01, the earliest time in a zip file. With it, the same sources give the same wheel."""


class LockedSoftware(NamedTuple):
    """The fields `pip` or `conda` that install a lock file, and the version of each package by name."""

    fields: dict[str, Json]
    versions: dict[str, str]


def find_lock_file(root: Path) -> Path | None:
    """Return the lock file in a directory, if it has one."""
    return next((root / name for name in (UV_LOCK, PIXI_LOCK) if (root / name).is_file()), None)


def read_lock_file(path: Path, directory: Path, *, builds_local: bool) -> LockedSoftware:
    """Return the software of a `uv.lock` or a `pixi.lock`.

    Args:
        path: The file.
        directory: The workflow's directory. In a workspace of uv, it selects the member.
        builds_local: Whether to include the project's own packages. Functions bring their code themselves.

    Raises:
        UnreadableFileError: If the file is invalid or out of date, or a local package cannot be built.
    """
    if path.name == UV_LOCK:
        return _read_uv_lock(path.parent, directory, builds_local=builds_local)
    return _read_pixi_lock(path.parent, builds_local=builds_local)


# ── uv ──────────────────────────────────────────────────────────────────────────────────────────────────────


def is_venv_synchronized(root: Path, directory: Path) -> bool:
    """Return whether a project's `.venv` has the packages of its `uv.lock`, as far as uv can tell without a network.

    Raises:
        UnreadableFileError: If the lock file is out of date.
    """
    _check_uv_lock(root, _run_uv(root, "lock", "--check"))
    result = _run_uv(root, "sync", "--frozen", "--check", "--inexact", "--offline", *_select_member(root, directory))
    return "environment is outdated" not in result.stderr


def _select_member(root: Path, directory: Path) -> list[str]:
    """Return the options that select the member of a workspace which `uv run` would use in a directory."""
    for parent in (directory, *directory.parents):
        if parent == root:
            break
        with suppress(OSError, ValueError, KeyError):
            name = normalize_name(_read_toml(parent / "pyproject.toml")["project"]["name"])
            if name in _read_toml(root / UV_LOCK)["manifest"]["members"]:
                return ["--package", name]
    return []


def _read_toml(path: Path) -> dict[str, Any]:
    return tomllib.loads(path.read_text(encoding="utf-8"))


def _read_uv_lock(root: Path, directory: Path, *, builds_local: bool) -> LockedSoftware:
    member = _select_member(root, directory)
    result = _run_uv(root, "export", "--locked", "--format", "pylock.toml", "--no-header", *member)
    _check_uv_lock(root, result)
    if result.returncode:
        raise UnreadableFileError(f"uv cannot read {root / UV_LOCK}: {result.stderr.strip()}")
    python = _read_python_version(root)
    header, *blocks = result.stdout.split(_PACKAGE_HEADER)
    entries = [header]
    versions = dict[str, set[str]]()
    directories = dict[str, Path]()
    wheels = dict[str, str]()
    for block in blocks:
        package = tomllib.loads(_PACKAGE_HEADER + block)["packages"][0]
        archive = package.get("archive", {}).get("path", "")
        if "directory" in package:
            directories[package["name"]] = root / package["directory"]["path"]
        elif archive and not Path(archive).is_absolute():  # The builder puts it beside the `pylock.toml`.
            wheel = _read_wheel(package["name"], root / archive)
            wheels[wheel.name] = base64.b64encode(wheel.content).decode()
            versions.setdefault(package["name"], set()).add(wheel.version)
            hashes = f'{{ sha256 = "{hashlib.sha256(wheel.content).hexdigest()}" }}'
            entries.append(_ARCHIVE_PATTERN.sub(f'archive = {{ path = "{wheel.name}", hashes = {hashes} }}', block))
        else:
            entries.append(_drop_unused_wheels(block, python))
            version = " ".join(filter(None, (package.get("version"), package.get("vcs", {}).get("commit-id"))))
            versions.setdefault(package["name"], set()).add(version)
    if len(entries) == 1 and blocks:  # The header alone still says which versions of Python the project accepts.
        entries = [f"{header.rstrip()}\npackages = []\n"]
    pip: dict[str, Json] = {"text": _PACKAGE_HEADER.join(entries)}
    if len(pip["text"]) > MAX_FILE_CHARS:
        raise UnreadableFileError(
            f"{root / UV_LOCK} lists more than {MAX_FILE_CHARS // 1024} KiB of files; choose one version of Python "
            "with `uv python pin`, or fewer platforms with the setting `tool.uv.environments`"
        )
    pip |= {"python": python} if python else {}
    versions |= {"python": {python}} if python else {}
    wheels |= _build_wheels(directories, versions) if builds_local else {}
    pip |= {"wheels": wheels} if wheels else {}
    return LockedSoftware({"pip": pip}, _join_versions(versions))


def lock_build_requirements(archive: BinaryIO, python: str, directory: Path) -> str:
    """Return a `pylock.toml` with the wheels that the build of a package needs. This runs none of their code.

    Args:
        archive: The package's source archive.
        python: The version of Python that will build it, on any platform.
        directory: A directory in the project whose settings of uv apply.

    Raises:
        UnreadableFileError: If the archive is invalid, or a requirement has no wheel.
    """
    from packaging.requirements import Requirement

    try:
        declared = tomllib.loads(_read_project_file(archive)).get("build-system", {})
        requirements = [Requirement(text) for text in declared.get("requires", _DEFAULT_BUILD_REQUIREMENTS)]
    except (ValueError, EOFError, tarfile.TarError, zipfile.BadZipFile) as error:
        raise UnreadableFileError(f"its build requirements cannot be read: {error}") from None
    with TemporaryDirectory(prefix="warrener-") as scratch:
        path = Path(scratch, "requirements.in")
        path.write_text("".join(f"{requirement}\n" for requirement in requirements), encoding="utf-8")
        result = _run_uv(
            directory, "pip", "compile", str(path), "--universal", "--only-binary=:all:", "--format=pylock.toml",
            "--no-header", f"--python={sys.executable}", f"--python-version={python}",
        )  # fmt: skip
    if result.returncode:
        raise UnreadableFileError(f"uv finds no wheels for its build requirements: {result.stderr.strip()}")
    return result.stdout


def _read_project_file(archive: BinaryIO) -> str:
    """Return the `pyproject.toml` of a source archive, or an empty string."""
    archive.seek(0)
    if archive.read(2) == b"PK":
        with zipfile.ZipFile(archive) as zipped:
            name = next(filter(_PROJECT_FILE_PATTERN.fullmatch, zipped.namelist()), None)
            return zipped.read(name).decode() if name else ""
    archive.seek(0)
    with tarfile.open(fileobj=archive) as tar:
        name = next(filter(_PROJECT_FILE_PATTERN.fullmatch, tar.getnames()), None)
        file = tar.extractfile(name) if name else None
        return file.read().decode() if file else ""


def _run_uv(root: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run the user's own uv, which has written the lock file, or else the one that comes with Warrener."""
    from uv import find_uv_bin

    variables = {name: value for name, value in os.environ.items() if name != "VIRTUAL_ENV"}
    variables = {"UV_SYSTEM_CERTS": "1"} | variables | {"SOURCE_DATE_EPOCH": _FIXED_BUILD_TIME, "NO_COLOR": "1"}
    command = [shutil.which("uv") or find_uv_bin(), *arguments]
    return subprocess.run(  # noqa: S603 - the user's own project
        command, cwd=root, env=variables, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
    )


def _check_uv_lock(root: Path, result: subprocess.CompletedProcess[str]) -> None:
    if result.returncode and "needs to be updated" in result.stderr:
        raise UnreadableFileError(f"{root / UV_LOCK} is out of date, because pyproject.toml has changed; run `uv sync`")


def _read_python_version(root: Path) -> str:
    """Return the minor version of Python that a project pins, such as `3.13` or `3.14t`, or an empty string."""
    with suppress(OSError):
        if found := _PYTHON_PIN_PATTERN.search((root / ".python-version").read_text()):
            return f"{found[1]}t" if found[2] else found[1]
    return ""


def _drop_unused_wheels(block: str, python: str) -> str:
    """Return a package's entry without the wheels that no job can use. They are most of a large lock file."""

    def is_usable(line: str) -> bool:
        if (wheel := _WHEEL_LINE_PATTERN.match(line)) is None:
            return True
        tag = f"cp{python.replace('.', '')}"
        if python.endswith("t"):
            fits_python = not {"none", "abi3t", tag}.isdisjoint(wheel["abi"].split("."))
        else:
            fits_python = not python or wheel["abi"] in ("none", "abi3") or wheel["python"] == tag
        return fits_python and _USED_PLATFORM_PATTERN.match(wheel["platform"]) is not None

    usable = "".join(filter(is_usable, block.splitlines(keepends=True)))
    has_file = "sdist = " in usable or '.whl"' in usable  # An entry without any file would be invalid.
    return _UNUSED_FIELD_PATTERN.sub("", usable if has_file else block)


def _build_wheels(directories: Mapping[str, Path], versions: dict[str, set[str]]) -> dict[str, str]:
    """Return the field `wheels` for some local packages, and add their versions."""
    wheels = {}
    for package, directory in directories.items():
        if package != "warrener":  # Jobs get what they need of it from their worker.
            wheel = _read_wheel(package, directory)
            wheels[wheel.name] = base64.b64encode(wheel.content).decode()
            versions[package] = {wheel.version}
    return wheels


class _LocalWheel(NamedTuple):
    name: str
    content: bytes
    version: str


def _read_wheel(package: str, path: Path) -> _LocalWheel:
    """Read a wheel, or build one from a directory or a source archive."""
    if not path.exists():
        raise UnreadableFileError(f"the lock file takes {package} from {path}, which does not exist")
    with TemporaryDirectory(prefix="warrener-") as output:
        if path.suffix != ".whl":
            directory, source = (path, []) if path.is_dir() else (path.parent, ["--wheel", path.name])
            result = _run_uv(directory, "build", "--out-dir", output, *source)
            if result.returncode:
                raise UnreadableFileError(f"cannot build {package} for the hosts of the jobs: {result.stderr.strip()}")
            (path,) = Path(output).glob("*.whl")
        return _LocalWheel(path.name, path.read_bytes(), f"{path.name.split('-')[1]} {_hash_wheel(path)}")


def _hash_wheel(path: Path) -> str:
    """Return a digest of a wheel without its metadata, which changes whenever the project adds a dependency."""
    with zipfile.ZipFile(path) as wheel:
        files = sorted((file.filename, file.CRC) for file in wheel.infolist() if ".dist-info/" not in file.filename)
    return hashlib.sha256(json.dumps(files).encode()).hexdigest()[:8]


def _join_versions(versions: Mapping[str, Iterable[str]]) -> dict[str, str]:
    return {name: " or ".join(sorted(found)) for name, found in sorted(versions.items())}


# ── pixi ────────────────────────────────────────────────────────────────────────────────────────────────────


def _read_pixi_lock(root: Path, *, builds_local: bool) -> LockedSoftware:
    try:
        import rattler
    except ImportError:
        message = f"{root / PIXI_LOCK} needs the extra `conda`; run: pip install 'warrener[conda]'"
        raise UnreadableFileError(message) from None
    try:
        environment = rattler.LockFile.from_path(root / PIXI_LOCK).default_environment()
    except Exception as error:  # The library's errors have no common base class.
        raise UnreadableFileError(f"cannot read {root / PIXI_LOCK}: {error}") from error
    if environment is None:
        raise UnreadableFileError(f"{root / PIXI_LOCK} has no default environment; run `pixi lock`")
    manifest = _read_pixi_manifest(root)
    lines = ["@EXPLICIT"]
    blocks = list[str]()
    versions = dict[str, set[str]]()
    directories = dict[str, Path]()
    platforms = [platform for platform in environment.platforms() if str(platform.subdir) in _PLATFORM_MARKERS]
    declared = {platform.name: _find_declaration(manifest, platform) for platform in platforms}
    # rattler lists them in a random order. Of those for one kind of host, the manifest's first is preferred.
    platforms.sort(key=lambda platform: (str(platform.subdir), declared[platform.name]))
    for platform in platforms:
        subdir = str(platform.subdir)
        packages = environment.packages(platform) or []
        _check_pixi_lock(root, manifest, subdir, declared[platform.name].name, packages)
        heading = " ".join(["# platform:", subdir, *_list_conditions(platform, platforms)])
        lines.append(heading)
        blocks.append(f"{heading}\n")
        for package in packages:
            version = str(package.version)  # type: ignore[attr-defined]
            if "://" not in package.location:
                directories[package.name] = root / package.location
                continue
            if isinstance(package, rattler.PypiLockedPackage):
                blocks.append(_PACKAGE_HEADER + _format_pylock_entry(package, _PLATFORM_MARKERS[subdir]))
            else:
                lines.append(f"{package.location}#{_get_sha256(package)}")
                version += " " + Path(package.location).stem.rpartition("-")[2]
            versions.setdefault(package.name, set()).add(version)
    conda: dict[str, Json] = {"lock": "\n".join(lines)}
    text = "".join(['lock-version = "1.0"\ncreated-by = "warrener"\n', *blocks])
    pip: dict[str, Json] = {"text": text} if _PACKAGE_HEADER in text else {}
    if builds_local and (wheels := _build_wheels(directories, versions)):
        pip["wheels"] = wheels
    conda |= {"pip": pip} if pip else {}
    variables = _get_pixi_variables(root, manifest)
    conda |= {"variables": variables} if variables else {}
    return LockedSoftware({"conda": conda}, _join_versions(versions))


class _Declaration(NamedTuple):
    """The position of a platform in the manifest, and its name there."""

    position: int
    name: str


def _find_declaration(manifest: Mapping[str, Any], platform: rattler.LockPlatform) -> _Declaration:
    """Return the manifest's entry for a locked platform. The lock file may call it by another name, such as `p1`."""
    entries = manifest.get("workspace", manifest.get("project", {})).get("platforms", [])
    locked = {name: values for name, *values in (text.lstrip("_").split("=") for text in platform.virtual_packages)}
    matches = dict[_Declaration, int]()
    for position, entry in enumerate(entries):
        fields = {"name": entry, "platform": entry} if isinstance(entry, str) else {**entry}
        name = fields.pop("name", "")
        if name == platform.name:
            return _Declaration(position, name)
        if fields.pop("platform", name) != str(platform.subdir):
            continue
        if isinstance(cuda := fields.get("cuda"), dict):
            fields |= {"cuda": cuda.get("driver"), "cuda_arch": cuda.get("arch")}
        wanted = {key.lstrip("_").replace("macos", "osx"): value for key, value in fields.items() if value}
        if all(key in locked and (value is True or value in locked[key]) for key, value in wanted.items()):
            matches[_Declaration(position, name or platform.name)] = len(wanted)
    return max(matches, key=matches.__getitem__, default=_Declaration(len(entries), platform.name))


def _list_conditions(platform: rattler.LockPlatform, platforms: Iterable[rattler.LockPlatform]) -> list[str]:
    """Return the virtual packages, such as `__cuda=12`, that set a platform apart from the others of its subdir."""
    variants = [{*other.virtual_packages} for other in platforms if str(other.subdir) == str(platform.subdir)]
    own = {*platform.virtual_packages} - set.intersection(*variants)
    return sorted(text for text in own if not _BASE_ARCHITECTURE_PATTERN.fullmatch(text))


def _get_pixi_variables(root: Path, manifest: Mapping[str, Any]) -> dict[str, Json]:
    """Return the variables that a project sets, or raise `UnreadableFileError` if only pixi could compute them."""
    activation = manifest.get("activation", {})
    variables: dict[str, Json] = activation.get("env", {})
    is_computed = activation.get("scripts") or any("$" in str(value) for value in variables.values())
    by_platform = [table for name, table in manifest.get("target", {}).items() if not name.startswith("win")]
    if is_computed or any("activation" in table for table in by_platform):
        raise UnreadableFileError(
            f"the pixi project in {root} has an `activation` with scripts, with `$`, or for one platform, which only "
            "pixi can apply; use plain values in `activation.env`, or on this machine start with `pixi run warrener`"
        )
    return variables


def _read_pixi_manifest(root: Path) -> dict[str, Any]:
    """Return the tables of `pixi.toml`, or those of `tool.pixi` in `pyproject.toml`."""
    try:
        if (root / "pixi.toml").is_file():
            return _read_toml(root / "pixi.toml")
        project = _read_toml(root / "pyproject.toml")
    except (OSError, ValueError) as error:
        raise UnreadableFileError(f"cannot read the manifest beside {root / PIXI_LOCK}: {error}") from error
    return {
        **project.get("tool", {}).get("pixi", {}),
        "requirements": project.get("project", {}).get("dependencies", []),
    }


def _check_pixi_lock(
    root: Path, manifest: Mapping[str, Any], subdir: str, platform: str, packages: Iterable[rattler.LockedPackage]
) -> None:
    """Raise `UnreadableFileError` unless the packages of one platform meet the requirements of the manifest."""
    import rattler

    by_name = {normalize_name(package.name): package for package in packages}
    for name, version, is_conda in _iter_pixi_requirements(manifest, subdir, platform):
        package = by_name.get(normalize_name(name))
        if isinstance(package, rattler.CondaLockedPackage):
            is_met = not is_conda or package.satisfies(f"{name} {version}")
        elif isinstance(package, rattler.PypiLockedPackage):
            is_met = not is_conda and (version in ("", "*") or package.satisfies(name + version))
        else:
            is_met = False
        if not is_met:
            raise UnreadableFileError(
                f"{root / PIXI_LOCK} is out of date, because it lacks {name} {version} for {platform}; run `pixi lock`"
            )


def _iter_pixi_requirements(manifest: Mapping[str, Any], subdir: str, platform: str) -> Iterator[tuple[str, str, bool]]:
    """Yield the name and the versions of each requirement for a platform, and whether it is a conda package."""
    targets = ("unix", subdir.partition("-")[0], subdir)
    tables = [manifest]
    tables += (
        table for key, table in manifest.get("target", {}).items() if key in targets or fnmatchcase(platform, key)
    )
    for field in ("dependencies", "pypi-dependencies"):
        requirements = {name: spec for table in tables for name, spec in table.get(field, {}).items()}
        for name, spec in requirements.items():
            version = spec if isinstance(spec, str) else spec.get("version", "*")
            yield name, version, field == "dependencies"
    for requirement in manifest.get("requirements", ()):
        # One with a marker or a URL is not checked.
        if found := re.fullmatch(r"([\w.-]+)(?:\[.*\])?\s*([<>=!~][^;@]*)?", requirement):
            yield found[1], found[2] or "", False


def _format_pylock_entry(package: rattler.PypiLockedPackage, marker: str) -> str:
    location = package.location.removeprefix("direct+")
    if location.startswith("git+"):
        address, _, commit = location.removeprefix("git+").partition("#")
        source = f'vcs = {{ type = "git", url = {json.dumps(address.partition("?")[0])}, commit-id = "{commit}" }}'
    else:
        file = f'{{ url = {json.dumps(location)}, hashes = {{ sha256 = "{_get_sha256(package)}" }} }}'
        source = f"wheels = [{file}]" if location.endswith(".whl") else f"sdist = {file}"
    return f'name = "{package.name}"\nversion = "{package.version}"\nmarker = "{marker}"\n{source}\n'


def _get_sha256(package: rattler.LockedPackage) -> str:
    return ((package.hashes and package.hashes.sha256) or b"").hex()
