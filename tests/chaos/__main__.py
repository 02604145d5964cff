"""The command `scripts/chaos`."""

from __future__ import annotations

import argparse
import asyncio
import shutil
import sys
import tempfile
from pathlib import Path

from tests.chaos.campaign import Options, carry_out
from tests.chaos.campaigns import duplicate_jobs, failover, remote_site, shared_resources, slurm
from tests.chaos.plans import PLANS
from tests.support.history.checker import check
from tests.support.servers.process import FleetError
from tests.support.servers.virtual_hosts import isolated
from warrener.runtime.logs import configure_logs

_OF_THEIR_OWN = {
    "batch": (slurm.carry_out, slurm.WHAT, slurm.MINUTES),
    "doubles": (duplicate_jobs.carry_out, duplicate_jobs.WHAT, duplicate_jobs.MINUTES),
    "sharing": (shared_resources.carry_out, shared_resources.WHAT, shared_resources.MINUTES),
    "keepers": (failover.carry_out, failover.WHAT, failover.MINUTES),
    "sites": (remote_site.carry_out, remote_site.WHAT, remote_site.MINUTES),
}
"""The campaigns with a deployment of their own."""


def main() -> int:
    options = _options()
    if options.campaign == "check":
        return check(options.file).say(options.file)
    try:
        isolated("tests.chaos")
    except FleetError as error:
        print(f"chaos: {error}", file=sys.stderr)
        return 2
    return _campaign(options)


def _campaign(options: argparse.Namespace) -> int:
    configure_logs("error")
    folder = options.folder or Path(tempfile.mkdtemp(prefix=f"warrener-chaos-{options.campaign}-"))
    print(f"chaos {options.campaign}, seed {options.seed}; history and logs in {folder}", file=sys.stderr, flush=True)
    told = Options(
        seed=options.seed, trials=options.trials, short=options.short, minutes=options.minutes,
        lease_s=options.lease, serf=not options.without_serf,
    )  # fmt: skip
    try:
        campaign = (
            _OF_THEIR_OWN[options.campaign][0](folder, told)
            if options.campaign in _OF_THEIR_OWN
            else carry_out(options.campaign, PLANS[options.campaign], folder, told)
        )
        verdict = asyncio.run(campaign)
    except KeyboardInterrupt:
        print(f"chaos: stopped; nothing was audited. The history so far is in {folder}", file=sys.stderr)
        return 130
    except FleetError as error:
        print(f"chaos: {error}", file=sys.stderr)
        return 2
    for server in ("rabbitmq", "postgresql"):
        shutil.rmtree(folder / server, ignore_errors=True)  # large, and all that counts is in the history
    return verdict.say(folder / "history.jsonl")


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="chaos",
        description="Break a fleet on several hosts (network namespaces) on purpose, under load, and check that it"
        " keeps its promises. Needs root.",
        epilog="Ends with a table (on standard error) and one line of JSON; non-zero when anything was lost, doubled,"
        " stuck, unexpected or late. The same seed gives the same load and the same faults; when they hit depends on"
        " the machine.",
    )
    campaigns = parser.add_subparsers(dest="campaign", required=True, metavar="campaign")
    whats = {name: (plan.what, plan.minutes) for name, plan in PLANS.items()}
    whats |= {name: (what, minutes) for name, (_, what, minutes) in _OF_THEIR_OWN.items()}
    for name, (what, minutes) in whats.items():
        one = campaigns.add_parser(name, help=f"{what} (about {minutes:g} min)", description=what)
        one.add_argument("--trials", type=int, help="how many; each campaign has its own default")
        one.add_argument("--seed", type=int, default=1, help="of load and faults (default 1)")
        one.add_argument("--short", action="store_true", help="a few trials, to see that all of it works")
        one.add_argument(
            "--folder", type=Path, help="for history and logs; default: a new one below the temporary folder"
        )
        one.add_argument("--minutes", type=float, default=5.0, help="how long `mixed` goes on (default 5)")
        one.add_argument("--lease", type=float, help="seconds of the leases in `freezes` (default 3)")
        one.add_argument("--without-serf", action="store_true", help="no gossip at all: leases alone tell")
    checked = campaigns.add_parser("check", help="read a history and judge it again")
    checked.add_argument("file", type=Path)
    return parser.parse_args()


if __name__ == "__main__":
    sys.exit(main())
