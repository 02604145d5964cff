"""Traces, with which a worker confirms that a job's inputs are unchanged without seeing the job.

Finding a job's inputs means reading its command, its scripts and the manifests of its upstream tasks. But while those
stay the same, the answer depends only on a few facts about the host: which paths exist, and what some files, programs
and variables contain. A trace lists these questions, with digests of the answers. It is stored with the job's
result. This is a *verifying trace* in the terms of Mokhov, Mitchell and Peyton Jones, "Build Systems à la Carte"
(ICFP 2018), section 4.2.2.

A trace only saves time. If it no longer holds, or if a job has none, the job's inputs are examined in full. Functions,
jobs in the workflow's directory, and jobs that read URLs or whole directories have none.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from pydantic import TypeAdapter

from warrener.files.base import AbsoluteInputs
from warrener.files.manifest import Entry
from warrener.messages.files import MAX_TRACE_CHARS
from warrener.workflows.job_inputs import ProbeKind, SourceReader
from warrener.workflows.source_versions import SourceUse


class Software(NamedTuple):
    """The variables and programs that a job's commands name.

    Attributes:
        variables: The inherited variables that they expand.
        programs: The words that may be programs.
        path: The job's own `PATH`, if it sets one.
        interpreters: The programs that its scripts and quoted arguments may start. Only their environments count.
        prefixes: The directories that may be environments, and in which it names a program by its path.
        built: The project's environment, if that was built for the job from a lock file.
        has_own_environment: Whether the job asks for packages, which are then a part of its work key.
        is_function: Whether the job is a function, whose key already covers the code of editable packages.
    """

    variables: Sequence[str]
    programs: Sequence[str]
    path: str
    interpreters: Sequence[str] = ()
    prefixes: Sequence[str] = ()
    built: str = ""
    has_own_environment: bool = False
    is_function: bool = False


class InputTrace(NamedTuple):
    """What the inputs of a job depend on, apart from the job itself and its upstream tasks.

    Attributes:
        directory: The workflow's directory, if it has one.
        inode: The inode that this must have.
        probes: The questions for `SourceReader.probe`.
        files: The files that the job gets from the directory.
        absolute: The paths that it reads in place.
        software: Its variables and programs.
        fixed: The files of both kinds of which a run uses one version. See `SourceVersions`.
        code: The scripts and modules among them.
        source_digest: The result of `hash_source_answers`.
        host_digest: The result of `hash_host_answers`.
    """

    directory: str | None
    inode: int | None
    probes: Sequence[tuple[ProbeKind, str]]
    files: Sequence[str]
    absolute: AbsoluteInputs
    software: Software
    fixed: Sequence[str]
    code: Sequence[str]
    source_digest: str
    host_digest: str

    def select_use(self, task: int, files: Iterable[Entry]) -> SourceUse:
        """Return the `fixed` ones among some of its files, for `SourceVersions`."""
        return SourceUse(task, [entry for entry in files if entry.path in self.fixed], self.code)

    def to_text(self) -> str:
        """Return the stored form, or nothing if that would be too long."""
        text = json.dumps(self, separators=(",", ":"))
        return text if len(text) <= MAX_TRACE_CHARS and "\x7f" not in text else ""


class RepeatedTrace(NamedTuple):
    """A trace that holds as far as the workflow's directory is concerned, and its files there."""

    trace: InputTrace
    files: Sequence[Entry]


_TRACE = TypeAdapter(InputTrace)


def repeat_trace(text: str, reader: SourceReader) -> RepeatedTrace | None:
    """Look again at what a trace names in the workflow's directory, and return None if that has changed. This blocks.

    Raises:
        OSError: If one of its files cannot be read any more.
        TaskFailedError: If one of them, or the directory, may not be read.
        ValidationError: If the trace is corrupt.
    """
    trace = _TRACE.validate_json(text)
    if trace.directory is None:
        return RepeatedTrace(trace, [])
    directory = reader.resolve_directory(trace.directory, trace.inode)
    answers = [reader.probe(kind, name, directory) for kind, name in trace.probes]
    files = []
    for name in trace.files:
        is_absolute = name.startswith("/")
        entry = next(reader.list_entries(name, name if is_absolute else f"{directory}/{name}"), None)
        if entry is not None:
            files.append(reader.add_digest(entry, is_fast=is_absolute and trace.absolute.is_fast))
    return RepeatedTrace(trace, files) if hash_source_answers(answers, files) == trace.source_digest else None


def hash_source_answers(answers: Iterable[Sequence[str]], files: Iterable[Entry]) -> str:
    """Return a digest of the answers to a trace's probes, and of its files in the workflow's directory."""
    return _hash_answers(answers, files)


def hash_host_answers(software: Mapping[str, str], absolute: Iterable[Entry]) -> str:
    """Return a digest of the versions of a trace's software, and of the files that its job reads in place."""
    return _hash_answers(sorted(software.items()), absolute)


def _hash_answers(answers: Iterable[Sequence[str]], files: Iterable[Entry]) -> str:
    identities = sorted((entry.path, entry.identity) for entry in files)
    text = json.dumps([[*answers], identities])
    return hashlib.sha256(text.encode()).hexdigest()[:32]
