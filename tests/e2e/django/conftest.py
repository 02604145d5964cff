from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.django_site import WORKER, create_project, run_script
from tests.support.terminal import Terminal


@pytest.fixture(scope="session")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Terminal]:
    """Provide a project whose queues `default` and `mail` have a worker with one slot. `idle` has none."""
    terminal = create_project(tmp_path_factory.mktemp("django"))
    run_script(terminal, "django.core.management.call_command('migrate', run_syncdb=True, verbosity=0); show()")
    with terminal.run_up("--slots", "1", f"--app={WORKER}:default", f"--app={WORKER}:mail"):
        yield terminal
