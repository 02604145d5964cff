"""Runs scripts in a copy of the Django site in `tests/e2e/django/project`."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import textwrap
from pathlib import Path
from typing import Any

from tests.support.terminal import Terminal

ROOT = Path(__file__).parents[2]
WORKER = "warrener_plugins.django.worker"
PRELUDE = """
import asyncio, datetime, json, pathlib
from datetime import timedelta
from functools import partial

import django
import pytest

django.setup()

from django.db import transaction
from django.tasks import default_task_backend as backend, exceptions
from django.utils import timezone

from lab import jobs, tasks
from lab.models import Sample
from tests.support.waiting import wait_until_sync
import warrener
from warrener import Client


def wait(result, condition=lambda result: result.is_finished):
    wait_until_sync(lambda: result.refresh() or condition(result))
    return result


def show(*values):
    print(json.dumps(values))
"""


def create_project(directory: Path, **settings: str) -> Terminal:
    shutil.copytree(ROOT / "tests/e2e/django/project", directory, dirs_exist_ok=True)
    return Terminal.create(directory, DJANGO_SETTINGS_MODULE="portal.settings", PYTHONPATH=str(ROOT), **settings)


def run_script(terminal: Terminal, script: str) -> Any:
    """Run a script in the project, and return the values that it has passed to `show`."""
    done = subprocess.run(
        [sys.executable, "-c", PRELUDE + textwrap.dedent(script)], cwd=terminal.directory, env=terminal.environment,
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)
