"""The cache for the bytecode of dataclasses and annotations."""

from __future__ import annotations

import dataclasses
import sys
from pathlib import Path

import pytest

from warrener_services.cli import generated_code


def test_cached_code_is_reused_without_the_values_of_its_first_class(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def describe(default: int) -> str:
        with generated_code.speed_up_imports("test"):
            return repr(dataclasses.make_dataclass("Point", [("x", int, default)], frozen=True)())

    (file := tmp_path / "cache").write_bytes(b"damaged")
    monkeypatch.setattr(generated_code, "cache_from_source", lambda _: file)
    monkeypatch.setattr(sys, "dont_write_bytecode", False)
    assert describe(1) == "Point(x=1)"
    assert b"__init__" in file.read_bytes()
    monkeypatch.setattr(generated_code, "compile", None, raising=False)
    assert describe(2) == "Point(x=2)"
    assert not hasattr(dataclasses, "exec")
