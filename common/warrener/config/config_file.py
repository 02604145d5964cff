"""Reads settings from `warrener.toml` files.

A key in the file is the name of a setting. Its value is converted to the text of the equivalent environment variable,
so both sources share one validation. The precedence is: flags, the environment, the selected profile, and the top
level. At each of the last two levels, the project's file takes precedence over the user's file.

Only commands and clients that a user starts read these files. `Settings.read`, which services use, does not.

This module imports no large library until `Configuration.read_settings` is called, because a client needs it before it
starts the embedded server.
"""

from __future__ import annotations

import json
import os
import re
import warnings
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

from warrener.config.secret_files import FILE_SUFFIX, read_setting_files
from warrener.core.errors import InvalidSettingsError
from warrener.core.shell_and_paths import split_stage_roots
from warrener.formats.text import decode_text

if TYPE_CHECKING:
    from warrener.config.settings import Settings

S = TypeVar("S", bound="Settings")

CONFIG_FILE = "warrener.toml"
SERVER_CONFIG_FILE = Path("/etc/warrener", CONFIG_FILE)
"""The file with which root administers the server that `warrener admin apply` has set up on this host."""
_INSTALLATION_SETTINGS = ("gateway", "listen", "join", "broker", "store", "state")
PROFILE_VARIABLE = "WARRENER_PROFILE"
_PREFIX = "WARRENER_"
JOB_VARIABLE = "WARRENER_ATTEMPT"
_FILE_KEY_SUFFIX = FILE_SUFFIX.lower()

PATH_SETTINGS = frozenset(
    {
        "alert_routes", "autoscaler", "content_dir", "external_systems", "gossip_key", "keys", "mail_ca",
        "mail_secret", "secrets", "site_root", "ssh", "state", "webhook_secret",
    }
)  # fmt: skip
"""The settings whose value is a path. In a file, a relative path starts at the file's directory."""
SECRET_SETTINGS = ("token", "broker", "broker_login", "store", "store_login", "webhook", "oidc_client_secret")
"""The settings that a file may also give as `NAME_file`, the path of a file that contains the value."""
_CREDENTIALS_BY_ADDRESS = {
    "gateway": ("token",),
    "listen": ("token",),
    "broker": ("broker_login",),
    "store": ("store_login",),
    "join": ("token", "broker_login", "store_login"),
    "gossip": ("token", "broker_login", "store_login"),
    "oidc_issuer": ("oidc_client_secret",),
    "mail_servers": ("mail_secret",),
    "mail_oauth_url": ("mail_secret",),
}
"""The settings that choose a server, each with the credentials that would be sent to that server."""


@dataclass(frozen=True, slots=True)
class ConfiguredValue:
    """One entry of a `warrener.toml`.

    Attributes:
        key: The key, such as `slots` or `token_file`.
        text: The value as it would be written in an environment variable.
        file: The file that contains the entry.
        line: The line number, starting at 1.
        profile: The profile that contains the entry, or an empty string at the top level.
    """

    key: str
    text: str
    file: Path
    line: int
    profile: str

    @property
    def setting(self) -> str:
        name = self.key.removesuffix(_FILE_KEY_SUFFIX)
        return name if name in SECRET_SETTINGS else self.key

    @property
    def variable(self) -> str:
        return _PREFIX + self.key.upper()

    @property
    def location(self) -> str:
        return f"{self.file}:{self.line}"


