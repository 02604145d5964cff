"""Provides the executor `warrener-run` to a Snakemake whose Python need not have Warrener.

Snakemake finds this package on `PYTHONPATH`, and imports it before it reads the Snakefile.
"""

import os
import sys

sys.path.insert(0, os.path.abspath(os.path.join(__file__, *[os.pardir] * 6)))
try:
    from warrener.sdk.snakefile.executor import Executor, common_settings, connect
finally:
    del sys.path[0]

connect()

__all__ = ["Executor", "common_settings"]
