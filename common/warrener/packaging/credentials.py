"""Recognizes the files that may hold credentials, for all uploads and packages, and cleans Git's configuration."""

from __future__ import annotations

import os
import re
import stat
from collections import Counter
from contextlib import suppress
from fnmatch import fnmatchcase
from itertools import product
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, NamedTuple

from warrener.config.state_directory import STATE_DIR_NAME
from warrener.fs.permissions import get_umask
from warrener.packaging.source_trees import IGNORE_FILE

if TYPE_CHECKING:
    from warrener.files.delivery_record import DeliveryRecord

_DIRECTORY_NAMES = (".ssh", ".aws", ".azure", ".gnupg", ".kube", ".docker")
_FILE_NAMES = (
    *(".env", ".env.*", "*.env", ".envrc", ".renviron", ".netrc", "_netrc", ".pgpass", ".my.cnf", ".pypirc", ".npmrc"),
    *(".s3cfg", ".boto", ".htpasswd", ".cdsapirc", ".git-credentials", "kubeconfig", "rclone.conf", "kaggle.json"),
    *("*.pem", "*.key", "*.p12", "*.pfx", "*.jks", "*.keytab", "id_rsa*", "id_dsa*", "id_ecdsa*", "id_ed25519*"),
    *("*.token", ".token", "token", "token.json", "*service[-_]account*.json", "client_secret*.json"),
    *("secrets", ".secrets", "secrets.y*ml", "secrets.json", "secrets.toml", "secrets.ini"),
    *("credentials", ".credentials", "credentials.y*ml", "*credentials.json", "credentials.toml", "credentials.ini"),
)
_WORD_PATTERN = re.compile(r"(?<![a-z])(?:secret|credential|password)s?(?![a-z])")
_PUBLIC_SUFFIXES = (".example", ".sample", ".template", ".pub", IGNORE_FILE)
_CODE_SUFFIXES = (".py", ".pyc", ".r")
_SHARED_BITS = stat.S_IRGRP | stat.S_IROTH
_URL_USER_PATTERN = re.compile(rb"(?i)\b((?:https?|ftps?)://)[^/\s]*@")
_URL_PASSWORD_PATTERN = re.compile(rb"(://[^/\s:@]*):[^/\s]*@")
_SECRET_SETTING_PATTERN = re.compile(
    rb"(?im)^([ \t]*+(?:\[[^\n]*\])?)[ \t]*+"
    rb"(?:extraheader|helper|[\w-]*(?:pass|password|token|secret))[ \t]*=(?:.*\\\r?\n)*.*"
)


class Suspicion(NamedTuple):
    """Why a file may hold credentials.

    Attributes:
        reason: The rest of a sentence that starts with the file's path.
        is_strong: Whether even a server on this machine must not store the file unasked.
    """

    reason: str
    is_strong: bool


USUAL_NAME = Suspicion("may hold credentials", is_strong=True)
SUGGESTIVE_NAME = Suspicion("may hold credentials", is_strong=False)
PRIVATE_MODE = Suspicion(
    "may hold credentials, because it is more private than its neighbours (`chmod +r` changes that)", is_strong=True
)


class CredentialFinder:
    """Examines the files of a directory. An instance reads the modes of each subdirectory at most once."""

    def __init__(self, root: Path) -> None:
        self._root = Path(os.path.realpath(root))
        self._usual_bits = _SHARED_BITS & ~get_umask()
        self._modes: dict[Path, Counter[int]] = {}
        self._records: dict[tuple[Path, Path], DeliveryRecord] = {}

    def examine(self, name: str, real: Path) -> Suspicion | None:
        """Return why a file may hold credentials, if it may.

        Args:
            name: Its relative path in an upload.
            real: Its absolute path without symbolic links, which may give it another name.
        """
        names = {name}
        if not str(real).endswith(f"/{name}"):
            is_inside = real.is_relative_to(self._root)
            names.add(str(real.relative_to(self._root if is_inside else real.parent.parent)))
        suspicions = {*map(_examine_name, names)}
        if USUAL_NAME in suspicions:
            return USUAL_NAME
        if not all(map(_is_public, names)) and self._is_private(real) and not self._is_result(real):
            return PRIVATE_MODE
        return SUGGESTIVE_NAME if SUGGESTIVE_NAME in suspicions else None

    def _is_private(self, path: Path) -> bool:
        """Return whether a file lacks a permission to read that the umask allows, and that a neighbour has."""
        with suppress(OSError):  # Reading the file reports this.
            stats = path.stat()
            lacking = self._usual_bits & ~stats.st_mode
            if lacking and stats.st_size:
                return any(mode & lacking for mode in self._list_neighbour_modes(path))
        return False

    def _list_neighbour_modes(self, path: Path) -> set[int]:
        """Return the modes of the files beside a file. If it is alone, those in the directories above count."""
        modes = Counter[int]()
        for directory in path.parents:
            if directory not in self._modes:
                self._modes[directory] = Counter(file.stat().st_mode for file in directory.iterdir() if file.is_file())
            modes += self._modes[directory]
            if modes.total() > 1 or self._root not in directory.parents:
                break
        return {*modes}

    def _is_result(self, path: Path) -> bool:
        """Return whether Warrener has put a file there. Its mode is then only what the job's program gave it."""
        from warrener.files.delivery import read_record

        projects = [one for one in (self._root, *self._root.parents) if (one / STATE_DIR_NAME).is_dir()]
        for directory, project in product(path.parents, projects):
            if (directory, project) not in self._records:
                self._records[directory, project] = read_record(directory, project)
            if self._records[directory, project].has_path(str(path.relative_to(directory))):
                return True
        return False


def suggests_credentials(name: str) -> bool:
    """Return whether a name has a word such as `secrets`."""
    return _WORD_PATTERN.search(name.lower()) is not None


def _is_public(name: str) -> bool:
    parts = name.lower().split("/")
    return parts[-1].endswith(_PUBLIC_SUFFIXES) or "site-packages" in parts or ".git" in parts[:-1]


def _examine_name(name: str) -> Suspicion | None:
    *directories, file = PurePosixPath(name.lower()).parts
    if directories[-1:] == [".git"] and suggests_credentials(file):  # Further down, branches can have any name.
        return USUAL_NAME
    if _is_public(name) or file.endswith(_CODE_SUFFIXES):
        return None
    if _has_file_name(file) or any(part in _DIRECTORY_NAMES for part in (*directories, file)):
        return USUAL_NAME
    return SUGGESTIVE_NAME if suggests_credentials(name) or any(map(_has_file_name, directories)) else None


def _has_file_name(part: str) -> bool:
    return any(fnmatchcase(part, pattern) for pattern in _FILE_NAMES)


def is_git_config(path: str) -> bool:
    """Return whether a file has the settings of a repository or of its submodules, which may include tokens."""
    *parents, name = path.split("/")
    is_in_repository = any(parent.endswith(".git") for parent in parents) and not {"refs", "logs"} & {*parents[-3:]}
    return name in (".gitmodules", ".gitconfig") or (is_in_repository and name in ("config", "config.worktree"))


def strip_git_credentials(config: bytes) -> bytes:
    """Return Git's settings without the passwords and tokens in URLs, headers and credential helpers."""
    config = _URL_PASSWORD_PATTERN.sub(rb"\1@", _URL_USER_PATTERN.sub(rb"\1", config))
    return _SECRET_SETTING_PATTERN.sub(rb"\1", config)
