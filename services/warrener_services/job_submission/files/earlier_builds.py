"""Keeps `make` from reusing what a build by hand has left in a job's source directories.

`make` trusts an object file that is newer than its source, even if other options or headers have gone into it. Only the
Makefile knows which compiled files it can build, and which came from a vendor. So the job gets them all, but as older
than any source, and may replace them. `make` then builds again what it has a rule for, and uses the rest as it is.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Iterable, Sequence
from contextlib import suppress

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.directory_store import DirectoryStore
from warrener.files.manifest import NO_TASK, Entry, is_inner_path
from warrener.files.patterns import PathPatterns
from warrener.files.workspace import format_names
from warrener.fs.safe_io import open_regular_fd
from warrener.workflows.command_words import CommandWord
from warrener.workflows.spec.task_kinds import JobSpec

_COMPILED_PATTERN = re.compile(r"\.(o|lo|a|la|so(\.\d+)*|dylib|gch|pch)$")
_PROGRAM_MAGICS = (b"\x7fELF", b"\xcf\xfa\xed\xfe", b"\xca\xfe\xba\xbe")
"""The first bytes of a program for Linux, and of one for macOS with one or several architectures."""
_OUTDATED_NS = 315_619_200 * 10**9
"""2 January 1980. `make` takes the time 0 for a missing file, and ZIP archives cannot have earlier years."""


def runs_make(words: Iterable[CommandWord]) -> bool:
    """Return whether a job's command, or a shell script that it names, may start `make`."""
    return any(word.text.rpartition("/")[2] in ("make", "gmake") and not word.is_fragment for word in words)


def list_build_products(spec: JobSpec, inputs: Sequence[Entry], store: DirectoryStore) -> list[str]:
    """Return the compiled files among a job's sources, except for those that `inputs` names. This blocks."""
    sources = {e.path: e for e in inputs if e.kind == "file" and e.task == NO_TASK and is_inner_path(e.path)}
    compiled = {path for path, entry in sources.items() if _is_compiled(entry, store)}
    # A compiler lists the headers of `model.o` in `model.d`.
    compiled |= {path for path, e in sources.items() if path.endswith(".d") and b".o: " in _read_head(e, store)}
    return sorted(compiled.difference(spec.inputs))


def _is_compiled(entry: Entry, store: DirectoryStore) -> bool:
    if _COMPILED_PATTERN.search(entry.path):
        return True
    if entry.path.endswith((".mod", ".smod")):  # Fortran's are binary, while those of NEURON, AMPL and Go are sources.
        return b"\0" in _read_head(entry, store)
    return bool(entry.mode & stat.S_IXUSR) and _read_head(entry, store).startswith(_PROGRAM_MAGICS)


def _read_head(entry: Entry, store: DirectoryStore) -> bytes:
    with suppress(OSError), open_regular_fd(entry.source or store.locate(entry.key)) as file:
        return os.read(file, 512)
    return b""


def mark_outdated(inputs: list[Entry], products: Iterable[str]) -> list[Entry]:
    """Return a job's inputs, with a time for the `products` among them that is before that of any source."""
    paths = {*products}
    return [e._replace(mtime_ns=_OUTDATED_NS) if e.path in paths else e for e in inputs] if paths else inputs


def reject_old_objects(spec: JobSpec, products: Iterable[str]) -> None:
    """Raise `TaskFailedError` if a job in the project would find object files, whose times are the user's own."""
    outputs = PathPatterns(spec.outputs)
    if objects := [path for path in products if path.endswith(".o") and path not in outputs]:
        raise TaskFailedError(
            FailureCause.REJECTED,
            f"the job's inputs include {format_names(objects)}, which `make` may reuse from an earlier build with "
            "other options; for a clean build, give the task `workdir: private`; to build in the project, list only "
            "the sources in inputs, and write `make -B`",
        )
