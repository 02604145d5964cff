"""Provides `snakemake --executor warrener`. Snakemake finds its plug-ins by the names of top-level packages."""

from importlib.util import find_spec

if find_spec("snakemake_interface_executor_plugins") is None:
    raise ImportError("the Snakemake executor needs an extra; run: pip install 'warrener[snakemake]'")

from warrener_plugins.snakemake.executor import Executor, ExecutorSettings, common_settings

__all__ = ["Executor", "ExecutorSettings", "common_settings"]
