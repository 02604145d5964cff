"""Finds the examples and command lines in the documentation. CONTRIBUTING.md explains how to write an example."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml
from pydantic import BaseModel, ConfigDict

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
GENERATED_PAGES = [DOCS / f"reference/{name}.md" for name in ("cli", "python-api", "rest-api", "yaml")]
"""The references that repeat help texts and docstrings, whose examples have tests of their own."""
CURRENT_PAGES = [ROOT / "README.md", *(page for page in sorted(DOCS.rglob("*.md")) if page not in GENERATED_PAGES)]

_BLOCK = re.compile(r"^(?:<!-- test:((?:(?!-->).)*)-->\n+)?```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)


class Instructions(BaseModel):
    """The content of the comment `<!-- test: … -->` before an example.

    Scripts run in bash, in the example's directory. `$CHECKOUT` is the root of this repository.
    """

    model_config = ConfigDict(extra="forbid", frozen=True)

    name: str = ""
    """The file to save the example as. The default is `WORKFLOW.yaml` or `example.py`."""
    files: dict[str, str] = {}
    """Other files to create. Those in `www/` are served in place of https://example.org."""
    setup: str = ""
    """A script to run first. It can write secrets into `$WARRENER_SECRETS`."""
    params: dict[str, Any] = {}
    """The parameters of a YAML workflow. `$PWD` stands for the example's directory."""
    meanwhile: str = ""
    """A script that is repeated until it succeeds, while the YAML workflow runs as `$RUN`."""
    run: str = ""
    """A script that runs the example. By default, a workflow is submitted, and a Python file is executed."""
    app: bool = False
    """Whether the example is the module of a worker. The server then runs it for the other examples."""

    state: str = "succeeded"
    """The expected state of a YAML workflow's run."""
    tasks: dict[str, str] = {}
    """The expected states of some of its tasks."""
    prints: list[str] = []
    """Texts that must appear in the logs of its tasks, or in the output of the script."""
    creates: dict[str, str] = {}
    """The expected contents of files afterwards."""

    tested_by: str = ""
    """The test file that runs the example instead, because it needs its own set-up."""
    skip: str = ""
    """Why the example cannot run in a test."""


@dataclass(frozen=True)
class Example:
    """A workflow in YAML, or a Python program."""

    page: Path
    line: int
    language: str
    text: str
    instructions: Instructions

    def __str__(self) -> str:
        return f"{self.page.relative_to(ROOT)}:{self.line}"

    @property
    def file_name(self) -> str:
        if self.instructions.name:
            return self.instructions.name
        return "example.py" if self.language == "python" else f"{yaml.safe_load(self.text)['workflow']}.yaml"


def list_examples(page: Path) -> list[Example]:
    """Return the workflows and Python programs of a page.

    Raises:
        ValueError: If a comment is invalid, or is not directly before an example.
    """
    text, examples, comments = page.read_text(), [], 0
    for block in _BLOCK.finditer(text):
        comment, language, code = block.groups()
        if language == "python" or (language == "yaml" and re.search(r"^workflow:", code, re.MULTILINE)):
            instructions = Instructions.model_validate(yaml.safe_load(comment or "{}"))
            examples.append(Example(page, text.count("\n", 0, block.start(2)) + 1, language, code, instructions))
            comments += comment is not None
    if comments != len(re.findall(r"^<!-- test:", text, re.MULTILINE)):
        raise ValueError(f"{page}: a test comment is not directly before a workflow or a Python block")
    return examples


def iter_command_lines(page: Path) -> Iterator[tuple[str, bool]]:
    """Yield each `warrener` command of a page, and whether it is in a code block rather than in a sentence."""
    text = re.sub(r"<!--.*?-->", "", page.read_text(), flags=re.DOTALL).replace("\\\n", " ")
    prose = _BLOCK.sub("", text)
    code = [block[3] for block in _BLOCK.finditer(text) if block[2] in ("", "sh", "bash", "shell", "console")]
    code += re.findall(r"^ {4}(.*)", prose, re.MULTILINE)
    start = r"(?:^\s*(?:\$ )?(?:\w+=\S* +)*|&& |\| )"
    for line in re.findall(rf"{start}(warrener [a-z-].*)", "\n".join(code), re.MULTILINE):
        yield line, True
        yield from ((inner, True) for inner in re.findall(r"\$\((warrener .*)\)", line))
    for span in re.findall(r"`(warrener\s[a-z-][^`]*)`", prose):
        yield " ".join(span.replace("\\|", "|").split()), False
