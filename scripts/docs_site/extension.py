"""A Sphinx extension that makes a site from pages that are written for GitHub.

It derives the navigation from the links and headings in each README.md, renders Mermaid diagrams, and adds a page for
each file outside docs/ that a page links to.
"""

from __future__ import annotations

import hashlib
import html
import os
import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import mermaidx
from docutils import nodes
from sphinx.application import Sphinx
from sphinx.util import logging

from generators.base import DOCS

_ROOT = DOCS.parent
_LINK = re.compile(r"(?<=\]\()(?!\w+:|#)([^)#\s]+)(#[^)\s]*)?(?=\))")
_CHILD_LINK = re.compile(r"\[([^]\n]+)\]\(([\w-]+(?:/README)?\.md)\)")
_ADOPTED_SECTIONS = {"development": ["Design decisions <../decisions/README.md>"]}
"""The sections that the sidebar shows inside another one, although their directories are beside it."""
_MERMAID = re.compile(r"^```mermaid\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_SCHEME = "repository"
_MAX_SHOWN_BYTES = 200_000
_logger = logging.getLogger(__name__)


def setup(app: Sphinx) -> None:
    """Register the extension's event handlers."""
    linked_files: set[Path] = set()
    app.config.myst_url_schemes = ("http", "https", "mailto", _SCHEME)
    app.connect("source-read", _prepare_page)
    app.connect("doctree-resolved", lambda app, tree, name: linked_files.update(_resolve_file_links(app, tree, name)))
    app.connect("html-collect-pages", lambda app: _iter_file_pages(app, linked_files))
    app.connect("html-page-context", _add_sidebar_groups, priority=900)  # The theme builds the sidebar before this.
    app.connect("build-finished", _write_index)


def _prepare_page(app: Sphinx, name: str, source: list[str]) -> None:
    page, text = DOCS / f"{name}.md", source[0]
    if page.name == "README.md":
        text = _add_navigation(page, text)
    text = _MERMAID.sub(lambda block: _render_diagram(app, name, block[1]), text)
    source[0] = _LINK.sub(lambda link: _mark_file_link(page, link), text)


def _render_diagram(app: Sphinx, name: str, diagram: str) -> str:
    """Write a Mermaid diagram as an SVG file, and return HTML that shows it on the page `name`, and links to it."""
    svg = mermaidx.render(diagram).svg()
    file = Path("_images", f"diagram-{hashlib.sha256(diagram.encode()).hexdigest()[:12]}.svg")
    (app.outdir / file.parent).mkdir(parents=True, exist_ok=True)
    (app.outdir / file).write_text(svg)
    url = os.path.relpath(file, Path(name).parent)
    width = re.findall(r"max-width: (\d+)", svg)[0]  # Otherwise a small diagram would be stretched across the page.
    return f'<p><a href="{url}"><img src="{url}" width="{width}" alt="Diagram"></a></p>'


def _add_navigation(index: Path, text: str) -> str:
    """Add a hidden table of contents with the linked pages of the index's directory, and its subdirectories' indexes.

    Sphinx warns about every page that is in no table of contents, so a page that its index omits fails the build.
    """
    labels = {link: label for label, link in _CHILD_LINK.findall(text) if link != index.name}
    children = [f"{label} <{link}>" for link, label in labels.items()]
    children += _ADOPTED_SECTIONS.get(index.parent.name, [])
    title, _, body = text.partition("\n")
    return "\n".join([title, "", "```{toctree}", ":hidden:", *children, "```", body])


def _add_sidebar_groups(app: Sphinx, name: str, _template: str, context: dict[str, Any], _tree: object) -> None:
    """Insert each `##` heading of a section's index into the sidebar, before the first page that is listed below it.

    Sphinx itself shows the captions of tables of contents only at the top level.
    """
    for index in DOCS.glob("*/README.md"):
        for group in index.read_text().split("\n## ")[1:]:
            if link := _CHILD_LINK.search(group):
                url = app.builder.get_relative_uri(name, f"{index.parent.name}/{link[2].removesuffix('.md')}") or "#"
                heading = f'<li class="sidebar-group">{html.escape(group.splitlines()[0])}</li>'
                before_entry = rf'(?=<li [^>]*><a [^>]*href="{re.escape(url)}")'
                context["furo_navigation_tree"] = re.sub(before_entry, heading, context["furo_navigation_tree"])


def _mark_file_link(page: Path, link: re.Match[str]) -> str:
    """Return the target of a link, with a URL scheme of its own if it is a file or directory outside the site."""
    target = Path(os.path.normpath(page.parent / link[1]))
    if target.is_relative_to(DOCS) or target.suffix in (".png", ".svg"):
        return link[0]
    if not target.exists():
        _logger.warning("%s links to %s, which does not exist", page, link[1])
        return link[0]
    return f"{_SCHEME}:{target.relative_to(_ROOT)}"


def _get_page_name(path: Path) -> str:
    return f"{_SCHEME}/{path.relative_to(_ROOT)}"


def _resolve_file_links(app: Sphinx, tree: nodes.document, name: str) -> Iterator[Path]:
    """Point the links that `_mark_file_link` has marked to the pages of their files, and yield those files."""
    for reference in tree.findall(nodes.reference):
        scheme, _, path = reference.get("refuri", "").partition(":")
        if scheme == _SCHEME:
            reference["refuri"] = app.builder.get_relative_uri(name, _get_page_name(_ROOT / path))
            yield _ROOT / path


def _iter_file_pages(app: Sphinx, linked: set[Path]) -> Iterator[tuple[str, dict[str, Any], str]]:
    """Yield a page for each linked file. The page of a directory shows the files in it."""
    for path in sorted(linked):
        title = html.escape(str(path.relative_to(_ROOT)))
        body = f"<h1>{title}</h1>"
        for file in sorted(path.iterdir()) if path.is_dir() else [path]:
            if file.name.startswith((".", "__pycache__")) and file != path:
                continue
            body += "" if file == path else f"<h2>{html.escape(file.name)}</h2>"
            body += _render_file(app, file)
        yield _get_page_name(path), {"title": title, "body": body}, "page.html"


def _render_file(app: Sphinx, file: Path) -> str:
    if not file.is_file() or file.stat().st_size > _MAX_SHOWN_BYTES or b"\0" in file.read_bytes():
        return "<p>See the repository.</p>"
    language = {".py": "python", ".yaml": "yaml", ".yml": "yaml", ".toml": "toml", ".md": "markdown"}.get(
        file.suffix, "none"
    )
    code = app.builder.highlighter.highlight_block(file.read_text(errors="replace"), language, force=True)
    return f'<div class="highlight-{language}">{code}</div>'


def _write_index(app: Sphinx, error: Exception | None) -> None:
    """Web servers look for index.html, and GitHub for README.md."""
    if error is None:
        shutil.copyfile(app.outdir / "README.html", app.outdir / "index.html")
