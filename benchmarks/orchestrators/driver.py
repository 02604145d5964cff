"""The command `scripts/bench WORKLOAD… [--on SYSTEM]`, which measures one system with the current interpreter."""

from __future__ import annotations

import argparse
import importlib
import json
import os
import signal
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import chdir, contextmanager
from pathlib import Path

from benchmarks.metrics import EXIT_GOAL_MISSED, become_subreaper
from benchmarks.orchestrators.adapters.base import Adapter
from benchmarks.orchestrators.systems import SYSTEMS, System
from benchmarks.orchestrators.workloads import WORKLOADS
from benchmarks.publishing import CHECKOUT
from tests.support.servers.process import install_cleanup_signal_handlers


def main(args: Sequence[str]) -> int:
    options = _parse_options(args)
    install_cleanup_signal_handlers()
    signal.signal(signal.SIGALRM, lambda *_: sys.exit(f"bench: not finished within {options.timeout} s (--timeout)"))
    signal.alarm(options.timeout)
    is_goal_missed = False
    with start_system(SYSTEMS[options.on]) as adapter:
        for name in options.workloads:
            size = options.tasks or WORKLOADS[name].size
            metrics = WORKLOADS[name].measure(adapter, size)
            line = {"bench": name, "on": options.on, "version": adapter.version, "size": size, **metrics}
            print(json.dumps(line), flush=True)
            is_goal_missed |= not metrics.get("met", True)
    return EXIT_GOAL_MISSED if is_goal_missed else 0


@contextmanager
def start_system(system: System) -> Iterator[Adapter]:
    """Run a system in a temporary directory, without the user's settings. This changes the process's environment."""
    become_subreaper()
    with tempfile.TemporaryDirectory(prefix="warrener-bench-") as directory, chdir(directory):
        Path(directory).chmod(0o755)  # The PostgreSQL user must be able to reach its data directory.
        for name in list(os.environ):
            if name.startswith((system.product.upper(), "XDG_", "OTEL_", "PYTHONDONTWRITEBYTECODE")):
                del os.environ[name]
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        os.environ.update(HOME=directory, PATH=path, PYTHONPATH=str(CHECKOUT), NO_PROXY="*", no_proxy="*")
        module = importlib.import_module(f"{__package__}.adapters.{system.product}")
        with getattr(module, system.start)() as adapter:
            yield adapter


def _parse_options(args: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="bench", description="Run workloads, and print a line of JSON for each.")
    parser.add_argument("workloads", nargs="+", choices=WORKLOADS, metavar="WORKLOAD", help=", ".join(WORKLOADS))
    parser.add_argument(
        "--on", choices=[name for name in SYSTEMS if SYSTEMS[name].workloads], default="embedded", metavar="SYSTEM",
        help="embedded: `warrener up` (default); fleet: separate services with RabbitMQ and PostgreSQL",
    )  # fmt: skip
    parser.add_argument("--tasks", type=int, default=0, help="the number of tasks; latency, status: of samples")
    parser.add_argument("--timeout", type=int, default=600, help="abort after this many seconds (default 600)")
    options = parser.parse_args(args)
    if not set(options.workloads) <= set(supported := SYSTEMS[options.on].workloads):
        parser.error(f"--on {options.on} supports only these workloads: {', '.join(supported)}")
    if options.tasks < 0 or options.timeout < 1:
        parser.error("--tasks and --timeout must be positive")
    return options


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
