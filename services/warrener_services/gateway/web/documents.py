"""Recognize the files that are reports, and render those that are written in Markdown."""

from __future__ import annotations

import posixpath
import re
from codecs import BOM_UTF8
from collections.abc import Callable, Iterable, Mapping
from itertools import count
from mimetypes import MimeTypes
from pathlib import PurePosixPath
from typing import Literal
from urllib.parse import unquote

from markdown_it import MarkdownIt
from markdown_it.rules_block import StateBlock
from markdown_it.token import Token
from markupsafe import Markup

DocumentType = Literal["html", "pdf", "markdown"]
UrlBuilder = Callable[[str], str]
"""Returns the address for the path of one of a run's files, or an empty string if there is none."""

_DOCUMENT_TYPES: Mapping[str, DocumentType] = {
    ".html": "html",
    ".htm": "html",
    ".pdf": "pdf",
    ".md": "markdown",
    ".markdown": "markdown",
}
_MEDIA_TYPES = MimeTypes()  # Unlike the module's functions, an instance does not depend on the host's configuration.
_MAX_BLOCK_TOKENS = 30_000
_MAX_INLINE_STEPS = 50_000
_MAX_REPEATED_CHARS = 1_000_000
_TOO_COMPLEX = "This document has too many table cells, links or other elements to be formatted."
_ABSOLUTE_URL = re.compile(r"[a-zA-Z][a-zA-Z0-9+.-]*:|/")
_EXTERNAL_LINK = re.compile(r"(?i)https?://|mailto:")
_DOCTYPE = re.compile(rb"(?i)<!doctype html[^<>]{0,200}>")
_MAX_PROLOG_BYTES = 4096
STORAGE_SCRIPT = b"""<script>
for (const name of ["localStorage", "sessionStorage"]) {
  const storage = Object.create({
    getItem(key) { return Object.hasOwn(this, key) ? String(this[key]) : null; },
    setItem(key, value) { this[key] = String(value); },
    removeItem(key) { delete this[key]; },
    clear() { Object.keys(this).forEach(this.removeItem, this); },
    key(index) { return Object.keys(this)[index] ?? null; },
    get length() { return Object.keys(this).length; },
  });
  Object.defineProperty(window, name, { value: storage });
}
Object.defineProperty(document, "cookie", { get: () => "", set() {} });
</script>"""
"""Gives a report a storage that lasts while it is open. In a sandbox, reading the real one throws an exception, which
stops the scripts of MultiQC, for example."""


def insert_at_start(html: bytes, elements: bytes) -> bytes:
    """Return an HTML document, or its beginning, with some elements before all others. Its doctype stays first."""
    doctype = _DOCTYPE.search(html, endpos=_MAX_PROLOG_BYTES)
    start = doctype.end() if doctype else len(html) - len(html.removeprefix(BOM_UTF8))
    return html[:start] + elements + html[start:]


def get_document_type(path: str) -> DocumentType | None:
    """Return the type of a report, or `None` for another file."""
    return _DOCUMENT_TYPES.get(PurePosixPath(path).suffix.lower())


def get_media_type(path: str) -> str:
    """Return the media type of a file that belongs to a report."""
    media_type, compression = _MEDIA_TYPES.guess_type(f"file{PurePosixPath(path).suffix}")
    return media_type if media_type and not compression else "application/octet-stream"


def sort_reports(paths: Iterable[str]) -> list[str]:
    """Return the reports among some files, beginning with the main one.

    That is the one in the highest directory. Among several, the name decides, and then the type.
    """

    def get_rank(path: str) -> tuple[int, bool, bool, int]:
        file = PurePosixPath(path.lower())
        type_rank = [*_DOCUMENT_TYPES].index(file.suffix)
        return len(file.parts), file.stem != "index", "report" not in file.stem, type_rank

    return sorted(filter(get_document_type, dict.fromkeys(paths)), key=get_rank)


def resolve_reference(document: str, url: str) -> str:
    """Return the path of the file that a relative URL in a document names, or an empty string if it names none."""
    location = re.split(r"[?#]", url)[0]
    if not location or _ABSOLUTE_URL.match(location):
        return ""
    path = posixpath.normpath(posixpath.join(posixpath.dirname(document), unquote(location)))
    return "" if path.partition("/")[0] in ("", ".", "..") else path


def render_markdown(text: str, path: str, build_image_url: UrlBuilder, build_link_url: UrlBuilder) -> Markup:
    """Return the HTML for a Markdown file. Raw HTML in it is shown as text, and it loads nothing from other sites.

    Args:
        text: The content of the file.
        path: The path of the file, to which its links are relative.
        build_image_url: Gives the address of an image.
        build_link_url: Gives the address of a file that is linked.
    """
    parser = MarkdownIt("js-default", {"maxNesting": 20})  # This preset has tables, and no raw HTML.
    try:
        blocks = _parse_within_limits(parser, text)
    except _TooComplexError:
        return Markup('<p class="muted">{}</p><pre>{}</pre>').format(_TOO_COMPLEX, text)
    for block in blocks:
        _adapt_block(block)
        for token in block.children or ():
            if token.type == "image":
                _adapt_image(token, path, build_image_url)
            elif token.type == "link_open":
                _adapt_link(token, path, build_link_url)
    return Markup(parser.renderer.render(blocks, parser.options, {}))  # noqa: S704 - the renderer escapes all text


class _TooComplexError(Exception):
    """A Markdown document exceeds one of the limits."""


def _parse_within_limits(parser: MarkdownIt, text: str) -> list[Token]:
    """Parse Markdown. Without limits, a few kilobytes of brackets or of table rows can keep a gateway busy for minutes.

    The limits are rules that match nothing, and that the parser tries first at each position and each row of a table.
    """
    steps = count()

    def limit_blocks(state: StateBlock, *_position: int) -> bool:
        if len(state.tokens) > _MAX_BLOCK_TOKENS:
            raise _TooComplexError
        return False

    def limit_steps(*_state: object) -> bool:
        if next(steps) > _MAX_INLINE_STEPS:
            raise _TooComplexError
        return False

    parser.block.ruler.before("table", "limit_blocks", limit_blocks, {"alt": ["blockquote"]})
    parser.inline.ruler.before("text", "limit_steps", limit_steps)
    blocks = parser.parse(text)
    # Any number of links can refer to one long definition.
    attributes = (value for block in blocks for token in block.children or () for value in token.attrs.values())
    if sum(len(str(value)) for value in attributes) > len(text) + _MAX_REPEATED_CHARS:
        raise _TooComplexError
    return blocks


def _adapt_block(token: Token) -> None:
    if style := token.attrs.pop("style", None):  # The policy of our pages forbids this attribute.
        token.attrSet("class", str(style).replace("text-align:", "align-"))
    if token.type in ("heading_open", "heading_close"):  # The page and the card have the first two levels.
        token.tag = f"h{min(int(token.tag[1]) + 2, 6)}"


def _adapt_image(token: Token, document: str, build_url: UrlBuilder) -> None:
    target = resolve_reference(document, str(token.attrs["src"]))
    if url := target and build_url(target):
        token.attrSet("src", url)
    else:
        token.type = "text"
        token.content = f"[Image not shown: {token.content}]"


def _adapt_link(token: Token, document: str, build_url: UrlBuilder) -> None:
    href = str(token.attrs.pop("href"))
    target = resolve_reference(document, href)
    if _EXTERNAL_LINK.match(href):
        token.attrSet("href", href)
        token.attrSet("rel", "noreferrer")
    elif url := target and build_url(target):
        token.attrSet("href", url)
