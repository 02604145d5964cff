"""Embeds the files that `pip` and `conda` refer to in a definition. The client does this, because only it has them."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import JsonPath, ValidationProblem
from warrener.fs.confined_reader import ConfinedFileReader, MissingFileError, UnreadableFileError
from warrener.fs.project_environment import PIXI_LOCK, UV_LOCK
from warrener.workflows.templates import TEMPLATE_OPEN

_INCLUDE_PATTERN = re.compile(r"\s*(?:-(?P<short>[rc])|--(?P<long>requirement|constraint))[ =]*(?:file:)?(?P<name>\S+)")
_COMMENT_PATTERN = re.compile(r"(?:^|\s)#.*")
_MAX_INCLUDE_DEPTH = 10
_EXPORT_COMMANDS = {
    "pyproject.toml": "uv pip compile pyproject.toml -o requirements.txt",
    "poetry.lock": "poetry export -o requirements.txt",
    "Pipfile.lock": "pipenv requirements --hash",
    "conda-lock.yml": "conda-lock render --kind explicit",
}
"""The files that only their own tools can install, each with the command that converts it."""


@dataclass(frozen=True, slots=True)
class SoftwareFileInliner:
    """Reads the files in a workflow's `directory`, and collects the `problems`. `load_yaml` parses one by its name."""

    directory: ConfinedFileReader
    load_yaml: Callable[[str], Json]
    problems: list[ValidationProblem]

    def inline(self, definition: dict[str, Json]) -> dict[str, Json]:
        """Return a definition, which need not be valid, with the files of its tasks embedded."""
        result = dict(definition)
        if "defaults" in result:
            result["defaults"] = self._inline_fields(result["defaults"], ("defaults",))
        tasks = result.get("tasks")
        if isinstance(tasks, dict):
            result["tasks"] = {
                name: self._inline_task(task, ("tasks", name)) if isinstance(task, dict) else task
                for name, task in tasks.items()
            }
        return result

    def _inline_task(self, task: dict[str, Json], path: JsonPath = ()) -> Json:
        if "environment" not in task:
            return self._inline_fields(task, path)
        return {**task, "environment": self._inline_fields(task["environment"], (*path, "environment"))}

    def _inline_fields(self, fields: Json, path: JsonPath) -> Json:
        for name, read in (("pip", self._read_pip), ("conda", self._read_conda), ("container", self._locate_image)):
            if not isinstance(fields, dict) or name not in fields:
                continue
            try:
                value = fields[name]
                if not (isinstance(value, str) and value.startswith(TEMPLATE_OPEN)):
                    fields = {**fields, name: read(value)}
            except UnreadableFileError as error:
                hint = "; name a file next to the workflow, or a list of packages" * isinstance(error, MissingFileError)
                self.problems.append(ValidationProblem((*path, name), f"{error}{hint}"))
        return fields

    def _locate_image(self, value: Json) -> Json:
        """Make the relative path of a SIF file absolute. Images are too large to embed."""
        is_file = isinstance(value, str) and value.endswith(".sif") and "://" not in value and value[0] != "~"
        return str(self.directory.path / value) if is_file else value

    def _read(self, name: str) -> str:
        if command := _EXPORT_COMMANDS.get(posixpath.basename(name)):
            raise UnreadableFileError(f"{name} cannot be installed directly; convert it with `{command}`")
        return self.directory.read(name)

    def _read_lock(self, name: str, field: str) -> dict[str, Json]:
        from warrener.workflows.lock_files import read_lock_file

        if not (path := self.directory.path / name).is_file():
            raise MissingFileError(f"{name} does not exist")
        return dict(read_lock_file(path, self.directory.path, builds_local=True).fields[field])

    def _read_pip(self, value: Json) -> Json:
        fields = {"file": value} if isinstance(value, str) else value
        if not isinstance(fields, dict) or not isinstance(name := fields.get("file"), str):
            return value
        if posixpath.basename(name) == UV_LOCK:
            return self._read_lock(name, "pip") | {field: value for field, value in fields.items() if field != "file"}
        text = self._read(name)
        if name.endswith((".yml", ".yaml")) or "@EXPLICIT" in text:
            raise UnreadableFileError(f"this file lists conda packages; write conda: {name}")
        content = {"text": text} if name.endswith(".toml") else self._expand_requirements(text, name)
        return {field: value for field, value in fields.items() if field != "file"} | content

    def _expand_requirements(self, text: str, source: str, depth: int = 0) -> dict[str, str]:
        """Return the `text` and `constraints` of a requirements file and those that it includes, without comments."""
        if depth > _MAX_INCLUDE_DEPTH:
            raise UnreadableFileError(f"{source} includes itself; remove that -r or -c line")
        found = {"text": "", "constraints": ""}
        for line in filter(None, (_COMMENT_PATTERN.sub("", line).rstrip() for line in text.splitlines())):
            if (include := _INCLUDE_PATTERN.fullmatch(line)) is None:
                found["text"] += line + "\n"
                continue
            name = posixpath.normpath(posixpath.join(posixpath.dirname(source), include["name"]))
            for field, lines in self._expand_requirements(self._read(name), name, depth + 1).items():
                found["constraints" if (include["short"] or include["long"])[0] == "c" else field] += lines
        return {field: lines for field, lines in found.items() if lines}

    def _read_conda(self, value: Json) -> Json:
        if not isinstance(value, str):
            return self._extract_pip_section(value, "") if isinstance(value, dict) else value
        if posixpath.basename(value) == PIXI_LOCK:
            return self._read_lock(value, "conda")
        lines = [line.strip() for line in self._read(value).splitlines() if not line.startswith("#")]
        if "@EXPLICIT" in lines:
            return {"lock": "\n".join(lines)}
        fields = self.load_yaml(value)
        if not isinstance(fields, dict) or "dependencies" not in fields:
            raise UnreadableFileError(
                f"{value} must be an environment.yml with dependencies:, or the output of `conda list --explicit`"
            )
        used = {name: field for name, field in fields.items() if name not in ("name", "prefix", "platforms") and field}
        return self._extract_pip_section(used, value)

    def _extract_pip_section(self, fields: Mapping[str, Json], source: str) -> Json:
        packages = fields.get("dependencies")
        for entry in packages if isinstance(packages, list) else ():
            if isinstance(entry, dict) and entry.keys() == {"pip"} and isinstance(lines := entry["pip"] or [], list):
                others = [other for other in fields["dependencies"] if other is not entry]
                pip = self._expand_requirements("\n".join(map(str, lines)), source)
                return {**fields, "dependencies": others, "pip": pip}
        return fields
