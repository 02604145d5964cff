"""Tests that a running process is never reported as dead."""

from __future__ import annotations

import os
import resource

import pytest

from warrener.targets.processes import ProcessIdentity, get_boot_id, is_alive
from warrener.targets.runner import read_start_time


def test_is_alive_raises_if_file_descriptors_run_out() -> None:
    me = ProcessIdentity(os.getpid(), read_start_time(os.getpid()), get_boot_id())
    assert is_alive(me)
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    lowest = os.dup(0)
    os.close(lowest)
    # This leaves one descriptor to open the process, but none to read its start time.
    resource.setrlimit(resource.RLIMIT_NOFILE, (lowest + 1, hard))
    try:
        with pytest.raises(OSError, match="Too many open files"):
            is_alive(me)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
