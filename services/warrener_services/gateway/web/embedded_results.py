"""Embed a run's results in the self-contained file that `warrener runs report` writes.

An HTML result goes into a sandboxed frame, with the files that it names turned into `data:` URLs. That replacement is
only a convenience. The sandbox and the file's policy are what keep a hostile result from reaching anything.
"""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace

from markupsafe import Markup

from warrener.core.errors import ConflictError, NotFoundError
from warrener.formats.sizes import format_size
from warrener.formats.text import decode_text
from warrener_services.gateway.storage.run_reader import FileStart
from warrener_services.gateway.web.documents import (
    STORAGE_SCRIPT,
    get_document_type,
    get_media_type,
    insert_at_start,
    render_markdown,
    resolve_reference,
)
from warrener_services.gateway.web.previews import Preview, preview_file
from warrener_services.gateway.web.run_results import PublishedFile

MAX_EMBEDDED_BYTES = 15_000_000
"""The size of all embedded files. With their encoding, the report is then still small enough for most mail servers."""
_MAX_EMBEDDED_FILES = 200
_TOO_LARGE = f"a report holds up to {_MAX_EMBEDDED_FILES} files with {format_size(MAX_EMBEDDED_BYTES)} in all"
_HTML_REFERENCE = re.compile(
    rb"""(?ix)
    ( \b(?:src|href)=["']? | \burl\(["']? )
    ( (?<=["'])[^"'<>]{1,1000} | [^\s"'()<>]{1,1000} )  # Minified HTML has values without quotes.
    """
)
_CSS_REFERENCE = re.compile(rb"""(?i)(\burl\(["']?)([^"'()<>]{1,1000})""")
_OWN_BASE = b'<base href="about:srcdoc">'
"""Without it, a link to a heading in a frame would refer to the file around the frame."""


@dataclass(frozen=True, slots=True)
class EmbeddedFile:
    """A result in a report.

    Attributes:
        file: Its path and size.
        problem: Why it is only listed.
        is_part: Whether it is a part of a document, such as an image, and is not shown by itself.
        frame: The source of the frame for an HTML document.
        markdown: A rendered Markdown document.
        image_url: The `data:` URL of an image.
        preview: The beginning of a table or text.
        download_url: A `data:` URL that saves the file.
    """

    file: PublishedFile
    problem: str = ""
    is_part: bool = False
    frame: str = ""
    markdown: Markup | None = None
    image_url: str = ""
    preview: Preview | None = None
    download_url: str = ""


def embed_files(files: Sequence[PublishedFile], download: Callable[[str], bytes]) -> list[EmbeddedFile]:
    """Return the files in the same order, with the contents of as many as fit: the first one, and then the smallest."""
    contents: dict[str, bytes] = {}
    problems: dict[str, str] = {}
    remaining_bytes = MAX_EMBEDDED_BYTES
    for file in [*files[:1], *sorted(files[1:], key=lambda file: file.size_bytes)]:
        if file.size_bytes > remaining_bytes or len(contents) == _MAX_EMBEDDED_FILES:
            problems[file.path] = _TOO_LARGE
            continue
        try:
            contents[file.path] = download(file.path)
        except (NotFoundError, ConflictError) as error:
            problems[file.path] = str(error)
        else:
            remaining_bytes -= file.size_bytes
    embedder = _Embedder(contents)
    # Documents come first, because they determine which files are their parts.
    ordered = sorted(files, key=lambda file: get_document_type(file.path) is None)
    embedded = {file: embedder.embed(file) for file in ordered if file.path in contents}
    return [embedded.get(file) or EmbeddedFile(file, problem=problems[file.path]) for file in files]


class _Embedder:
    def __init__(self, contents: Mapping[str, bytes]) -> None:
        self._contents = contents
        self._parts: set[str] = set()
        # Several documents can share a large script, and a hostile one can name it a million times.
        self._remaining_bytes = 2 * MAX_EMBEDDED_BYTES
        self._is_incomplete = False

    def embed(self, file: PublishedFile) -> EmbeddedFile:
        path = file.path
        content = self._contents[path]
        if path in self._parts:
            return EmbeddedFile(file, is_part=True)
        if get_document_type(path) in ("html", "markdown"):
            self._is_incomplete = False
            try:
                document = self._embed_document(file, decode_text(content))
            except OSError as error:
                return EmbeddedFile(file, problem=error.strerror or "")
            return EmbeddedFile(file, problem=_TOO_LARGE) if self._is_incomplete else document
        preview = preview_file(path, FileStart(len(content), "", content))
        if preview.image_type:
            return EmbeddedFile(file, image_url=_build_data_url(preview.image_type, content))
        # With this type, a browser saves the file and never opens it.
        saved = EmbeddedFile(file, download_url=_build_data_url("application/octet-stream", content))
        return replace(saved, preview=preview) if preview.columns or preview.text else saved

    def _embed_document(self, file: PublishedFile, text: str) -> EmbeddedFile:
        if get_document_type(file.path) == "markdown":
            return EmbeddedFile(file, markdown=render_markdown(text, file.path, self._build_part_url, lambda _path: ""))
        html = self._inline_parts(_HTML_REFERENCE, file.path, text.encode())
        return EmbeddedFile(file, frame=insert_at_start(html, _OWN_BASE + STORAGE_SCRIPT).decode())

    def _inline_parts(self, pattern: re.Pattern[bytes], document: str, content: bytes) -> bytes:
        def replace_reference(match: re.Match[bytes]) -> bytes:
            path = resolve_reference(document, match[2].decode(errors="replace"))
            is_nested_style = document.endswith(".css") and path.endswith(".css")  # It could include itself.
            url = "" if is_nested_style else self._build_part_url(path)
            return match[1] + url.encode() if url else match[0]

        return pattern.sub(replace_reference, content)

    def _build_part_url(self, path: str) -> str:
        """Return the `data:` URL of an image, a script, a style sheet or a font, or else an empty string."""
        media_type = get_media_type(path)
        is_part = media_type.startswith("image/") or path.endswith((".js", ".mjs", ".css", ".woff", ".woff2", ".ttf"))
        if not is_part or path not in self._contents:
            return ""
        content = self._contents[path]
        if len(content) > self._remaining_bytes:
            self._is_incomplete = True
            return ""
        self._remaining_bytes -= len(content)
        self._parts.add(path)
        if path.endswith(".css"):
            content = self._inline_parts(_CSS_REFERENCE, path, content)
        return _build_data_url(media_type, content)


def _build_data_url(media_type: str, content: bytes) -> str:
    return f"data:{media_type};base64,{b64encode(content).decode()}"
