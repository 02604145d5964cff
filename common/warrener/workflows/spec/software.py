"""The fields with which a job asks for software: `pip`, `conda`, `packages`, `container` and `modules`.

The client replaces the names of files with their content (`warrener.workflows.software_files`), and the parser moves
the fields to generated tasks (`environment_tasks.py`).
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import partial
from typing import Annotated, Any, Final, Literal, Self

from pydantic import (
    AfterValidator,
    BeforeValidator,
    ConfigDict,
    Field,
    StringConstraints,
    ValidationInfo,
    model_validator,
)
from pydantic.json_schema import SkipJsonSchema

from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import describe_value
from warrener.plugins import PluginError
from warrener.targets.environments.base import ENVIRONMENT_BUILDERS, EnvironmentRequest
from warrener.targets.shell_setup import validate_module_name
from warrener.workflows.spec.base import SpecModel, allow_templates, is_unrendered

ENVIRONMENT_FIELDS: Final = ("container", "conda", "pip", "packages")
"""The fields that describe an environment which has to be built."""
SOFTWARE_FIELDS: Final = (*ENVIRONMENT_FIELDS, "modules")

PROJECT_ENVIRONMENT_FIELD: Final = "project_environment"

_PYTHON_MINOR_VERSIONS = range(7, 31)
MAX_FILE_CHARS = 480 * 1024
_MAX_PACKAGES = 10_000
_PASSWORD_PATTERN = re.compile(
    r"""://(?: [^/\s:]*+ : (?!\$\{|x-oauth-basic@) [^/\s@]++ @
             | [\w-]{20,}+ (?::[^/\s@$]*+)? @          # a token in place of the user
             | [^/\s]++ /t/ [\w-]{20,}+ /              # the token of a conda channel
    )""",
    re.VERBOSE,
)
_LOCAL_LINE_PATTERN = re.compile(
    r"^[ \t]*(?:\.|-[erc]|--editable|--requirement|--constraint|(?:-f|--find-links)[ =]++(?![/$]|\w+:)).*", re.MULTILINE
)


def is_pylock(text: str) -> bool:
    """Return whether a text is a lock file in the format of PEP 751, rather than a requirements file."""
    return re.search(r"^lock-version *= *[\"']", text, re.MULTILINE) is not None


def _reject_password(text: str) -> str:
    if _PASSWORD_PATTERN.search(text):
        raise ValueError(
            "a URL has a password or a token, which would be stored with the run; put it in ~/.netrc on the target, "
            "or write ${NAME} for a variable that is set there"
        )
    return text


def _validate_requirement(manager: str, value: str, info: ValidationInfo) -> str:
    try:
        if not is_unrendered(info, _reject_password(value)):
            ENVIRONMENT_BUILDERS.load(manager).validate_requirement(value.strip())
    except PluginError as error:
        raise ValueError(str(error)) from error
    return value.strip()


def _expand_modules(value: Any) -> Any:
    if value is False or value is None:
        return ()
    return [value] if isinstance(value, str) else value


def _validate_module(value: str, info: ValidationInfo) -> str:
    return value if is_unrendered(info, value) else validate_module_name(value)


def _validate_python_version(value: str, info: ValidationInfo) -> str:
    found = re.fullmatch(r"3(?:\.([0-9]{1,3})(?:\.[0-9]{1,3})?t?)?", value)
    if not is_unrendered(info, value) and (not found or (found[1] and int(found[1]) not in _PYTHON_MINOR_VERSIONS)):
        raise ValueError(f"{value[:40]!r} is not a Python version such as '3.11'")
    return value


def _reject_local_paths(text: str) -> str:
    if line := _LOCAL_LINE_PATTERN.search(text):
        raise ValueError(
            f"{line[0].strip()[:80]!r} is editable or a relative path, but the environment is built at the target and "
            "shared between runs; use a released version, or NAME @ URL"
        )
    return text


def _check_wheel_size(text: str) -> str:
    if len(text) > MAX_FILE_CHARS:
        raise ValueError(
            f"a package of the project is larger than {MAX_FILE_CHARS * 3 // 4 // 1024} KiB, and cannot be sent with "
            "the workflow; move its data out of it, or install it from an index or a Git repository"
        )
    return text


def _reject_unread_file(name: str) -> str:
    raise ValueError(
        f"{name[:80]!r} stands for a file, which can be read only if the workflow is submitted from a file too; "
        "otherwise write a list of packages"
    )


_Text = Annotated[str, StringConstraints(max_length=MAX_FILE_CHARS), AfterValidator(_reject_password)]
_RequirementsText = Annotated[_Text, AfterValidator(_reject_local_paths)]
_WheelName = Annotated[str, StringConstraints(pattern=r"^\w[\w.+!-]*\.whl$", max_length=205)]
_Wheel = Annotated[str, StringConstraints(pattern=r"^[A-Za-z0-9+/=]*$"), AfterValidator(_check_wheel_size)]
_VariableName = Annotated[str, StringConstraints(pattern=r"^[A-Za-z_][A-Za-z0-9_]*$")]


class PipSpec(SpecModel):
    """Python packages."""

    model_config = ConfigDict(json_schema_extra=allow_templates)

    packages: tuple[Annotated[str, AfterValidator(partial(_validate_requirement, "pip"))], ...] = Field(
        default=(), max_length=_MAX_PACKAGES
    )
    """The packages to install, such as `numpy==2.1.3`."""
    file: Annotated[str, AfterValidator(_reject_unread_file)] | None = None
    """A requirements file or a `pylock.toml` in the workflow's directory."""
    text: _RequirementsText = ""
    """The content of such a file. The client sets this field."""
    constraints: _RequirementsText = ""
    """The content of the constraints files that it refers to. The client sets this field."""
    wheels: SkipJsonSchema[dict[_WheelName, _Wheel]] = Field(default={}, max_length=100)
    """The project's own packages, as the contents of wheels in Base64 by file name. The client sets this field."""
    python: Annotated[str, AfterValidator(_validate_python_version)] | None = None
    """A Python version that the target has, in quotes, such as "3.11"."""

    @model_validator(mode="after")
    def _validate_lock(self) -> Self:
        if self.packages and ("--hash" in self.text or is_pylock(self.text)):
            raise ValueError("a lock file lists all packages; add the others to it")
        return self


