"""Sends a remote job the files that it refers to by an absolute or `../` path, if only the worker's host has them.

They cannot have the same path on the target. Their copies are in `external/` of the attempt's directory, and the paths
in the job's command, variables and arguments are replaced. The list of these paths is saved, so that a restarted worker
builds the same command.
"""

from __future__ import annotations

import json
import os
import re
import shlex
from collections.abc import Sequence
from pathlib import Path, PurePosixPath
from typing import Any

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import AttemptRef
from warrener.core.shell_and_paths import is_external_path, normalize_path
from warrener.fs.job_files import WaitReporter, has_overlap, may_overlap, open_parent
from warrener.fs.safe_io import read_regular_file, write_atomically
from warrener.fs.threads import run_in_thread
from warrener.messages.dispatches import Dispatch
from warrener.targets.base import ContainerMount
from warrener.workflows.job_inputs import AbsoluteInputs, JobInput, list_job_words, resolve_inputs
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.file_stager import JobFileStager, translate_os_errors
from warrener_services.job_submission.functions import get_source_spec
from warrener_services.job_submission.remote_files import RemoteFileManager

_RECORD_NAME = "sent"
_MAX_RECORD_BYTES = 128 * 1024 * 1024


class ExternalInputSender:
    """Uploads the external inputs of the jobs on one remote target."""

    def __init__(self, stager: JobFileStager, file_manager: RemoteFileManager) -> None:
        self._stager, self._file_manager, self._work_dir = stager, file_manager, file_manager.store.site.work_dir

    async def send(
        self, dispatch: Dispatch, spec: JobSpec, report_wait: WaitReporter, report_outage: WaitReporter
    ) -> list[str]:
        """Upload what the target lacks, and return those paths and patterns. Raises `TaskFailedError`."""
        command = spec if spec.function is None else get_source_spec(spec)
        command = command.model_copy(update={"needs_directory": False})
        with translate_os_errors("cannot stage the job's inputs"):
            candidates = await run_in_thread(self._list_candidates, command)
            names = [name for name in spec.inputs if name.startswith("../")]
            names += await self._file_manager.select_local(candidates, report_outage)
            if names:
                directory = self._stager.get_copies_dir(dispatch.ref)
                await run_in_thread(self._validate, spec, names, directory)
                copies = await run_in_thread(self._list_copies, command, names)
                await self._stager.upload_copies(dispatch, copies, directory, report_wait)
        return names

    async def record(self, ref: AttemptRef, names: Sequence[str]) -> None:
        """Save the result of `send` once the attempt's directory is prepared, and watch the copies for changes."""

        def write() -> None:
            with open_parent(self._work_dir / ref.file_name, _RECORD_NAME, create=True) as dir_fd:
                write_atomically(dir_fd, _RECORD_NAME, json.dumps(names).encode())

        with translate_os_errors("cannot stage the job's inputs"):
            await run_in_thread(write)
            # What a local job writes beside an absolute input stays, so the directories above those copies count too.
            copies = {_get_copy_name(name) for name in names}
            copies |= {"".join(PurePosixPath(name).parent.parts[1:2]) for name in names if name.startswith("/")}
            await self._stager.watch_copies(
                ref, [str(self._stager.get_copies_dir(ref) / name) for name in sorted(copies)]
            )

    def redirect(self, ref: AttemptRef, spec: JobSpec) -> JobSpec:
        """Return a job that refers to the copies which have been recorded for it. This blocks."""
        names = self._read_record(ref)
        return _replace_paths(spec, names, self._stager.get_copies_dir(ref)) if names else spec

    def list_mounts(self, ref: AttemptRef, spec: JobSpec) -> list[ContainerMount]:
        """Return the mounts through which a container reads its external inputs. This blocks."""
        sent = {*self._read_record(ref)}
        paths = [name for name in spec.inputs if name.startswith("/") and name not in sent]
        return [ContainerMount(path, "") for path in paths + ([str(self._stager.get_copies_dir(ref))] if sent else [])]

    def _read_record(self, ref: AttemptRef) -> list[str]:
        try:
            return [*json.loads(read_regular_file(self._work_dir / ref.file_name / _RECORD_NAME, _MAX_RECORD_BYTES))]
        except (OSError, ValueError):
            return []

    def _list_candidates(self, spec: JobSpec) -> AbsoluteInputs:
        words = [word for word in list_job_words(spec) if word.text.startswith("/")]
        named = {normalize_path(word.text) for word in words}
        named -= {normalize_path(word.text) for word in words if word.use != "read"}
        named = {name for name in named if name == os.path.normpath(name)}
        in_project = {name for name in named if name.startswith(f"{spec.directory}/")}
        sources = {i.file.name for i in self._resolve(spec, ())} if in_project else set()
        # Outside the project, only a whole argument counts, as in the cache key. A container has its own files there.
        whole = set() if spec.is_in_container else {word.text for word in words if not word.is_fragment}
        named = (named - in_project) & whole
        named |= {name for name in in_project if name in sources or ("*" in name and has_overlap(sources, [name]))}
        return AbsoluteInputs([name for name in spec.inputs if name.startswith("/")], sorted(named), spec.directory)

    def _resolve(self, spec: JobSpec, names: Sequence[str]) -> list[JobInput]:
        found = resolve_inputs(spec.model_copy(update={"inputs": tuple(names)}), None, self._stager.access)
        return [job_input for job_input in found if is_external_path(job_input.file.name)]

    def _list_copies(self, spec: JobSpec, names: Sequence[str]) -> list[JobInput]:
        """List the files to send, with those of the project that a script among them may import."""
        exact = {*names}
        return [
            JobInput(file._replace(name=_get_copy_name(file.name)), path, "workflow")
            for file, path, *_ in self._resolve(spec, names)
            if file.name in exact or file.name.startswith(f"{spec.directory}/") or has_overlap([file.name], names)
        ]

    def _validate(self, spec: JobSpec, names: Sequence[str], directory: Path) -> None:
        """Reject an input whose copy the job would not find. An index is found next to the file that is named."""
        groups: dict[PurePosixPath, list[str]] = {}
        for name in names:
            groups.setdefault(PurePosixPath(name).parent, []).append(name)
        for group in groups.values():
            if shlex.quote(str(directory)) != str(directory):
                advice = "use a directory on the target whose path has no spaces or special characters"
            elif _replace_paths(spec, group, directory) == spec:
                advice = "pass the path to the job as an argument, for example with {{ inputs }}"
            else:
                continue
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"the job's input {group[0]} has to be sent to {self._file_manager.store.host}, "
                f"where it gets another path; {advice}, "
                "or use a relative path to it, or to a link to it, inside the workflow's directory",
            )


