"""Tests for finding and loading plug-ins."""

from __future__ import annotations

from collections import OrderedDict

import pytest

from tests.support.plugins import register_plugin
from warrener.plugins import PluginError, PluginGroup

MAPPINGS = PluginGroup("warrener.test_mappings", "mapping", dict)


def test_broken_plugin_does_not_affect_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    register_plugin(monkeypatch, MAPPINGS.group, "ordered", "collections:OrderedDict")
    register_plugin(monkeypatch, MAPPINGS.group, "broken", "no_such_module:Mapping")
    assert MAPPINGS.list_names() == ["broken", "ordered"]
    assert MAPPINGS.load("ordered") is OrderedDict


@pytest.mark.parametrize(
    ("references", "message"),
    [
        ([], r"No mapping named 'one' is installed \(installed: none\)"),
        (["collections:OrderedDict", "collections:Counter"], "Several packages provide the mapping 'one'"),
        (["no_such_module:Mapping"], "cannot be imported from no_such_module:Mapping .ModuleNotFoundError"),
        (["collections:deque"], "is not a subclass of builtins.dict"),
        (["collections:namedtuple"], "is not a subclass of builtins.dict"),
    ],
)
def test_unusable_plugin_is_reported(monkeypatch: pytest.MonkeyPatch, references: list[str], message: str) -> None:
    for reference in references:
        register_plugin(monkeypatch, MAPPINGS.group, "one", reference)
    with pytest.raises(PluginError, match=message):
        MAPPINGS.load("one")
