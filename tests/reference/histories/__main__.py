"""The command `python -m tests.reference.histories`."""

from __future__ import annotations

import argparse
import sys
import time
from collections import Counter

from tests.reference.files.installation import Installation, Options
from tests.reference.histories.history import REFUSED_WITH_OLD_OUTPUTS, STEPS_WITH_OLD_OUTPUTS, History
from tests.reference.histories.snakemake_runner import SnakemakeRunner
from tests.support.isolation import isolate_process
from tests.support.servers.process import install_cleanup_signal_handlers


def main() -> int:
    arguments = _parse_arguments()
    seeds = [seed for each in arguments.seeds for seed in each]
    options = Options(python=arguments.python, env=dict(entry.split("=", 1) for entry in arguments.env))
    isolate_process()
    install_cleanup_signal_handlers()
    violations: Counter[str] = Counter()
    counts: Counter[str] = Counter()
    with Installation(options) as installation, SnakemakeRunner(installation.directory, options.timeout_s) as snakemake:
        try:
            for seed in seeds:
                history, started_s = History(seed, installation, snakemake), time.monotonic()
                description = history.pipeline.describe()
                history.run()
                counts.update(history.counts + Counter(["histories"]))
                kinds = dict(reversed(history.violations))
                violations.update(kinds.keys())
                if arguments.verbose:
                    _print("\n".join(history.log))
                steps = ", ".join(line[3:] for line in history.log if line.startswith("-- "))
                _print(
                    f"seed {seed} ({time.monotonic() - started_s:.0f} s; {description}; {steps}): {[*kinds] or 'ok'}"
                )
                if kinds:
                    installation.keeps_files = True
                    (log := history.directory / "log").write_text("\n".join(history.log))
                    _print(
                        "".join(f"  {kind}: {text.strip()[-600:]}\n" for kind, text in kinds.items()) + f"  see {log}"
                    )
        finally:
            _print_summary(counts, violations)
    return 1 if violations else 0


def _print_summary(counts: Counter[str], violations: Counter[str]) -> None:
    for name, count in sorted(counts.items()):
        _print(f"{count:6} {name}")
    share = counts[REFUSED_WITH_OLD_OUTPUTS] / max(counts[STEPS_WITH_OLD_OUTPUTS], 1)
    found = ", ".join(f"{count} with {kind}" for kind, count in sorted(violations.items())) or "no violations"
    _print(f"{counts['histories']} histories: {found}; with `old_outputs` set, {share:.1%} of the steps were refused")


def _parse_seeds(text: str) -> range:
    first, _, last = text.partition("-")
    return range(int(first), int(last or first) + 1)


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m tests.reference.histories",
        description="Apply generated histories to Warrener and to Snakemake, and compare both with bash.",
    )
    add = parser.add_argument
    add(
        "seeds",
        nargs="+",
        type=_parse_seeds,
        help="seeds and inclusive ranges, such as 7 or 0-119; every sixth has a kill -9",
    )
    add("--python", default=sys.executable, help="test the `warrener` command of this interpreter")
    add("--env", action="append", default=[], metavar="NAME=VALUE", help="set a variable for Warrener")
    add("--verbose", "-v", action="store_true", help="print every step, and the output of every command")
    return parser.parse_args()


def _print(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())
