"""Settings from files: `WARRENER_<SETTING>_FILE` names a file whose one line is the setting.

Such files are for secrets: every process of the same user can read the environment. Containers get their secrets this
way too.
"""

from __future__ import annotations

import stat
from collections.abc import Iterable, Mapping
from pathlib import Path

from warrener.core.errors import InvalidSettingsError

FILE_SUFFIX = "_FILE"
MOUNTED_SECRETS_DIR = Path("/run/secrets")
"""The folder in which container engines mount secrets, open to all (0444): a container has no other users."""
_MAX_FILE_BYTES = 64 * 1024


def read_setting_files(environ: Mapping[str, str], variables: Iterable[str]) -> dict[str, str]:
    """Return the content of the files, by variable without the suffix.

    Raises InvalidSettings, which names each wrong one.

    A file that others can read is refused. Its group may read it, because orchestrators hand out secrets by group.
    """
    found, problems = {}, []
    for variable in variables:
        if path := environ.get(variable + FILE_SUFFIX):
            try:
                found[variable] = _read_setting_file(Path(path))
            except InvalidSettingsError as error:
                problems.append(f"{variable}{FILE_SUFFIX}: {error}")
            if environ.get(variable):
                problems.append(f"{variable}{FILE_SUFFIX}: {variable} is set too, and only one of the two can count")
    if problems:
        raise InvalidSettingsError("\n".join(problems))
    return found


def is_mounted_secret(path: Path) -> bool:
    """Tell whether a file is a mounted secret of a container engine."""
    return path.absolute().is_relative_to(MOUNTED_SECRETS_DIR)


def is_readable_by_others(path: Path) -> bool:
    """Tell whether others than the owner may read a file of secrets; raises OSError."""
    return bool(stat.S_IMODE(path.stat().st_mode) & 0o077) and not is_mounted_secret(path)


def _read_setting_file(path: Path) -> str:
    try:
        with path.open("rb") as file:
            _reject_world_readable(path, stat.S_IMODE(path.stat().st_mode))
            content = file.read(_MAX_FILE_BYTES + 1)
        text = content.decode().strip()
    except FileNotFoundError:
        raise InvalidSettingsError(f"there is no file {path}") from None
    except IsADirectoryError:
        raise InvalidSettingsError(f"{path} is a folder; a mount of a file that is missing makes one") from None
    except UnicodeDecodeError:
        raise InvalidSettingsError(f"{path} is no text in UTF-8") from None
    except OSError as error:
        raise InvalidSettingsError(f"cannot read {path}: {error.strerror}") from error
    if not text:
        raise InvalidSettingsError(f"{path} is empty")
    if len(content) > _MAX_FILE_BYTES or len(text.splitlines()) > 1:
        raise InvalidSettingsError(f"{path} has more than one line; the setting alone belongs into it")
    return text


def _reject_world_readable(path: Path, mode: int) -> None:
    if mode & stat.S_IROTH and not is_mounted_secret(path):
        raise InvalidSettingsError(f"{path} can be read by others; run: chmod 600 {path}")
