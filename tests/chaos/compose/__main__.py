"""The command `scripts/chaos compose`."""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
from pathlib import Path
from random import SystemRandom

from scripts.orchestrator.history.log import HistoryLog
from tests.chaos.compose.campaign import ComposePlan, run_campaign
from tests.chaos.compose.docker import DockerCompose, StackError


def main() -> int:
    options = _parse_options()
    try:
        return _test(options)
    except StackError as error:
        print(f"chaos: {error}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130


def _test(options: argparse.Namespace) -> int:
    os.environ.setdefault("STACK_PORT", "0")  # Any free port.
    os.environ.setdefault("STACK_BROKER_PORT", "0")
    engine = DockerCompose.detect()
    runs = options.runs or (40 if options.short else 500)
    plan = ComposePlan(
        runs=runs, rate=2.0 if options.short else 1.5, max_faults=6 if options.short else 60,
        timeout_s=150.0 if options.short else 1200.0, short=options.short,
        seed=options.seed if options.seed is not None else SystemRandom().randrange(10**6),
    )  # fmt: skip
    history = HistoryLog(Path(tempfile.mkdtemp(prefix="warrener-stack-")) / "history.jsonl")
    try:
        if engine.compose("up", "--wait"):
            raise StackError("Compose could not start the stack; see its output above")
        code = run_campaign(engine, plan, history).print_report(history.path)
    finally:
        if options.down:
            engine.compose("down", "--remove-orphans", "--volumes")
    print(f"FAILED; repeat with --seed {plan.seed}" if code else "every run is accounted for")
    return code


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="chaos compose",
        description="Submit runs to a separate Compose stack while its containers are killed, paused and disconnected.",
        epilog="Exits with 1 unless both the client and the database saw every run finish once, as expected.",
    )
    parser.add_argument("--runs", type=int, help="the number of runs (default 500, or 40 with --short)")
    parser.add_argument("--seed", type=int, help="the same seed gives the same load and the same faults")
    parser.add_argument("--short", action="store_true", help="run for a minute or two instead of ten")
    parser.add_argument("--down", action="store_true", help="remove the stack and its data afterwards")
    return parser.parse_args()


if __name__ == "__main__":
    sys.exit(main())
