"""Builds the documentation site without a network, and checks the result."""

from __future__ import annotations

import html
import os
import re
import subprocess
import sys
from pathlib import Path
from urllib.parse import unquote, urlsplit

import pytest
import typer

import warrener
from generators.man_page import iter_commands
from tests.support.doc_examples import DOCS
from warrener.workflows.spec.json_schema import build_json_schema
from warrener_services.cli.__main__ import app
from warrener_services.gateway.app import build_openapi_document


def list_broken_links(pages: dict[Path, str]) -> list[str]:
    """Return the links to missing files or anchors, and the resources that would be loaded from other servers."""
    anchors = {path: set(re.findall(r'\bid="([^"]*)"', text)) for path, text in pages.items()}
    broken = []
    for path, text in pages.items():
        for tag, link in set(re.findall(r'<(a|img|link|script)\b[^>]*?\b(?:href|src)="([^"]*)"', text)):
            url = urlsplit(html.unescape(link))
            target = Path(os.path.normpath(path.parent / unquote(url.path))) if url.path else path
            if url.scheme or url.netloc:
                is_valid = tag == "a" and url.scheme in ("http", "https", "mailto")
            elif target in anchors:
                is_valid = not url.fragment or unquote(url.fragment) in anchors[target]
            else:
                is_valid = target.is_file()
            broken += [] if is_valid else [f"{path.name}: {link}"]
    return broken


def list_undocumented(site: Path) -> list[str]:
    """Return the commands, options, fields, Python names and endpoints that their generated page lacks."""
    schema, commands = build_json_schema(), dict(iter_commands("warrener", typer.main.get_command(app)))
    forms = [schema, *(form for model in schema["$defs"].values() for form in model.get("anyOf", [model]))]
    options = [option for command in commands.values() for param in command.params for option in param.opts]
    paths = build_openapi_document()["paths"]
    expected = {
        "cli": [*commands, *(option for option in options if option.startswith("-"))],
        "yaml": [name for form in forms for name in form.get("properties", ())],
        "python-api": warrener.__all__,
        "rest-api": [f"{method.upper()} {path}" for path, methods in paths.items() for method in methods],
    }
    pages = {name: html.unescape((site / f"reference/{name}.html").read_text()) for name in expected}
    return [f"{page}: {name}" for page, names in expected.items() for name in names if name not in pages[page]]


@pytest.mark.slow
def test_site_builds_without_warnings_and_is_complete(tmp_path: Path) -> None:
    """One test makes all of these checks, because the build is expensive."""
    command = [sys.executable, "-m", "sphinx", "--quiet", "--fail-on-warning", DOCS, tmp_path]
    built = subprocess.run(command, capture_output=True, text=True, check=False)
    assert built.returncode == 0, built.stderr

    pages = {path: path.read_text() for path in tmp_path.rglob("*.html") if "_downloads" not in path.parts}
    assert list_broken_links(pages) == []
    sources = [page.relative_to(DOCS).with_suffix(".html") for page in DOCS.rglob("*.md") if page != DOCS / "README.md"]
    assert [page for page in sources if f'href="{page}"' not in pages[tmp_path / "index.html"]] == [], (
        "not in the sidebar"
    )
    assert list_undocumented(tmp_path) == []
    groups = dict(re.findall(r'"sidebar-group">(.*?)</li>.*?href="(.*?)"', pages[tmp_path / "how-to/web-ui.html"]))
    assert (groups["Writing workflows"], groups["Running workflows"]) == ("sweep-parameters.html", "#")
    [diagram] = re.findall(r'src="\.\./(_images/diagram-.*?)"', pages[tmp_path / "development/architecture.html"])
    assert ">services/scheduler<" in (tmp_path / diagram).read_text()


def test_link_check_finds_missing_pages_anchors_and_remote_resources(tmp_path: Path) -> None:
    links = ["b.html#here", "#top", "https://example.org", "b.html#gone", "c.html"]
    page = "".join(f'<a id="top" href="{link}">' for link in links) + '<script src="https://example.org/a.js">'
    broken = list_broken_links({tmp_path / "a.html": page, tmp_path / "b.html": '<p id="here">'})
    assert sorted(broken) == ["a.html: b.html#gone", "a.html: c.html", "a.html: https://example.org/a.js"]
