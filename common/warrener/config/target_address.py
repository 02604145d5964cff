"""Parses the setting `target`, which says where jobs run. It loads only the standard library, to be quick."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, unquote

LOCAL_TYPE = "local"
TARGETS_DIR = "targets"
"""The part of a single user's state directory that has the settings of each target, in `NAME.json`."""
TARGET_FORMS = (
    "local; slurm, sge or htcondor; ssh://HOST or slurm+ssh://HOST, where HOST can also be USER@HOST:PORT/DIRECTORY; "
    "or kubernetes, or kubernetes://CONTEXT/NAMESPACE"
)
BATCH_SYSTEMS_GROUP = "warrener.batch_systems"
BUILT_IN_BATCH_SYSTEMS = ("slurm", "sge", "htcondor")
_PATTERN = re.compile(
    r"(?P<type>[a-z][a-z0-9+.-]*)"
    r"(://((?P<user>\w[\w.@-]*)@)?(?P<host>\w[\w.+-]*|\[[0-9A-Fa-f:]+\])?"
    r"(:(?P<port>[0-9]{1,5})|:(?=/))?(?P<path>/.*)?)?",  # HOST:/DIRECTORY is the form of scp and rsync.
    re.ASCII,
)


class TargetAddress(NamedTuple):
    """The parts of a target such as `slurm` or `slurm+ssh://ada@hpc:2222/scratch/ada`.

    Attributes:
        type: The name of the target's plug-in, which is the scheme of a URL.
        user: The login name, or an empty string.
        host: The host name or SSH alias in its original case, or an empty string.
        port: The port, if there is one.
        directory: An absolute path, a path that starts with `~`, or an empty string. Percent escapes are decoded.
    """

    type: str
    user: str = ""
    host: str = ""
    port: int | None = None
    directory: str = ""

    @property
    def is_local(self) -> bool:
        """Whether jobs are processes on the worker's host."""
        return self.type == LOCAL_TYPE

    @property
    def has_own_files(self) -> bool:
        """Whether jobs run on a host that cannot see the files of the worker's host."""
        return self.type not in (LOCAL_TYPE, self.batch_system)

    @property
    def batch_system(self) -> str:
        """The name of the batch system that gets the jobs, on this host or over SSH, or an empty string."""
        name = self.type.removesuffix("+ssh")
        return name if is_batch_system(name) else ""

    def format_url(self) -> str:
        """Return the URL of a target that has a host."""
        user = self.user and f"{self.user}@"
        port = f":{self.port}" if self.port else ""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{self.type}://{user}{host}{port}/{quote(self.directory.removeprefix('/'))}"


def is_batch_system(name: str) -> bool:
    """Return whether a batch system with this name is installed. Only an unusual name needs a search for plug-ins."""
    if name in (LOCAL_TYPE, "ssh", "kubernetes", *BUILT_IN_BATCH_SYSTEMS):
        return name in BUILT_IN_BATCH_SYSTEMS
    from warrener.plugins import list_entry_points

    return any((found.group, found.name) == (BATCH_SYSTEMS_GROUP, name) for found in list_entry_points())


def parse_target_address(text: str) -> TargetAddress:
    """Split a target into its parts. Whether its plug-in exists is not checked.

    Raises:
        ValueError: If the syntax is invalid. The message omits the text, which may contain a password.
    """
    found = _PATTERN.fullmatch(text)
    if found is None or not 0 < int(found["port"] or 1) < 2**16:
        raise ValueError(f"write {TARGET_FORMS}")
    directory = unquote(found["path"] or "").rstrip("/")
    if not directory.isprintable():
        raise ValueError("the directory must not contain control characters")
    return TargetAddress(
        found["type"],
        found["user"] or "",
        (found["host"] or "").strip("[]"),
        int(found["port"]) if found["port"] else None,
        directory[1:] if directory.startswith("/~") else directory,
    )


def list_registered_targets(state: Path) -> list[TargetAddress]:
    """Return the targets on which the user of a state directory has asked to run jobs."""
    found = []
    for path in (state / TARGETS_DIR).glob("*.json"):
        with suppress(OSError, ValueError, KeyError):
            found.append(parse_target_address(json.loads(path.read_bytes())["target"]))
    return found


def find_local_slurm_options(state: Path) -> str | None:
    """Return the batch options with which a state directory has last used this host's Slurm, or None if it has not."""
    found = []
    for path in (state / TARGETS_DIR).glob("*.json"):
        with suppress(OSError, ValueError, KeyError):
            values = json.loads(path.read_bytes())
            address = parse_target_address(values["target"])
            if address.type == "slurm":
                found.append((path.stat().st_mtime_ns, values.get("batch_options", "")))
    return max(found)[1] if found else None


def read_target_address(state: Path, name: str) -> str:
    """Return the address of a target of a state directory, or an empty string if none has this name."""
    with suppress(OSError, ValueError, KeyError):
        return str(json.loads((state / TARGETS_DIR / f"{name}.json").read_bytes())["target"])
    return ""


def describe_target(target: str, batch_options: str, pilots: str) -> str:
    """Format a target, its batch options and its pilots for messages, such as `slurm with --partition=long`."""
    has_pilots = pilots not in ("", "0") and parse_target_address(target).batch_system
    options = f"{batch_options} --pilots {pilots}".strip() if has_pilots else batch_options
    return f"{target} with {options}" if options else target


def read_display_names(state: Path) -> dict[str, str]:
    """Return the text to show for the generated name of each target of a state directory, and of its job worker."""
    names = {}
    for path in (state / TARGETS_DIR).glob("*.json"):
        with suppress(OSError, ValueError, KeyError):
            values = json.loads(path.read_bytes())
            names[path.stem] = describe_target(
                values["target"], values.get("batch_options", ""), values.get("pilots", "")
            )
            address = parse_target_address(values["target"])
            names[values["worker"]] = address.host or address.type
    return names