@dataclass(frozen=True, slots=True)
class Configuration:
    """The settings that a user has configured in files.

    Attributes:
        values: The entries that are in effect, by setting. Those that the environment overrides are omitted.
        entries: All entries of the files, including those of other profiles.
        untrusted: The entries in `values` that come from the project's file, and that the user's file does not repeat.
    """

    values: Mapping[str, ConfiguredValue]
    entries: tuple[ConfiguredValue, ...]
    untrusted: tuple[ConfiguredValue, ...]

    @property
    def variables(self) -> dict[str, str]:
        """The environment variables that are equivalent to the entries in effect."""
        return {value.variable: value.text for value in self.values.values()}

    def get(self, setting: str) -> str:
        """Return the unvalidated text of a setting from the environment or a file, or an empty string if it is unset.

        If the value is kept in a separate file, that file's path is returned.
        """
        variable = _PREFIX + setting.upper()
        value = self.values.get(setting)
        return value.text if value else os.environ.get(variable) or os.environ.get(variable + FILE_SUFFIX, "")

    def is_untrusted(self, setting: str) -> bool:
        """Return whether a setting's value comes only from the project's file."""
        return any(value.setting == setting for value in self.untrusted)

    def protect_credential(self, credential: str) -> None:
        """Raise `InvalidSettingsError` if a credential of the user would go to a server that only the project names."""
        for value in self.untrusted:
            if value.text and credential in _CREDENTIALS_BY_ADDRESS.get(value.setting, ()):
                raise InvalidSettingsError(
                    f"{value.location}: this file sets {value.setting}, but your {credential} comes from elsewhere, so "
                    f"it is not sent to that server. If you trust the server, copy this line into a profile in "
                    f"{get_user_config_path()}"
                )

    def read_settings(self, settings_class: type[S], **overrides: Any) -> S:
        """Validate the files, and return the settings from all sources.

        Args:
            settings_class: `Settings` or a subclass.
            **overrides: The values of flags, by setting.

        Raises:
            InvalidSettingsError: If a setting is unknown or invalid. The message names its line or variable.
        """
        self._reject_unknown_keys(settings_class)
        values = {name: value for name, value in self.values.items() if name not in overrides}
        try:
            texts = {name: _read_text(value) for name, value in values.items()}
            return settings_class.read(**texts, **overrides)
        except InvalidSettingsError as error:
            message = str(error)
            for value in values.values():
                label = f"{value.location}: {value.key}".replace("\\", r"\\")
                message = re.sub(rf"(?m)^{_PREFIX}{value.setting.upper()}({FILE_SUFFIX})?\b", label, message)
            raise InvalidSettingsError(message) from error

    def _reject_unknown_keys(self, settings_class: type[Settings]) -> None:
        known = {*settings_class.model_fields, *(name + _FILE_KEY_SUFFIX for name in SECRET_SETTINGS)}
        if any(value.key not in known for value in self.entries):  # Scan the installed packages only if necessary.
            from warrener.config.settings import PLUGIN_SETTINGS

            known.update(PLUGIN_SETTINGS.list_names())
        if problems := [_format_unknown_key(value, known) for value in self.entries if value.key not in known]:
            raise InvalidSettingsError("\n".join(problems))


def _format_unknown_key(value: ConfiguredValue, known: set[str]) -> str:
    hint = _suggest(value.key.lower().removeprefix(_PREFIX.lower()), known) or "; `warrener config` lists them"
    return f"{value.location}: there is no setting {value.key!r}{hint}"


NO_CONFIGURATION = Configuration({}, (), ())
"""The configuration for which only the environment counts."""


def _read_text(value: ConfiguredValue) -> str:
    if value.key == value.setting or not value.text:
        return value.text
    variable = value.variable.removesuffix(FILE_SUFFIX)
    return read_setting_files({value.variable: value.text}, [variable])[variable]


