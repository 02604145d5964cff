"""Tests for the table from which the gateway loads its routes on demand."""

from __future__ import annotations

import pkgutil
import re

import pytest

from warrener_services.gateway import routes


@pytest.mark.sampled
@pytest.mark.parametrize(
    "module", sorted({*routes.ROUTE_MODULES, *(module.name for module in pkgutil.iter_modules(routes.__path__))})
)
def test_every_route_is_found_by_its_path(module: str) -> None:
    for router in routes.load_routers((module,)):
        for route in router.routes:
            path = re.sub(r"{\w+:\w+}", "a[b/c]", route.path)
            assert module in routes.find_route_modules(path), f"add {route.path} to ROUTE_MODULES"
