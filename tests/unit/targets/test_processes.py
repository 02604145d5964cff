"""A process that lives is never taken for gone."""

from __future__ import annotations

import os
import resource

import pytest

from warrener.targets.processes import Process, boot, lives
from warrener.targets.runner import started_at


def test_a_process_is_not_gone_because_descriptors_run_out() -> None:
    me = Process(os.getpid(), started_at(os.getpid()), boot())
    assert lives(me)
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    lowest = os.dup(0)
    os.close(lowest)
    resource.setrlimit(resource.RLIMIT_NOFILE, (lowest + 1, hard))  # enough for the process, and not for its start time
    try:
        with pytest.raises(OSError, match="Too many open files"):
            lives(me)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
