"""What the command prints about objects that Ctrl-C has left half built."""

import sys
from http.client import HTTPResponse

import pytest

from warrener_services.cli.__main__ import _show_unraisable


class Faulty:
    def __del__(self) -> None:
        raise AttributeError("a fault of the user's")


def test_only_a_half_built_file_is_passed_over(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture) -> None:
    monkeypatch.setattr(sys, "unraisablehook", _show_unraisable)
    HTTPResponse.__new__(HTTPResponse)
    assert capsys.readouterr().err == ""
    Faulty()
    assert "a fault of the user's" in capsys.readouterr().err
