"""Builds conda environments with py-rattler, so that no host needs a conda installation.

The library runs in its own process (`conda_installer.py`), which can be killed. A remote host first gets it in a pip
environment, which is reused and cleaned up like any other.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Sequence
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Self

from warrener.plugins import require_extra
from warrener.targets.environments.base import (
    ACTIVATION_SCRIPT,
    EnvironmentBuilder,
    EnvironmentBuildPlan,
    EnvironmentRequest,
)
from warrener.targets.environments.host import EnvironmentBuildContext, EnvironmentHost
from warrener.targets.environments.store import get_or_build
from warrener_services.env_setup.builders.pip import PipBuilder, hash_local_packages, list_python_packages

if TYPE_CHECKING:
    from warrener.config.settings import SiteSettings
    from warrener_services.env_setup.builders.conda_config import CondaConfig

_REQUIREMENT_PATTERN = re.compile(r"(?:\w[^\s]*::)?\w[\w.-]*(?:[ =<>!~\[][ -~]*[\w*\]])?", re.ASCII)
_PIP_PREFIX = "pip: "
_VARIABLE_PREFIX = "variable: "
_ADVICE = "Check the names and versions in `conda`, and list the channels that have the packages under `channels`."


class CondaBuilder(EnvironmentBuilder):
    """Builds conda environments. `pip` installs their Python packages, and py-rattler itself on a remote host."""

    def __init__(self, pip: PipBuilder) -> None:
        self._pip = pip

    @classmethod
    def from_settings(cls, settings: SiteSettings) -> Self:
        require_extra("conda", "building a conda environment", "rattler")
        return cls(PipBuilder.from_settings(settings))

    @classmethod
    def validate_requirement(cls, requirement: str) -> None:
        if not _REQUIREMENT_PATTERN.fullmatch(requirement):
            raise ValueError(f"{requirement[:80]!r} is not a conda package such as samtools=1.21 or bioconda::bwa")

    async def plan(self, request: EnvironmentRequest, host: EnvironmentHost) -> EnvironmentBuildPlan:
        from warrener_services.env_setup.builders.conda_config import load_conda_config

        config = await load_conda_config(host)
        request = replace(request, channels=request.channels or tuple(config.channels) or ("conda-forge",))
        locations = config.model_dump(exclude={"channels", "proxy_servers", "ssl_verify"})
        overrides = sorted(item for item in host.environ.items() if item[0].startswith("CONDA_OVERRIDE_"))
        local = await hash_local_packages(request.pip, host) if request.pip else []
        channels = None if request.text else [request.channels, locations]
        platform = json.dumps([host.platform, overrides, channels, *local])
        return EnvironmentBuildPlan(platform, partial(self._install, request, config))

    def pin(self, request: EnvironmentRequest, packages: Sequence[str]) -> EnvironmentRequest:
        wheels = [package.removeprefix(_PIP_PREFIX) for package in packages if package.startswith(_PIP_PREFIX)]
        exact = tuple(package for package in packages if not package.startswith((_PIP_PREFIX, _VARIABLE_PREFIX)))
        return replace(
            request,
            requirements=()
            if request.text
            else (*request.requirements, *("{} =={} {}".format(*one.split()[0].split("=")) for one in exact)),
            pip=request.pip and self._pip.pin(request.pip, wheels),
        )

    async def _install(
        self, request: EnvironmentRequest, config: CondaConfig, build: EnvironmentBuildContext
    ) -> list[str]:
        host = build.host
        python = sys.executable
        if host.is_remote:
            from importlib.metadata import version

            helper_python = (await host.call("describe"))["python"]  # A Python from the job's modules may be too old.
            library = EnvironmentRequest("pip", (f"py-rattler=={version('py-rattler')}",))
            python = str((await get_or_build(self._pip, library, replace(host, python=helper_python))).python)
        host.log("stdout", f"building {build.directory.name} with py-rattler\n")
        # The settings and the channels may contain credentials, so they are not written to the shared directory.
        settings = json.dumps(config.model_dump() | {"channels": request.channels})
        host.hidden_variables = sorted({*host.hidden_variables, *re.findall(r"\$\{?(\w+)", settings)})
        request_file = await build.write_file(".request.json", json.dumps(asdict(replace(request, channels=()))))
        argv = [python, "-I", "-u", "-c", _read_installer(), request_file, ACTIVATION_SCRIPT]
        result = await build.run(argv, {"CONDARC_JSON": settings}, advice=_ADVICE, tool="py-rattler")
        packages = re.findall(r"^ \+ (.+)$", result.stdout, re.MULTILINE)
        if request.pip is not None:
            before = await list_python_packages(request.pip, build)
            await self._pip.install_packages(_select_platform(request.pip, result.stdout), build)
            after = await list_python_packages(request.pip, build)
            packages += [_PIP_PREFIX + one for one in after if one not in before]
        return [*packages, *(f"{_VARIABLE_PREFIX}{name}={value}" for name, value in request.variables.items())]


def _select_platform(pip: EnvironmentRequest, output: str) -> EnvironmentRequest:
    """Keep only those Python packages of a `pixi.lock` that belong to the platform which the installer has chosen."""
    header, *parts = re.split(r"^# (platform: .+)$", pip.text, flags=re.MULTILINE)
    for heading, part in zip(parts[::2], parts[1::2], strict=True):
        if heading in output.splitlines():
            return replace(pip, text=header + part if part.strip() else "")
    return pip


def _read_installer() -> str:
    return Path(__file__).with_name("conda_installer.py").read_text(encoding="utf-8")