def load_configuration(directory: Path | None = None, profile: str | None = None) -> Configuration:
    """Read the project's and the user's `warrener.toml`. Inside a job, they are read only if a profile is selected.

    Args:
        directory: The directory of the workflow file. The project's file is the nearest one in or above this
            directory, or else in or above the current directory.
        profile: The profile to select. The default is `WARRENER_PROFILE`.

    Raises:
        InvalidSettingsError: If a file is invalid, if the profile does not exist, or if the project's file would send
            one of the user's credentials to a server that the user has not configured.
    """
    profile = profile or os.environ.get(PROFILE_VARIABLE, "")
    if JOB_VARIABLE in os.environ and not profile:
        return NO_CONFIGURATION
    user_file = get_user_config_path()
    project_file = _find_project_file(directory)
    files = [file for file in dict.fromkeys((user_file, project_file)) if file and os.path.isfile(file)]  # noqa: PTH113
    parsed = [_parse_file(file) for file in files]
    profiles = {name for _, names in parsed for name in names}
    if profile and profile not in profiles:
        raise InvalidSettingsError(_describe_unknown_profile(profile, profiles, files))
    entries = tuple(value for values, _ in parsed for value in values)
    values = {
        value.setting: value
        for level in dict.fromkeys(("", profile))
        for value in entries
        if value.profile == level and not _is_in_environment(value.setting)
    }
    trusted = {(value.key, value.text) for value in entries if value.file == user_file}
    untrusted = tuple(value for value in values.values() if (value.key, value.text) not in trusted)
    if os.access(SERVER_CONFIG_FILE, os.R_OK) and not any(
        name in values or _is_in_environment(name) for name in _INSTALLATION_SETTINGS
    ):  # The server's credentials must not go to another installation.
        server, _ = _parse_file(SERVER_CONFIG_FILE)
        values = {value.setting: value for value in server if not _is_in_environment(value.setting)} | values
    configuration = Configuration(values, entries, untrusted)
    for credential in dict.fromkeys(name for names in _CREDENTIALS_BY_ADDRESS.values() for name in names):
        if configuration.get(credential) and not _belongs_to_project(values.get(credential), user_file):
            configuration.protect_credential(credential)
    return configuration


def get_user_config_path() -> Path:
    """Return the path of the user's own `warrener.toml`, which need not exist."""
    return Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config") / "warrener" / CONFIG_FILE


def _is_in_environment(setting: str) -> bool:
    variable = _PREFIX + setting.upper()
    return variable in os.environ or bool(os.environ.get(variable + FILE_SUFFIX))


def _belongs_to_project(credential: ConfiguredValue | None, user_file: Path) -> bool:
    """Return whether a credential is written in the project's file, or in a file inside the project."""
    if credential is None or credential.file in (user_file, SERVER_CONFIG_FILE):
        return False
    is_path = credential.key != credential.setting or credential.key in PATH_SETTINGS
    return not is_path or Path(credential.text).resolve().is_relative_to(credential.file.parent.resolve())


def list_search_directories(directory: Path | None) -> list[Path]:
    """Return a directory, by default the current one, and its parents. A deleted current directory has none."""
    try:
        start = Path(os.path.abspath(directory or os.curdir))  # noqa: PTH100 - `Path.absolute` keeps `..`
    except FileNotFoundError:
        return []
    return [start, *start.parents]


def _find_project_file(directory: Path | None) -> Path | None:
    """Return the nearest `warrener.toml`. Except beside the workflow file, it must belong to the user or to root."""
    beside = list_search_directories(directory) if directory else []
    for parent in dict.fromkeys((*beside, *list_search_directories(None))):
        file = parent / CONFIG_FILE
        try:
            owner = file.lstat().st_uid
        except OSError:
            continue
        if owner in (0, os.geteuid()) or parent in beside[:1]:
            return file
        warnings.warn(f"{file} is ignored, because it belongs to another user", stacklevel=1)
    return None


def _describe_unknown_profile(profile: str, profiles: set[str], files: list[Path]) -> str:
    if not files:
        return f"there is no profile {profile!r}, because no {CONFIG_FILE} was found; create one with [profiles.NAME]"
    hint = _suggest(profile, profiles) or (
        f"; the profiles are {', '.join(sorted(profiles))}" if profiles else f"; add a section [profiles.{profile}]"
    )
    return f"there is no profile {profile!r} in {' or '.join(map(str, reversed(files)))}{hint}"


def _suggest(name: str, known: Iterable[str]) -> str:
    import difflib

    return "".join(f"; did you mean {match!r}?" for match in difflib.get_close_matches(name, sorted(known), n=1))


