"""A new server does not compile the templates that an earlier one has compiled."""

from __future__ import annotations

import sys
from pathlib import Path
from unittest.mock import patch

import pytest
from jinja2 import DictLoader, Environment

from warrener_services.gateway.web.rendering import get_environment
from warrener_services.gateway.web.template_cache import TemplateCache


@pytest.fixture(autouse=True)
def write_bytecode(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "dont_write_bytecode", False)


def count_compilations(directory: Path, text: str = "first") -> int:
    """Render a template in a new environment, and return how often it was compiled."""
    environment = Environment(loader=DictLoader({"t": text}), bytecode_cache=TemplateCache(directory), autoescape=True)
    with patch.object(environment, "compile", wraps=environment.compile) as compile_template:
        assert environment.get_template("t").render() == text
    return compile_template.call_count


def test_template_is_compiled_again_only_if_it_has_changed_or_its_file_is_damaged(tmp_path: Path) -> None:
    assert isinstance(get_environment().bytecode_cache, TemplateCache)
    assert [count_compilations(tmp_path, text) for text in ("second", "second", "first", "first")] == [1, 0, 1, 0]
    (file,) = tmp_path.glob("template-*")
    file.write_bytes(file.read_bytes()[:20])
    assert [count_compilations(tmp_path) for _ in range(2)] == [1, 0]


def test_templates_work_without_a_writable_directory(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    assert [count_compilations(tmp_path / "file" / "cache") for _ in range(2)] == [1, 1]
