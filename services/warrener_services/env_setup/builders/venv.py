"""Builds virtual environments with uv, or with `python -m venv` and pip if uv is not installed.

The installer's environment variables include the package index configuration, but none of the worker's secrets.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Literal, Self

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.environments.base import (
    EnvironmentBuildContext,
    EnvironmentBuilder,
    EnvironmentBuildPlan,
    EnvironmentRequest,
)
from warrener.fs.safe_io import open_directory, write_atomically
from warrener.fs.threads import run_in_thread
from warrener_services.env_setup.builders.pip_config import translate_pip_config_to_uv
from warrener_services.env_setup.builders.python_discovery import PythonInterpreter, find_python

if TYPE_CHECKING:
    from warrener.config.settings import SiteSettings

_REQUIREMENT_PATTERN = re.compile(
    r"""
    [A-Za-z0-9][A-Za-z0-9._-]*+(?<![._-]) (?:\s*+\[[\w.,\s-]*+\])?      # a name, and its extras
    (?:\s*+@\s*+\S.*+
      | \s*+\(? (?:\s*+(?:[<>=!~]=|===|[<>])\s*+[\w.*+!-]++\s*+,?)* \)?  # a URL, or versions
    ) \s*+(?:;.++)?                                                   # an environment marker
    """,
    re.VERBOSE | re.ASCII,
)
_PIP_OPTION_PATTERN = re.compile(r"[\x00-\x08\n-\x1f\x85\u2028\u2029]|\s-|\\\Z")
"""Matches what pip could read as an option in a requirements file: a new line, a dash or a line continuation."""
_EXCLUDED_ENV_PREFIXES = ("WARRENER_", "PYTHON", "VIRTUAL_ENV", "CONDA", "__PYVENV")
"""Prefixes of the variables that are hidden from installers.

Building a source distribution runs third-party code, which must not see the broker password.
"""

_EXCLUDED_ENV_VARS = frozenset(
    {
        "PIP_PREFIX",
        "PIP_REQUIRE_VIRTUALENV",
        "PIP_ROOT",
        "PIP_TARGET",
        "PIP_USER",
        "UV_PROJECT_ENVIRONMENT",
        "UV_PYTHON",
        "UV_SYSTEM_PYTHON",
    }
)


def build_installer_env(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the environment variables for the installer.

    The worker's own settings are removed, and pip's configuration is translated for uv. Variables that are set
    explicitly for uv take precedence over translated ones.
    """
    clean = {
        name: value
        for name, value in environ.items()
        if not name.startswith(_EXCLUDED_ENV_PREFIXES) and name not in _EXCLUDED_ENV_VARS
    }
    defaults = {
        "UV_SYSTEM_CERTS": "1",  # For networks with a private certificate authority. pip does this by default.
        "UV_LINK_MODE": "copy",  # A job that edits its packages must not modify the shared uv cache.
        "UV_NO_PROGRESS": "1",
        "PIP_DISABLE_PIP_VERSION_CHECK": "1",
        "PIP_PROGRESS_BAR": "off",
    }
    forced = {
        "UV_PYTHON_DOWNLOADS": "never",
        "PIP_NO_INPUT": "1",
        "PYTHONUNBUFFERED": "1",
        "PYTHONNOUSERSITE": "1",
    }
    return defaults | translate_pip_config_to_uv(clean) | clean | forced


InstallerChoice = Literal["auto", "uv", "pip"]

_REQUIREMENTS = "requirements.txt"


class VenvBuilder(EnvironmentBuilder):
    """Builds Python virtual environments.

    Args:
        environ: The worker's environment variables.
        installer: The installer to use. `auto` uses uv if it is installed, and pip otherwise.
        python: The interpreter for requests that specify no version. The default is the worker's own.
    """

    def __init__(
        self, environ: Mapping[str, str], installer: InstallerChoice = "auto", python: str | None = None
    ) -> None:
        self._environ = build_installer_env(environ)
        self._installer = installer
        self._python = python

    @classmethod
    def from_settings(cls, settings: SiteSettings) -> Self:
        return cls(os.environ, settings.venv_installer)

    @classmethod
    def validate_requirement(cls, requirement: str) -> None:
        if not requirement or requirement.startswith("-") or _PIP_OPTION_PATTERN.search(requirement):
            raise ValueError(
                f"{requirement[:80]!r} is not a requirement such as numpy==2.1.3; options do not belong here"
            )
        if not _REQUIREMENT_PATTERN.fullmatch(requirement):
            raise ValueError(f"{requirement[:80]!r} is not a requirement such as numpy==2.1.3")

    async def plan(self, request: EnvironmentRequest) -> EnvironmentBuildPlan:
        python = await find_python(request.python, self._environ, self._python)
        return EnvironmentBuildPlan(
            platform=python.platform,
            install=partial(self._install, request, python),
            python="bin/python",
            site_packages=f"lib/python{python.minor}/site-packages",
        )

    async def _install(
        self, request: EnvironmentRequest, python: PythonInterpreter, build: EnvironmentBuildContext
    ) -> None:
        uv, directory = self._find_uv(), build.directory
        if uv is None and not python.has_ensurepip:
            raise TaskFailedError(
                FailureCause.ENV,
                f"{python.executable} cannot create virtual environments: install python3-venv (on Debian and "
                f"Ubuntu: apt install python{python.minor}-venv), or install the package uv alongside warrener",
            )
        build.log("stdout", f"building {directory.name} for Python {python.version} with {'uv' if uv else 'pip'}\n")
        create, install = _build_uv_commands(uv, python, directory) if uv else _build_pip_commands(python, directory)
        await build.run(create, self._environ)
        if requirements := request.lock or "".join(f"{line}\n" for line in request.requirements):
            await run_in_thread(_write_requirements, directory, requirements)
            options = ["--require-hashes"] if "--hash=" in (request.lock or "") else []
            await build.run([*install, *options, "--requirement", str(directory / _REQUIREMENTS)], self._environ)

    def _find_uv(self) -> str | None:
        if self._installer == "pip":
            return None
        try:
            from uv import find_uv_bin

            return str(find_uv_bin())
        except (ImportError, FileNotFoundError) as error:
            if self._installer == "uv":
                raise TaskFailedError(
                    FailureCause.ENV,
                    "the worker is configured to build with uv, which is missing: install the package uv",
                ) from error
            return None


def _write_requirements(directory: Path, text: str) -> None:
    with open_directory(directory) as dir_fd:
        write_atomically(dir_fd, _REQUIREMENTS, text.encode())


def _build_uv_commands(uv: str, python: PythonInterpreter, directory: Path) -> tuple[list[str], list[str]]:
    create = [uv, "venv", "--quiet", "--no-project", "--python", python.executable, str(directory)]
    # Compile bytecode now, because jobs may not write to the environment and many of them start at the same time.
    return create, [uv, "pip", "install", "--python", str(directory / "bin" / "python"), "--compile-bytecode"]


def _build_pip_commands(python: PythonInterpreter, directory: Path) -> tuple[list[str], list[str]]:
    create = [python.executable, "-m", "venv", str(directory)]
    return create, [str(directory / "bin" / "python"), "-m", "pip", "install"]
