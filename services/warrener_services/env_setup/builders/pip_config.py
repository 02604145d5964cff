"""Translates the host's pip configuration into environment variables for uv, which does not read pip's settings.

This module may import only the standard library, because `scripts/setup` runs it before anything is installed. `python
-I pip_config.py uv pip install ...` runs uv with pip's indexes, package directories and certificates.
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
"""For each pip option: the uv variable, its separator for multiple values, and the variable's deprecated name."""
_EMPTY_INDEX = "file:///proc/nonexistent"  # Nobody can create this path, so it is always missing.
"""An index that is always empty. It stands in for pip's `no-index`, for which uv has no variable."""


def translate_pip_config_to_uv(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the uv variables that correspond to pip's configuration files and environment variables.

    The uv variables that are already set in `environ` should take precedence over the result.
    """
    variables = {}
    options = _read_pip_options(environ)
    if options.get("no-index", "").lower() in ("1", "on", "t", "true", "y", "yes"):
        options |= {"index-url": _EMPTY_INDEX, "extra-index-url": ""}
    for option, value in options.items():
        if option in _PIP_TO_UV and value.strip():
            variable, separator, older = _PIP_TO_UV[option]
            if older not in environ:
                variables[variable] = separator.join(value.split())
    if "UV_INDEX" in variables:
        # pip treats all indexes as equal, and a user who configured them for pip should get the same packages from uv.
        # A user who configures uv directly keeps its safer default, which uses only the first index that has a package.
        variables["UV_INDEX_STRATEGY"] = "unsafe-best-match"
    return variables


def _read_pip_options(environ: Mapping[str, str]) -> dict[str, str]:
    """Read pip's options with pip's precedence.

    From lowest to highest: global files, user files, `PIP_CONFIG_FILE`, and environment variables.
    """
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
        return {}  # pip reports unreadable configuration files itself.
    return {
        option.replace("_", "-"): value
        for section in ("global", "install")
        if parser.has_section(section)
        for option, value in parser.items(section)
    }


if __name__ == "__main__":
    # the command is run exactly as given
    os.execvpe(sys.argv[1], sys.argv[1:], translate_pip_config_to_uv(os.environ) | dict(os.environ))  # noqa: S606