class CondaSpec(SpecModel):
    """Conda packages, with the fields of an `environment.yml`."""

    model_config = ConfigDict(json_schema_extra=allow_templates)

    channels: tuple[_Text, ...] = Field(default=(), max_length=100)
    """The names or URLs of the channels, in order of priority. Default: the target's `.condarc`, or conda-forge."""
    dependencies: tuple[Annotated[str, AfterValidator(partial(_validate_requirement, "conda"))], ...] = Field(
        default=(), max_length=_MAX_PACKAGES
    )
    """The packages to install, such as `samtools=1.21`."""
    variables: dict[_VariableName, str | int | float] = Field(default={})
    """Environment variables that the environment sets."""
    pip: PipSpec | None = None
    """The `pip` section of the dependencies. The client sets this field."""
    lock: _Text = ""
    """The content of an explicit lock file. The client sets this field."""

    @model_validator(mode="after")
    def _validate_lock(self) -> Self:
        if self.lock and self.dependencies:
            raise ValueError("a lock file lists all packages; add the others to it")
        return self


def lacks_python(conda_lock: str) -> bool:
    """Return whether there is an explicit conda lock file, and it does not include Python."""
    return bool(conda_lock) and re.search(r"/python-\d", conda_lock) is None


def _expand_short_form(list_field: str, value: Any) -> Any:
    if isinstance(value, (list, tuple)):
        return {list_field: value}
    if isinstance(value, str):
        _reject_unread_file(value)
    if value is False or value is None or isinstance(value, dict):
        return _accept_false(value)
    raise ValueError(f"expected a list of packages, the name of a file, or false, got {describe_value(value)}")


def _accept_false(value: Any) -> Any:
    return None if value is False else value


def _validate_plugin_packages(value: dict[str, list[str]], info: ValidationInfo) -> dict[str, list[str]]:
    if len(value) != 1 or not all(value.values()) or not value.keys().isdisjoint(ENVIRONMENT_FIELDS):
        raise ValueError("expected one plug-in with its packages, such as {spack: [zlib]}; otherwise use pip or conda")
    return {name: [_validate_requirement(name, one, info) for one in packages] for name, packages in value.items()}


_Off = Literal[False] | None


