"""Conformance suites for the plug-in interfaces. Each module has a pytest class for a plug-in's tests to subclass."""

from pkgutil import iter_modules

import pytest

# pytest shows the values in a failed assertion only for the modules that it rewrites.
pytest.register_assert_rewrite(*(f"{__name__}.{module.name}" for module in iter_modules(__path__)))
