"""The sources of packages: the configuration of this system's pip, in the words of uv, which does not read it.

Imports nothing but Python's own modules, because `scripts/setup` runs this file before anything is installed:
`python -I sources.py uv pip install ...` is uv with the servers, folders and certificates of pip.
"""

from __future__ import annotations

import configparser
import os
import sys
from collections.abc import Mapping
from pathlib import Path

_PIP_TO_UV = {
    "index-url": ("UV_DEFAULT_INDEX", " ", "UV_INDEX_URL"),
    "extra-index-url": ("UV_INDEX", " ", "UV_EXTRA_INDEX_URL"),
    "find-links": ("UV_FIND_LINKS", ",", "UV_FIND_LINKS"),
    "trusted-host": ("UV_INSECURE_HOST", " ", "UV_INSECURE_HOST"),
    "cert": ("SSL_CERT_FILE", " ", "SSL_CERT_FILE"),
    "client-cert": ("SSL_CLIENT_CERT", " ", "SSL_CLIENT_CERT"),
    "proxy": ("ALL_PROXY", " ", "ALL_PROXY"),
}
"""Option of pip → variable of uv, the separator of several values there, and the variable's older name."""
_EMPTY_INDEX = "file:///proc/nonexistent"  # Nobody can create this path, so it is always missing.
"""uv has no variable for pip's `no-index`."""


def translate_pip_config_to_uv(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the variables of uv for pip's files and variables; variables of uv in `environ` win."""
    variables, options = {}, _read_pip_options(environ)
    if options.get("no-index", "").lower() in ("1", "on", "t", "true", "y", "yes"):
        options |= {"index-url": _EMPTY_INDEX, "extra-index-url": ""}
    for option, value in options.items():
        if option in _PIP_TO_UV and value.strip():
            variable, separator, older = _PIP_TO_UV[option]
            if older not in environ:
                variables[variable] = separator.join(value.split())
    if "UV_INDEX" in variables:
        # To pip all indexes are equal. A user who configured them for pip gets the same packages from uv. A user who
        # configures uv itself keeps its safer rule: the first index that knows a name is the only one asked.
        variables["UV_INDEX_STRATEGY"] = "unsafe-best-match"
    return variables


def _read_pip_options(environ: Mapping[str, str]) -> dict[str, str]:
    """Read pip's options as pip does: global, user and named files, then variables; later ones win."""
    options: dict[str, str] = {}
    for file in _list_pip_config_files(environ):
        options |= _read_config_file(file)
    for name, value in environ.items():
        if name.startswith("PIP_"):
            options[name[4:].lower().replace("_", "-")] = value
    return options


def _list_pip_config_files(environ: Mapping[str, str]) -> list[Path]:
    named = environ.get("PIP_CONFIG_FILE")
    if named == os.devnull:
        return []
    home = Path(environ.get("HOME", "/nonexistent"))
    config = Path(environ.get("XDG_CONFIG_HOME") or home / ".config")
    files = [
        Path("/etc/xdg/pip/pip.conf"),
        Path("/etc/pip.conf"),
        home / ".pip/pip.conf",
        config / "pip/pip.conf",
    ]
    return [*files, Path(named)] if named else files


def _read_config_file(file: Path) -> dict[str, str]:
    parser = configparser.RawConfigParser()
    try:
        parser.read(file, encoding="utf-8")
    except (configparser.Error, OSError, UnicodeDecodeError):
        return {}  # pip itself complains about such a file
    return {
        option.replace("_", "-"): value
        for section in ("global", "install")
        if parser.has_section(section)
        for option, value in parser.items(section)
    }


if __name__ == "__main__":
    os.execvpe(sys.argv[1], sys.argv[1:], translate_pip_config_to_uv(os.environ) | dict(os.environ))  # noqa: S606 - as is