class SoftwareSpec(SpecModel):
    """The software of a job. `false` switches off a value from the workflow's `defaults`."""

    pip: Annotated[
        PipSpec | None,
        BeforeValidator(partial(_expand_short_form, "packages"), PipSpec | list[str] | str | _Off),
    ] = None
    """Python packages: a list, a requirements file or a lock file."""
    conda: Annotated[
        CondaSpec | None,
        BeforeValidator(partial(_expand_short_form, "dependencies"), CondaSpec | list[str] | str | _Off),
    ] = None
    """Conda packages: a list, an `environment.yml` or an explicit lock file."""
    packages: Annotated[
        Annotated[dict[str, list[str]], AfterValidator(_validate_plugin_packages)] | None,
        BeforeValidator(_accept_false, dict[str, list[str]] | _Off),
    ] = None
    """Packages for a package manager from a plug-in, as `{NAME: [PACKAGE, …]}`."""
    container: Annotated[
        Annotated[str, AfterValidator(partial(_validate_requirement, "container"))] | None,
        BeforeValidator(_accept_false, str | _Off),
    ] = None
    """The image to run in, such as `debian:12`, or the path of a SIF file."""
    modules: Annotated[
        tuple[Annotated[str, AfterValidator(_validate_module)], ...],
        BeforeValidator(_expand_modules, list[str] | str | _Off),
    ] = Field(default=(), max_length=100)
    """The environment modules to load, in order."""

    @model_validator(mode="after")
    def _validate_combination(self) -> Self:
        used = [name for name in ENVIRONMENT_FIELDS if getattr(self, name) is not None]
        if len(used) > 1 and used != ["conda", "pip"]:
            advice = "install the packages in the image" if self.container else "keep one of them"
            raise ValueError(f"{' and '.join(used)} cannot be combined; {advice}")
        if self.conda is None or (pip := self.pip or self.conda.pip) is None:
            return self
        if self.pip and self.conda.pip:
            raise ValueError("the conda environment already has a pip section; list all Python packages there")
        if pip.python and not is_pylock(pip.text):  # A uv project may pin it.
            raise ValueError(f"the conda environment provides Python; add python={pip.python} to it instead")
        if lacks_python(self.conda.lock):
            raise ValueError("pip needs Python, which the conda lock file does not have; add it there")
        return self

    def to_request(self) -> EnvironmentRequest:
        """Return the request for a builder. Without any field, it is that for an empty Python environment."""
        if self.container is not None:
            return EnvironmentRequest("container", (self.container,))
        for manager, packages in (self.packages or {}).items():
            return EnvironmentRequest(manager, tuple(packages))
        if self.modules and self.pip is None and self.conda is None:
            return EnvironmentRequest("modules")
        if (conda := self.conda) is None:
            return _build_pip_request(self.pip or PipSpec())
        pip = self.pip or conda.pip
        return EnvironmentRequest(
            "conda",
            (*conda.dependencies, "python") if pip and not conda.lock else conda.dependencies,
            conda.lock,
            channels=conda.channels,
            variables={name: str(value) for name, value in conda.variables.items()},
            pip=_build_pip_request(pip) if pip else None,
        )


class ProjectEnvironmentSpec(SoftwareSpec):
    """The environment of the project's lock file, for the jobs that name no software."""

    locked_versions: dict[str, str] = Field(default={}, max_length=_MAX_PACKAGES)
    """The version of each package by name, with which a dry run says what has changed."""
    includes_local: bool = True
    """Whether it also applies to jobs with `target: local`. These otherwise use the user's own environment."""


def _build_pip_request(pip: PipSpec) -> EnvironmentRequest:
    return EnvironmentRequest("pip", pip.packages, pip.text, pip.constraints, pip.python, wheels=pip.wheels)


def merge_software(defaults: Mapping[str, Json], fields: Mapping[str, Json]) -> dict[str, Json]:
    """Return the software fields that are in effect. An environment in `fields` replaces the whole default one."""
    has_own = any(fields.get(name) not in (None, False) for name in ENVIRONMENT_FIELDS)
    merged = {**defaults, **dict.fromkeys(ENVIRONMENT_FIELDS if has_own else ()), **fields}
    merged["modules"] = merged.get("modules") or None
    return {name: merged[name] for name in SOFTWARE_FIELDS if merged.get(name) not in (None, False)}
