"""Tests that the scheduler's lifecycle keeps to the layers that its `__init__.py` lists."""

from __future__ import annotations

import grimp

from warrener_services.scheduler import lifecycle


def test_module_imports_only_earlier_layers() -> None:
    groups = str(lifecycle.__doc__).strip().split("\n\n")[1:]
    layers = {
        f"{lifecycle.__name__}.{line.split()[0].removesuffix('.py').removesuffix('/')}": depth
        for depth, group in enumerate(groups)
        for line in group.splitlines()
    }
    graph = grimp.build_graph("warrener_services", cache_dir=None)
    assert graph.find_children(lifecycle.__name__) == layers.keys()
    for module in layers:
        graph.squash_module(module)  # The imports of a package's modules count as its own.
    upward = [
        (module, imported)
        for module in layers
        for imported in graph.find_modules_directly_imported_by(module) & layers.keys()
        if imported != module and layers[imported] >= layers[module]
    ]
    assert upward == []
