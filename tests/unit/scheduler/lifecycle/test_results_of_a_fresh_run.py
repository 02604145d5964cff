"""Tests that generated tasks of an earlier execution do not change a run's result."""

from __future__ import annotations
