"""XML from strangers: elements with their lines, and nothing that reaches beyond the text.

A document type is refused, as Oozie does: without one there are no entities, neither in other files nor within one
another. defusedxml refuses the same, but its elements do not know their lines, which every verdict names. So expat is
asked itself.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from xml.parsers import expat

from warrener.core.errors import InvalidWorkflow
from warrener.core.validation import printable
from warrener.fs.confined import Line
from warrener.workflow.importers.base import Answer, Verdicts

MAX_CHARACTERS = 1_000_000
"""Oozie takes 100,000 by default."""
MAX_DEPTH = 50


@dataclass(slots=True)
class Element:
    """An element, without the namespaces of its names. `text` is its own, without that of its children."""

    name: str
    attributes: dict[str, str]
    line: Line
    text: str = ""
    children: list[Element] = field(default_factory=list)

    def each(self, name: str) -> Iterator[Element]:
        """Go through the children of this name."""
        return (child for child in self.children if child.name == name)

    def first(self, name: str) -> Element | None:
        return next(self.each(name), None)

    def __str__(self) -> str:
        said = "".join(f' {name}="{value[:80]}"' for name, value in list(self.attributes.items())[:4])
        return f"<{self.name}{said}>{self.text[:120]}"


def read_document(text: str, file: str) -> Element:
    """Return the root of an XML text; raises InvalidWorkflow. `file` is the name for the places of its elements."""
    if len(text) > MAX_CHARACTERS:
        raise InvalidWorkflow([f"{Line(file, 1)}: an XML file has at most {MAX_CHARACTERS:,} characters here"])
    reader = _Reader(file)
    try:
        reader.parser.Parse(text, True)
    except expat.ExpatError as error:
        says = f"this is no XML: {expat.errors.messages[error.code]}"
        raise InvalidWorkflow([f"{Line(file, error.lineno)}: {says}"]) from error
    return reader.root


class _Reader:
    """Takes the events of one parser."""

    def __init__(self, file: str) -> None:
        self._file = file
        self._open: list[tuple[Element, list[str]]] = []
        self.root = Element("", {}, Line(file, 1))
        self.parser = expat.ParserCreate()
        self.parser.StartDoctypeDeclHandler = self._refuse_type
        self.parser.StartElementHandler = self._begin
        self.parser.EndElementHandler = self._end
        self.parser.CharacterDataHandler = self._take

    def _refuse(self, says: str) -> None:
        raise InvalidWorkflow([f"{Line(self._file, self.parser.CurrentLineNumber)}: {says}"])

    def _refuse_type(self, *_: object) -> None:
        self._refuse("a document type (<!DOCTYPE …>) and its entities are refused, as Oozie refuses them: remove it")

    def _begin(self, name: str, attributes: dict[str, str]) -> None:
        if len(self._open) >= MAX_DEPTH:
            self._refuse(f"'{printable(name)}' lies more than {MAX_DEPTH} elements deep")
        line = Line(self._file, self.parser.CurrentLineNumber)
        element = Element(_local(name), {_local(one): value for one, value in attributes.items()}, line)
        if self._open:
            self._open[-1][0].children.append(element)
        else:
            self.root = element
        self._open.append((element, []))

    def _take(self, text: str) -> None:
        self._open[-1][1].append(text)

    def _end(self, _: str) -> None:
        element, texts = self._open.pop()
        element.text = "".join(texts).strip()


def _local(name: str) -> str:
    return name.rpartition(":")[2]


def check_namespace(root: Element, verdicts: Verdicts) -> None:
    """Warn if the root element is in no namespace of Oozie. Oozie rejects such a file, so it cannot have run."""
    if not any(value.startswith("uri:oozie:") for value in root.attributes.values()):
        verdicts.take(root.line, str(root))
        verdicts.judge(root.line, Answer.PARTLY, 'it has no xmlns="uri:oozie:…", so Oozie would reject this file')
