"""Conformance suites for plug-ins, as pytest classes. See docs/plugins.md."""

import pytest

# Makes pytest show the compared values when an assertion in a suite fails.
pytest.register_assert_rewrite(f"{__name__}.targets")
