"""Checks for import cycles between modules, including the packages that the import-linter contract exempts."""

from __future__ import annotations

from graphlib import TopologicalSorter

import grimp


def test_no_module_is_part_of_an_import_cycle() -> None:
    graph = grimp.build_graph("warrener", "warrener_services", "warrener_plugins", cache_dir=None)
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}
    TopologicalSorter(imports).prepare()  # Raises CycleError, which lists the modules of a cycle.
