"""The command `scripts/chaos`."""

from __future__ import annotations

import argparse
import asyncio
import shutil
import sys
import tempfile
from pathlib import Path

from scripts.orchestrator.history.checker import check_history
from tests.chaos.campaign import CampaignOptions, run_campaign
from tests.chaos.campaigns import (
    containers,
    duplicate_jobs,
    failover,
    kubernetes,
    pools,
    remote_site,
    shared_resources,
    slurm,
    wan,
)
from tests.chaos.plans import PLANS
from tests.support.servers.process import ServerError, install_cleanup_signal_handlers
from tests.support.servers.virtual_hosts import reexec_in_namespaces
from warrener.runtime.logs import configure_logs

_STANDALONE_CAMPAIGNS = {
    "batch": (slurm.run_campaign, slurm.DESCRIPTION, slurm.MINUTES),
    "containers": (containers.run_campaign, containers.DESCRIPTION, containers.MINUTES),
    "duplicates": (duplicate_jobs.run_campaign, duplicate_jobs.DESCRIPTION, duplicate_jobs.MINUTES),
    "kubernetes": (kubernetes.run_campaign, kubernetes.DESCRIPTION, kubernetes.MINUTES),
    "pools": (pools.run_campaign, pools.DESCRIPTION, pools.MINUTES),
    "sharing": (shared_resources.run_campaign, shared_resources.DESCRIPTION, shared_resources.MINUTES),
    "failover": (failover.run_campaign, failover.DESCRIPTION, failover.MINUTES),
    "sites": (remote_site.run_campaign, remote_site.DESCRIPTION, remote_site.MINUTES),
    "wan": (wan.run_campaign, wan.DESCRIPTION, wan.MINUTES),
}
"""The campaigns that start their own installation instead of using a `CampaignPlan`."""


def main() -> int:
    options = _parse_options()
    if options.campaign == "check":
        return check_history(options.file).print_report(options.file)
    if options.campaign == "kubernetes":  # The cluster has its own namespaces.
        install_cleanup_signal_handlers()
        return _run_campaign(options)
    try:
        reexec_in_namespaces("tests.chaos")
    except ServerError as error:
        print(f"chaos: {error}", file=sys.stderr)
        return 2
    return _run_campaign(options)


def _run_campaign(options: argparse.Namespace) -> int:
    configure_logs("error")
    directory = options.dir or Path(tempfile.mkdtemp(prefix=f"warrener-chaos-{options.campaign}-"))
    print(
        f"chaos {options.campaign}, seed {options.seed}; history and logs in {directory}", file=sys.stderr, flush=True
    )
    campaign_options = CampaignOptions(
        seed=options.seed, trials=options.trials, short=options.short, minutes=options.minutes,
        lease_s=options.lease, serf=not options.without_serf,
    )  # fmt: skip
    try:
        campaign = (
            _STANDALONE_CAMPAIGNS[options.campaign][0](directory, campaign_options)
            if options.campaign in _STANDALONE_CAMPAIGNS
            else run_campaign(options.campaign, PLANS[options.campaign], directory, campaign_options)
        )
        report = asyncio.run(campaign)
    except KeyboardInterrupt:
        print(f"chaos: interrupted before the audit. The history so far is in {directory}", file=sys.stderr)
        return 130
    except ServerError as error:
        print(f"chaos: {error}", file=sys.stderr)
        return 2
    for server in ("rabbitmq", "postgresql"):
        # The servers' data is large, and the history has everything that matters.
        shutil.rmtree(directory / server, ignore_errors=True)
    return report.print_report(directory / "history.jsonl")


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="chaos",
        description="Inject faults into a fleet on virtual hosts (network namespaces) under load, and check that its"
        " guarantees hold. Requires root. `chaos compose` does the same to the containers of the Compose stack.",
        epilog="Prints a table to standard error and one line of JSON to standard output. The exit code is non-zero if"
        " anything was lost, duplicated, stuck, unexpected, or later than a guarantee allows. Other times are only"
        " reported. "
        "The same seed gives the same load and the same faults,"
        " but their timing depends on the machine.",
    )
    campaigns = parser.add_subparsers(dest="campaign", required=True, metavar="campaign")
    descriptions = {name: (plan.description, plan.minutes) for name, plan in PLANS.items()}
    descriptions |= {name: (description, minutes) for name, (_, description, minutes) in _STANDALONE_CAMPAIGNS.items()}
    for name, (description, minutes) in descriptions.items():
        one = campaigns.add_parser(name, help=f"{description} (about {minutes:g} min)", description=description)
        one.add_argument("--trials", type=int, help="the number of trials (the default depends on the campaign)")
        one.add_argument("--seed", type=int, default=1, help="the seed for the load and the faults (default 1)")
        one.add_argument("--short", action="store_true", help="run only a few trials, as a smoke test")
        one.add_argument(
            "--dir", type=Path, help="the directory for the history and logs (default: a new temporary one)"
        )
        one.add_argument("--minutes", type=float, default=5.0, help="the duration of `mixed` or an outage (default 5)")
        one.add_argument("--lease", type=float, help="the lease duration in `freezes`, in seconds (default 3)")
        one.add_argument(
            "--without-serf", action="store_true", help="run without Serf, so that only leases detect failures"
        )
    checked = campaigns.add_parser("check", help="check an existing history again")
    checked.add_argument("file", type=Path)
    return parser.parse_args()


if __name__ == "__main__":
    sys.exit(main())
