"""Reads the channels, mirrors and network settings from a host's `.condarc` files, which py-rattler does not read.

The locations and their precedence are those of conda's user guide ("Searching for .condarc"), plus `~/.mambarc`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import yaml
from pydantic import BaseModel, ValidationError

from warrener.targets.environments.host import EnvironmentHost, build_failure

_READ_SCRIPT = r"""
for path; do
  case $path in *.d) set -- "$path"/*.y*ml;; *) set -- "$path";; esac
  for file; do
    if [ -f "$file" ] && [ -r "$file" ]; then printf '%s\0' "$file"; cat "$file"; printf '\0'; fi
  done
done
"""


class CondaConfig(BaseModel):
    """The supported settings of `.condarc`. URLs may contain credentials, and variables that are not expanded yet."""

    channels: list[str] = []
    channel_alias: str = "https://conda.anaconda.org"
    default_channels: list[str] = ["https://repo.anaconda.com/pkgs/main", "https://repo.anaconda.com/pkgs/r"]
    custom_channels: dict[str, str] = {}
    custom_multichannels: dict[str, list[str]] = {}
    mirrored_channels: dict[str, list[str]] = {}
    proxy_servers: dict[str, str | None] = {}
    ssl_verify: bool | str = True


async def load_conda_config(host: EnvironmentHost) -> CondaConfig:
    """Return the merged settings of a host's files and `CONDA_` variables.

    Raises:
        TaskFailedError: If a file is invalid. The cause is `ENV`.
    """
    parts = (await host.run(["/bin/sh", "-c", _READ_SCRIPT, "sh", *_iter_paths(host.environ)])).stdout.split("\0")
    merged: dict[str, Any] = {}
    for settings in (*map(_parse_file, parts[::2], parts[1::2]), _parse_variables(host.environ)):
        for name, value in settings.items():
            if isinstance(value, list):
                merged[name] = [*dict.fromkeys([*value, *merged.get(name, ())])]
            else:
                merged[name] = merged.get(name, {}) | value if isinstance(value, dict) else value
    return CondaConfig(**merged)


def _iter_paths(environ: Mapping[str, str]) -> Iterator[str]:
    """Yield the files and the `condarc.d` directories, from the lowest precedence to the highest."""

    def expand(*directories: str | None) -> list[str]:
        return [f"{one}/{name}" for one in directories if one for name in (".condarc", "condarc", "condarc.d")]

    home = environ.get("HOME", "")
    config = environ.get("XDG_CONFIG_HOME")
    program = environ.get("CONDA_EXE")
    root = environ.get("CONDA_ROOT") or (program and str(Path(program).parent.parent))
    yield from expand("/etc/conda", "/var/lib/conda", root, environ.get("MAMBA_ROOT_PREFIX"))
    yield from expand(config and f"{config}/conda", f"{home}/.config/conda", f"{home}/.conda")
    yield from (f"{home}/.condarc", f"{home}/.mambarc", *expand(environ.get("CONDA_PREFIX")))
    yield environ.get("CONDARC", "")


def _parse_file(path: str, text: str) -> dict[str, Any]:
    """Return the settings that a file has. Errors do not quote it, because it may contain credentials."""
    try:
        fields = yaml.safe_load(text) or {}
        if isinstance(fields, dict):
            fields = {name: value for name, value in fields.items() if value is not None}
        return CondaConfig.model_validate(fields).model_dump(exclude_unset=True)
    except yaml.YAMLError as error:
        mark = getattr(error, "problem_mark", None)
        problem = f"line {mark.line + 1} is not valid YAML" if mark else "it is not valid YAML"
    except ValidationError as error:
        detail = error.errors()[0]
        problem = f"{detail['loc'][0]}: {detail['msg']}" if detail["loc"] else "it is not a mapping"
    raise build_failure(f"{path} is invalid", problem, "Correct the file on the target's host.")


def _parse_variables(environ: Mapping[str, str]) -> dict[str, Any]:
    return {
        name: value.replace(",", " ").split() if name.endswith("channels") else value
        for name in ("channels", "default_channels", "channel_alias", "ssl_verify")
        if (value := environ.get(f"CONDA_{name.upper()}"))
    }
