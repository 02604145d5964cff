"""Reads the settings that locate the gateway, usually without importing `Settings`.

A client reports every unknown or invalid setting, but `Settings` takes longer to import than most commands take to run.
The settings that a client uses are free text. If there are any others, `Settings` validates them once, and a file in
the user's cache directory then holds their digest. That file contains no values, and losing it only costs time.
"""

from __future__ import annotations

import hashlib
import os
from contextlib import suppress
from pathlib import Path

from warrener.config.config_file import JOB_VARIABLE, Configuration
from warrener.config.secret_files import FILE_SUFFIX, read_setting_files
from warrener.core.errors import InvalidSettingsError

CLIENT_SETTINGS = frozenset({"broker", "gateway", "join", "listen", "project", "state", "token", "trust_network"})
"""The settings that locate the gateway. Any text that is not empty is valid for them, except `trust_network`."""
_NAMES = {f"WARRENER_{name.upper()}": name for name in CLIENT_SETTINGS}
_FREE_TEXT = _NAMES.keys() - {"WARRENER_TRUST_NETWORK"}
_MAX_DIGESTS = 50


def read_client_settings(configuration: Configuration, **overrides: str) -> dict[str, str]:
    """Return those `CLIENT_SETTINGS` that are set. The errors are those of `Configuration.read_settings`."""
    given = {name: text for name, text in os.environ.items() if name.upper().startswith("WARRENER_")}
    given |= configuration.variables
    digest = ""
    validated = []
    with suppress(InvalidSettingsError, OSError, RuntimeError):  # `Settings` reports what matters.
        given |= read_setting_files(given, [name.removesuffix(FILE_SUFFIX) for name in given])
        others = sorted((name, text) for name, text in given.items() if name not in _FREE_TEXT or not text)
        keys = sorted(entry.key for entry in configuration.entries if entry.key not in CLIENT_SETTINGS)
        if others or keys:
            installed_at = Path(__file__).with_name("settings.py").stat().st_ctime_ns  # An upgrade changes the rules.
            digest = hashlib.sha256(repr((others, keys, installed_at)).encode()).hexdigest()
            validated = _get_cache_file().read_text("latin-1").split()
        if not digest or digest in validated:
            return {name: given[variable] for variable, name in _NAMES.items() if variable in given} | overrides

    from warrener.config.settings import Settings

    settings = configuration.read_settings(Settings, **overrides)
    if digest and JOB_VARIABLE not in given:  # No two jobs have the same variables.
        with suppress(OSError, RuntimeError):
            file = _get_cache_file()
            file.parent.mkdir(parents=True, exist_ok=True)
            file.touch(0o600)
            file.write_text("\n".join([digest, *validated][:_MAX_DIGESTS]), "latin-1")
    return {name: str(getattr(settings, name)) for name in CLIENT_SETTINGS & settings.model_fields_set}


def _get_cache_file() -> Path:
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "warrener", "validated-settings")