def _parse_file(file: Path) -> tuple[list[ConfiguredValue], list[str]]:
    """Return the entries of a file, and the names of its profiles."""
    import tomllib

    try:
        text = decode_text(file.read_bytes()).replace("\r\n", "\n").replace("\r", "\n")
        top_level = tomllib.loads(text)
    except OSError as error:
        raise InvalidSettingsError(f"cannot read {file}: {error.strerror}") from error
    except ValueError as error:
        line = re.search(r"at line (\d+)", str(error))
        location = f"{file}:{line[1]}" if line else str(file)
        has_no_break_space = line and "\xa0" in text.split("\n")[int(line[1]) - 1]
        hint = "; the line has a no-break space, so type its spaces again" if has_no_break_space else ""
        raise InvalidSettingsError(f"{location}: this is not valid TOML: {error}{hint}") from None
    lines = dict(reversed(list(_locate_keys(text))))

    def get_line(*path: str) -> int:
        return next((lines[path[:end]] for end in range(len(path), 0, -1) if path[:end] in lines), 1)

    profiles = top_level.pop("profiles", {})
    if not isinstance(profiles, dict) or not all(name and isinstance(table, dict) for name, table in profiles.items()):
        raise InvalidSettingsError(f"{file}:{get_line('profiles')}: write each profile as a section [profiles.NAME]")
    entries = []
    for profile, table in {"": top_level, **profiles}.items():
        for key, value in table.items():
            line_number = get_line("profiles", profile, key) if profile else get_line(key)
            try:
                if key + _FILE_KEY_SUFFIX in table and key in SECRET_SETTINGS:
                    raise ValueError(f"{key}{_FILE_KEY_SUFFIX} is also set; use only one of the two")  # noqa: TRY301
                entries.append(
                    ConfiguredValue(key, format_setting_value(key, value, file.parent), file, line_number, profile)
                )
            except (ValueError, RuntimeError) as error:  # `expanduser` raises `RuntimeError`.
                raise InvalidSettingsError(f"{file}:{line_number}: {key}: {error}") from None
    return entries, list(profiles)


def _locate_keys(text: str) -> Iterator[tuple[tuple[str, ...], int]]:
    """Yield the path and the line number of each key and section of a TOML document, which `tomllib` does not keep."""
    section: tuple[str, ...] = ()
    for number, line in enumerate(text.split("\n"), 1):
        if found := re.match(r"\[{1,2}([^\]]+)\]|([^=#\[]+)=", line.lstrip()):
            names = tuple(
                "".join(part) for part in re.findall(r"\"([^\"]*)\"|'([^']*)'|([\w-]+)", found[1] or found[2])
            )
            path = names if found[1] else section + names
            section = names if found[1] else section
            yield from ((path[:end], number) for end in range(1, len(path) + 1))


def format_setting_value(key: str, value: object, base: Path) -> str:
    """Convert a TOML value to the text of an environment variable, and make the paths in it absolute."""
    if key in ("target_config", "overrides") and isinstance(value, dict):
        return json.dumps(value, default=str)
    if key == "pilots" and isinstance(value, dict):
        value = [f"{name}={item}" for name, item in value.items()]
    items = value if isinstance(value, list) else [value]
    if not all(isinstance(item, (str, int, float)) for item in items):
        tables = "the only tables are pilots, overrides and target_config"
        raise ValueError(
            f"expected a string, a number, a boolean or a list; the only sections are [profiles.NAME], and {tables}"
        )
    texts = [str(item).lower() if isinstance(item, bool) else str(item) for item in items]
    if any("\0" in text for text in texts):
        raise ValueError("a value must not contain a NUL character")

    def resolve(path: str, prefix: str = "") -> str:
        prefix = prefix if path.startswith(prefix) else ""
        return path and prefix + os.path.normpath(base / Path(path.removeprefix(prefix)).expanduser())

    if key == "target_init":
        return "\n".join(texts)
    if key == "stage_roots":
        roots = (root for text in texts for root in split_stage_roots(text))
        return ":".join(root if "://" in root else resolve(root, "ro:") for root in roots)
    text = ",".join(texts)
    if key in PATH_SETTINGS or key.endswith(_FILE_KEY_SUFFIX):
        return resolve(text)
    return resolve(text, "unix:") if key in ("gateway", "listen", "health") and text.startswith("unix:") else text
