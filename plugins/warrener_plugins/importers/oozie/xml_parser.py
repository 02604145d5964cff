"""Parses untrusted XML into elements with line numbers, without accessing external resources.

A document type declaration is rejected, as it is in Oozie. This rules out both external entities and nested entity
expansion. defusedxml rejects the same constructs, but its elements have no line numbers, which the import report needs.
This module therefore uses expat directly.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from xml.parsers import expat

from warrener.core.errors import InvalidWorkflowError
from warrener.core.validation_messages import format_name
from warrener.fs.confined_reader import SourceLocation
from warrener_plugins.importers.base import ImportReport, LineImportStatus

MAX_CHARACTERS = 1_000_000
"""The maximum length of an XML file. Oozie's default limit is 100,000 characters."""
MAX_DEPTH = 50


@dataclass(slots=True)
class XmlElement:
    """An XML element, with namespace prefixes removed. `text` excludes the text of its children."""

    name: str
    attributes: dict[str, str]
    line: SourceLocation
    text: str = ""
    children: list[XmlElement] = field(default_factory=list)

    def find_all(self, name: str) -> Iterator[XmlElement]:
        """Iterate over the children with the given name."""
        return (child for child in self.children if child.name == name)

    def find(self, name: str) -> XmlElement | None:
        return next(self.find_all(name), None)

    def __str__(self) -> str:
        attributes = "".join(f' {name}="{value[:80]}"' for name, value in list(self.attributes.items())[:4])
        return f"<{self.name}{attributes}>{self.text[:120]}"


def parse_xml(text: str, file: str) -> XmlElement:
    """Parse XML text and return the root element. `file` is the file name for the source locations.

    Raises:
        InvalidWorkflowError: If the text is malformed, too long or too deeply nested, or declares a document type.
    """
    if len(text) > MAX_CHARACTERS:
        raise InvalidWorkflowError(
            [f"{SourceLocation(file, 1)}: an XML file can have at most {MAX_CHARACTERS:,} characters"]
        )
    builder = _XmlTreeBuilder(file)
    try:
        builder.parser.Parse(text, True)
    except expat.ExpatError as error:
        message = f"invalid XML: {expat.errors.messages[error.code]}"
        raise InvalidWorkflowError([f"{SourceLocation(file, error.lineno)}: {message}"]) from error
    return builder.root


class _XmlTreeBuilder:
    """Builds an element tree from the events of an expat parser."""

    def __init__(self, file: str) -> None:
        self._file = file
        self._stack: list[tuple[XmlElement, list[str]]] = []
        self.root = XmlElement("", {}, SourceLocation(file, 1))
        self.parser = expat.ParserCreate()
        self.parser.StartDoctypeDeclHandler = self._reject_doctype
        self.parser.StartElementHandler = self._handle_start
        self.parser.EndElementHandler = self._handle_end
        self.parser.CharacterDataHandler = self._handle_text

    def _fail(self, message: str) -> None:
        raise InvalidWorkflowError([f"{SourceLocation(self._file, self.parser.CurrentLineNumber)}: {message}"])

    def _reject_doctype(self, *_: object) -> None:
        self._fail("a document type declaration (<!DOCTYPE …>) is not allowed, as in Oozie; remove it")

    def _handle_start(self, name: str, attributes: dict[str, str]) -> None:
        if len(self._stack) >= MAX_DEPTH:
            self._fail(f"'{format_name(name)}' is nested more than {MAX_DEPTH} elements deep")
        line = SourceLocation(self._file, self.parser.CurrentLineNumber)
        element = XmlElement(
            _strip_namespace(name), {_strip_namespace(key): value for key, value in attributes.items()}, line
        )
        if self._stack:
            self._stack[-1][0].children.append(element)
        else:
            self.root = element
        self._stack.append((element, []))

    def _handle_text(self, text: str) -> None:
        self._stack[-1][1].append(text)

    def _handle_end(self, _: str) -> None:
        element, texts = self._stack.pop()
        element.text = "".join(texts).strip()


def _strip_namespace(name: str) -> str:
    return name.rpartition(":")[2]


def check_namespace(root: XmlElement, report: ImportReport) -> None:
    """Warn if the root element has no Oozie namespace. Oozie rejects such a file, so it can never have run."""
    if not any(value.startswith("uri:oozie:") for value in root.attributes.values()):
        report.add_line(root.line, str(root))
        report.set_status(
            root.line, LineImportStatus.PARTIAL, 'xmlns="uri:oozie:…" is missing, so Oozie would reject this file'
        )