def _get_copy_name(name: str) -> str:
    depth = name.split("/").count("..")
    return name[1:] if name.startswith("/") else f".up{depth}/{name[len('../') * depth :]}"


def _build_sibling_patterns(spec: JobSpec, names: Sequence[str]) -> list[str]:
    """Return regular expressions for a job's literal paths that start like a glob in `names`, but match no name."""
    if not (prefixes := tuple(name.partition("*")[0] for name in names if "*" in name)):
        return []
    words = list_job_words(spec if spec.function is None else get_source_spec(spec))
    paths = {word.text for word in words if not word.is_fragment and word.text.startswith(prefixes)}
    others = {path for path in paths if not re.fullmatch(r"[\w./+~*-]+", path)}
    return [
        "".join(f"(?!{re.escape(longer)})" for longer in others if longer.startswith(path))
        + rf"{re.escape(path)}(?![\w./+~*$\\-])"
        for path in sorted(paths - others - {*names})
        if not any(may_overlap(path, name) for name in names)
    ]


def _replace_paths(spec: JobSpec, names: Sequence[str], directory: Path) -> JobSpec:
    forms = {form for name in names for form in (name, name.replace("'", "'\"'\"'"), name.replace(" ", "\\ "))}
    choices = (re.escape(form.partition("*")[0]) + ("" if "*" in form else r"(?![\w.+~-])") for form in sorted(forms))
    # The first group matches text that stays: a path that continues a quoted variable, or one that was not sent.
    unchanged = [r'(?:\$\w+|[})])"/', *_build_sibling_patterns(spec, names)]
    pattern = re.compile(rf"({'|'.join(unchanged)})|(?<![\w./~}})*-])(?:{'|'.join(choices)})")

    def convert(node: Any) -> Any:
        if isinstance(node, str):
            return pattern.sub(lambda found: found[1] or f"{directory}/{_get_copy_name(found[0])}", node)
        if isinstance(node, dict):
            return {key: convert(value) for key, value in node.items()}
        return type(node)(map(convert, node)) if isinstance(node, list | tuple) else node

    update = {name: convert(getattr(spec, name)) for name in ("argv", "args", "env", "kwargs")}
    for name, hook in (("before", spec.before), ("after", spec.after)):
        update[name] = hook and hook.model_copy(update={"argv": convert(hook.argv)})
    return spec.model_copy(update=update)
