"""The command `python -m tests.reference.files`."""

from __future__ import annotations

import argparse
import os
import sys
import time
from collections import Counter
from pathlib import Path

from tests.reference.files.installation import SERVERS, Installation, Options
from tests.reference.files.scenario import Scenario, ViolationError
from tests.support.isolation import isolate_process
from tests.support.servers.process import install_cleanup_signal_handlers


def main() -> int:
    arguments = vars(_parse_arguments())
    seeds = [seed for each in arguments.pop("seeds") for seed in each]
    is_verbose = arguments.pop("verbose")
    arguments["env"] = dict(entry.split("=", 1) for entry in arguments["env"])
    is_switchable = arguments["server"] != "bucket" and arguments["python"] == sys.executable
    arguments["as_ordinary_user"] &= is_switchable and os.geteuid() == 0
    isolate_process()
    install_cleanup_signal_handlers()
    violations: Counter[str] = Counter()
    counts: Counter[str] = Counter()
    with Installation(Options(**arguments)) as installation:
        for seed in seeds:
            scenario, started_s, result = Scenario(seed, installation), time.monotonic(), "ok"
            try:
                scenario.run()
            except ViolationError as violation:
                violations[violation.kind] += 1
                installation.keeps_files = True
                (log := scenario.directory / "log").write_text("\n".join([*scenario.log, f"{violation}\n"]))
                result = f"{str(violation).strip()[:900]}\n  see {log}"
            counts += scenario.counts
            if is_verbose:
                _print("\n".join(scenario.log))
            steps = ", ".join(line[3:] for line in scenario.log if line.startswith("-- "))
            _print(f"seed {seed} ({time.monotonic() - started_s:.0f} s; {steps}): {result}")
    _print("actions: " + ", ".join(f"{name} {count}" for name, count in sorted(counts.items())))
    cpu_s = sum(os.times()[:4])
    _print(f"{len(seeds)} projects: {violations.total()} violations {dict(violations) or ''}")
    _print(f"{cpu_s:.0f} s of CPU, without detached processes such as embedded servers")
    return 1 if violations else 0


def _parse_seeds(text: str) -> range:
    first, _, last = text.partition("-")
    return range(int(first), int(last or first) + 1)


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m tests.reference.files", description="Run generated projects, and compare them with plain bash."
    )
    add = parser.add_argument
    add("seeds", nargs="+", type=_parse_seeds, help="seeds and inclusive ranges, such as 7 or 0-299")
    add("--server", choices=SERVERS, default="up", help="`remote` needs a token, and `bucket` is a fleet with MinIO")
    add("--target", default="", help="ssh, slurm or slurm+ssh for private servers, or any target of `warrener run`")
    add("--gateway", default="", metavar="URL", help="use an existing gateway; give its token with --env")
    add("--profile", default="", help="a profile of the file in --config")
    add("--config", type=lambda path: path and Path(path).read_text(), default="", help="the projects' warrener.toml")
    add("--env", action="append", default=[], metavar="NAME=VALUE", help="set a variable for commands and servers")
    add("--root", dest="as_ordinary_user", action="store_false", help="do not switch to an account without privileges")
    add("--no-switches", dest="has_switches", action="store_false", help="for jobs that cannot see this host's /tmp")
    add("--python", default=sys.executable, help="test the Warrener of this interpreter")
    add("--timeout", dest="timeout_s", type=float, default=Options.timeout_s, help="seconds for each command")
    add("--verbose", "-v", action="store_true", help="print every action, and the output of every command")
    return parser.parse_args()


def _print(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())
