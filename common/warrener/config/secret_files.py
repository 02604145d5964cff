"""Reading settings from files: `WARRENER_<SETTING>_FILE` names a file that contains the value on a single line.

Use such files for secrets, because any process of the same user can read another's environment variables. Container
engines also provide secrets as files.
"""

from __future__ import annotations

import stat
from collections.abc import Iterable, Mapping
from pathlib import Path

from warrener.core.errors import InvalidSettingsError
from warrener.fs.mounted_secrets import is_mounted_secret

FILE_SUFFIX = "_FILE"
_MAX_FILE_BYTES = 64 * 1024


def read_setting_files(environ: Mapping[str, str], variables: Iterable[str]) -> dict[str, str]:
    """Read the file named by each `<variable>_FILE`, and return the contents by variable name.

    A world-readable file is rejected. A group-readable file is accepted, because container orchestrators grant access
    to secrets by group.

    Raises:
        InvalidSettingsError: If a file is invalid, or if both forms of a variable are set. The message names every
            affected variable.
    """
    found = {}
    problems = []
    for variable in variables:
        if path := environ.get(variable + FILE_SUFFIX):
            try:
                found[variable] = _read_setting_file(Path(path))
            except InvalidSettingsError as error:
                problems.append(f"{variable}{FILE_SUFFIX}: {error}")
            if environ.get(variable):
                problems.append(f"{variable}{FILE_SUFFIX}: {variable} is also set; use only one of the two")
    if problems:
        raise InvalidSettingsError("\n".join(problems))
    return found


def is_readable_by_others(path: Path) -> bool:
    """Return whether a file's permissions give access to anyone but its owner. Mounted secrets are exempt.

    Raises:
        OSError: If the file's permissions cannot be read.
    """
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
        raise InvalidSettingsError(
            f"{path} is a directory; a container engine creates one if the mounted file does not exist"
        ) from None
    except UnicodeDecodeError:
        raise InvalidSettingsError(f"{path} is not valid UTF-8 text") from None
    except OSError as error:
        raise InvalidSettingsError(f"cannot read {path}: {error.strerror}") from error
    if not text:
        raise InvalidSettingsError(f"{path} is empty")
    if len(content) > _MAX_FILE_BYTES or len(text.splitlines()) > 1:
        raise InvalidSettingsError(f"{path} has more than one line; it must contain only the setting's value")
    return text


def _reject_world_readable(path: Path, mode: int) -> None:
    if mode & stat.S_IROTH and not is_mounted_secret(path):
        raise InvalidSettingsError(f"{path} can be read by others; run: chmod 600 {path}")
