"""Builds Jupyter notebooks."""

from __future__ import annotations

import json
from typing import Any


def code_cell(source: str, *tags: str) -> dict[str, Any]:
    return {"cell_type": "code", "metadata": {"tags": tags}, "source": source, "outputs": [], "execution_count": None}


def format_notebook(*cells: object, language: str = "python") -> str:
    """Return the text of a notebook whose kernel exists only on its author's machine. A string is a code cell."""
    kernel = {"name": "authors-own", "display_name": "Mine", "language": language}
    listed = [code_cell(cell) if isinstance(cell, str) else cell for cell in cells]
    return json.dumps({"nbformat": 4, "nbformat_minor": 4, "metadata": {"kernelspec": kernel}, "cells": listed})
