"""Prints what the local server creates before it can run a first job, which takes most of the time of a cold start.

python -m benchmarks.costs.cold_start
"""

from __future__ import annotations

import gc
import json
import sys
from dataclasses import is_dataclass
from importlib import import_module

BUDGET = {"own_modules": 808, "other_modules": 871, "dataclasses": 289, "built_models": 25}
"""The highest counts that the tests accept. The rule for `figures.BUDGETS` applies."""


def count_start() -> dict[str, int]:
    """Import what the server imports, and count the result. The process must be new."""
    import_module("warrener_services.cli.launch.up.main")
    import_module("warrener_services.gateway.__main__")
    import_module("warrener_services.cli.launch.up.services").import_services()
    gc.unfreeze()
    classes = [one for one in gc.get_objects() if isinstance(one, type) and str(one.__module__).startswith("warrener")]
    own_modules = sum(name.startswith("warrener") for name in sys.modules)
    return {
        "own_modules": own_modules,
        "other_modules": len(sys.modules) - own_modules,
        "dataclasses": len({(one.__module__, one.__qualname__) for one in classes if is_dataclass(one)}),
        "built_models": sum(vars(one).get("__pydantic_complete__", False) for one in classes),
    }


if __name__ == "__main__":
    print(json.dumps(count_start()))
