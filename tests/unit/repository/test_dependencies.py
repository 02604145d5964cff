"""Tests that `pyproject.toml` declares every package that the product imports."""

from __future__ import annotations

import re
import sys
import tomllib
from importlib.metadata import packages_distributions
from pathlib import Path

import grimp  # The import graph library on which import-linter is built.
import pytest

OWN_PACKAGES = ("warrener", "warrener_services", "warrener_plugins", "snakemake_executor_plugin_warrener")
"""Our modules that a job's runner imports by their file names, because Warrener is not installed where it runs."""


def get_name(requirement: str) -> str:
    """Return the normalized name of the distribution in a requirement, such as `aio-pika` for `aio_pika>=10`."""
    return re.split(r"[^\w.-]", requirement)[0].lower().replace("_", "-")


@pytest.mark.expensive
def test_every_imported_package_is_declared() -> None:
    project = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text())["project"]
    groups = [project["dependencies"], *project["optional-dependencies"].values()]
    declared = {get_name(requirement) for group in groups for requirement in group}
    graph = grimp.build_graph(*OWN_PACKAGES, include_external_packages=True, cache_dir=None)
    # The environment of a job provides what executes its notebook.
    for name in ("warrener_notebook", "warrener_parameters", "warrener_kernel"):
        graph.remove_module(f"warrener_services.job_submission.kinds.script_support.{name}")
    graph.remove_module("typing_extensions")  # Only type checkers import it, and they bring it along.
    graph.remove_module("warrener.sdk.snakefile.adaptation")  # Only Snakemake itself imports it.
    imported = {module.partition(".")[0] for module in graph.modules if graph.find_modules_that_directly_import(module)}
    third_party = imported - sys.stdlib_module_names - {*OWN_PACKAGES} - {"annotationlib"}  # From Python 3.14.
    providers = packages_distributions()
    undeclared = {name for name in third_party if declared.isdisjoint(map(get_name, providers.get(name, [name])))}
    assert "fastapi" in third_party
    assert undeclared == set()
