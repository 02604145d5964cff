"""Recognizes the files that may hold credentials, for all uploads and packages, and cleans Git's configuration."""

from __future__ import annotations

import re
from fnmatch import fnmatchcase
from pathlib import PurePosixPath

_NAMES = (
    ".env", ".env.*", "*.env", ".envrc", ".renviron", ".netrc", "_netrc", ".pgpass", ".my.cnf", ".pypirc", ".npmrc",
    ".s3cfg", ".boto", ".htpasswd", ".ssh", ".aws", ".azure", ".gnupg", ".kube", ".docker", "kubeconfig", "rclone.conf",
    "*.pem", "*.key", "*.p12", "*.pfx", "*.jks", "*.keytab", "id_rsa*", "id_dsa*", "id_ecdsa*", "id_ed25519*",
    "*.token", ".token", "token", "token.json", "warrener.toml",
)  # fmt: skip
_WORD_PATTERN = re.compile(r"(?<![a-z])(?:secret|credential|password)s?(?![a-z])")
_PUBLIC_SUFFIXES = (".example", ".sample", ".template", ".pub")
_CODE_SUFFIXES = (".py", ".pyc", ".r")
_URL_USER_PATTERN = re.compile(rb"(?i)\b((?:https?|ftps?)://)[^/\s]*@")
_URL_PASSWORD_PATTERN = re.compile(rb"(://[^/\s:@]*):[^/\s]*@")
_SECRET_SETTING_PATTERN = re.compile(
    rb"(?im)^([ \t]*+(?:\[[^\n]*\])?)[ \t]*+"
    rb"(?:extraheader|helper|[\w-]*(?:pass|password|token|secret))[ \t]*=(?:.*\\\r?\n)*.*"
)


def may_hold_credentials(path: str) -> bool:
    """Return whether the relative path of a file, or one of its directories, has a name that is usual for secrets."""
    parts = PurePosixPath(path.lower()).parts
    if parts[-1].endswith((*_PUBLIC_SUFFIXES, *_CODE_SUFFIXES)) or "site-packages" in parts:
        return False
    if ".git" in parts[:-1]:  # Branches can have any name.
        return parts[-2] == ".git" and _WORD_PATTERN.search(parts[-1]) is not None
    return any(_WORD_PATTERN.search(part) or any(fnmatchcase(part, name) for name in _NAMES) for part in parts)


def is_git_config(path: str) -> bool:
    """Return whether a file has the settings of a repository or of its submodules, which may include tokens."""
    *parents, name = path.split("/")
    is_in_repository = any(parent.endswith(".git") for parent in parents) and not {"refs", "logs"} & {*parents[-3:]}
    return name in (".gitmodules", ".gitconfig") or (is_in_repository and name in ("config", "config.worktree"))


def strip_git_credentials(config: bytes) -> bytes:
    """Return Git's settings without the passwords and tokens in URLs, headers and credential helpers."""
    config = _URL_PASSWORD_PATTERN.sub(rb"\1@", _URL_USER_PATTERN.sub(rb"\1", config))
    return _SECRET_SETTING_PATTERN.sub(rb"\1", config)
