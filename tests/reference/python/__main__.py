"""The command `python -m tests.reference.python`."""

from __future__ import annotations

import argparse
import dataclasses
import shutil
import signal
import sys
import tempfile
import textwrap
from collections import Counter
from pathlib import Path

from tests.reference.python.campaign import Campaign
from tests.reference.python.project_campaign import Case, Mode, ProjectCampaign
from tests.reference.python.project_comparison import Outcome, Verdict


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.reference.python", description="Compare generated workflows with plain Python."
    )
    parser.add_argument("seeds", help="a seed or an inclusive range, such as 7 or 0-299")
    parser.add_argument("--mode", type=Mode, choices=list(Mode), help="what happens to each project; default: by seed")
    parser.add_argument("--limits", choices=["normal", "low"], help="Warrener's sizes and durations; default: by seed")
    parser.add_argument("--jobs", type=int, default=3, help="the number of projects that run at once")
    parser.add_argument("--keep", action="store_true", help="keep the directory even if nothing is wrong")
    parser.add_argument("--packages", action="store_true", help="check changed arguments, requests and edits instead")
    parser.add_argument("--control-flow", action="store_true", help="check programs with nested control flow instead")
    parser.add_argument("--kills", action="store_true", help="with --control-flow, kill the server and the functions")
    arguments = parser.parse_args()
    if arguments.packages and arguments.mode not in (None, Mode.ONCE, Mode.TWICE):
        parser.error("with --packages, the mode must be once or twice")
    # A command in the background ignores SIGINT, and the scripts would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    first, _, last = arguments.seeds.partition("-")
    seeds = range(int(first), int(last or first) + 1)
    directory = Path(tempfile.mkdtemp())
    if arguments.control_flow:
        failures = _check_control_flow(directory, seeds, kills=arguments.kills)
    else:
        usual_cases = map(Case.for_package if arguments.packages else Case.from_seed, seeds)
        cases = [_adjust_case(case, arguments.mode, arguments.limits) for case in usual_cases]
        failures = _check_projects(directory, cases, arguments.jobs)
    if failures or arguments.keep:
        _say(f"The programs and the server's state are in {directory}")
    else:
        shutil.rmtree(directory)
    return 1 if failures else 0


def _check_control_flow(directory: Path, seeds: range, *, kills: bool) -> int:
    failures = 0
    campaign = Campaign(directory, kills=kills)
    with campaign.start():
        for start in range(0, len(seeds), 5):
            for problem in campaign.check(seeds[start : start + 5]):
                failures += 1
                _say(problem[:2_000])
    _say(f"{len(seeds)} programs, {failures} wrong: {dict(campaign.counts)}")
    return failures


def _adjust_case(case: Case, mode: Mode | None, limits: str | None) -> Case:
    if limits is not None:
        case = dataclasses.replace(case, has_low_limits=limits == "low")
    return dataclasses.replace(case, mode=mode or case.mode)


def _check_projects(directory: Path, cases: list[Case], jobs: int) -> int:
    _say(f"Working in {directory}")
    campaign = ProjectCampaign(directory)
    outcomes: dict[Case, Outcome] = {}
    for case, outcome in campaign.check(cases, jobs=jobs):
        outcomes[case] = outcome
        _say(f"[{len(outcomes)}/{len(cases)}] {case.name}: {outcome.verdict} {outcome.reason}")
        if outcome.verdict is Verdict.WRONG or len(cases) == 1:
            _say(textwrap.indent(outcome.details[:1_500], "    "))
    _summarize(outcomes)
    _say(f"Counts: {dict(campaign.counts)}")
    if campaign.missing_limits:
        _say(f"These limits no longer exist: {', '.join(campaign.missing_limits)}")
    return sum(outcome.verdict is Verdict.WRONG for outcome in outcomes.values())


def _summarize(outcomes: dict[Case, Outcome]) -> None:
    rows = {str(mode): [case for case in outcomes if case.mode is mode] for mode in Mode}
    rows["low limits"] = [case for case in outcomes if case.has_low_limits]
    rows["all"] = list(outcomes)
    _say("\n" + " " * 14 + "".join(f"{verdict:>10}" for verdict in Verdict) + "  refused %")
    for label, cases in rows.items():
        counts = Counter(outcomes[case].verdict for case in cases)
        share = counts[Verdict.REFUSED] / max(len(cases), 1)
        _say(f"{label:14}" + "".join(f"{counts[verdict]:10}" for verdict in Verdict) + f"{share:11.1%}")
    seeds: dict[str, list[int]] = {}
    for case, outcome in outcomes.items():
        if outcome.verdict is not Verdict.EQUAL:
            seeds.setdefault(f"{outcome.verdict}, {case.mode}: {outcome.reason}", []).append(case.seed)
    for reason in sorted(seeds):
        _say(f"{len(seeds[reason]):4} {reason} {seeds[reason]}")


def _say(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())
