"""Tests that the scheduler's lifecycle stays in a few layers, as its `__init__.py` lists them."""

from __future__ import annotations

import grimp

from warrener_services.scheduler import lifecycle


def test_module_imports_only_earlier_layers() -> None:
    groups = str(lifecycle.__doc__).strip().split("\n\n")[1:]
    layers = {
        f"{lifecycle.__name__}.{line.partition('.py')[0]}": depth
        for depth, group in enumerate(groups)
        for line in group.splitlines()
    }
    graph = grimp.build_graph("warrener_services", cache_dir=None)
    upward = [
        (module, imported)
        for module in layers
        for imported in graph.find_modules_directly_imported_by(module) & layers.keys()
        if layers[imported] >= layers[module]
    ]
    assert graph.find_children(lifecycle.__name__) == layers.keys()
    assert upward == []
    assert len(layers) == 14
    assert len(groups) == 6
