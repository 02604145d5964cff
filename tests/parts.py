"""Divides all tests into parts by subject, so that a change can run the parts that concern it.

A test file belongs to the part that has the longest path above it. The first part has the root, so every test is in
exactly one part. Each part should take at most 15 minutes on two idle cores. Move paths out of a longer one.

`python -m tests.parts` lists the parts, and `tests/tiers.py` selects their tests for `pytest --part NAME`.
"""

from __future__ import annotations

import sys
from dataclasses import dataclass
from difflib import get_close_matches
from pathlib import PurePosixPath


@dataclass(frozen=True)
class Part:
    """The tests of one subject.

    Attributes:
        subject: What the part tests.
        paths: Its directories and files below `tests/`, separated by spaces.
        setup: The components of `scripts/setup` that it needs besides those that its tests' markers imply.
    """

    subject: str
    paths: str
    setup: tuple[str, ...] = ()


PARTS = {
    "library": Part("The database, upgrades, settings, the client, and whatever no other part has", "."),
    "scheduler": Part(
        "Scheduling, dispatch, schedules and events",
        "unit/scheduler unit/scheduling unit/control_plane/rules integration/scheduler",
    ),
    "reference": Part("Generated workflows against bash, Snakemake and Python; the simulation", "reference simulation"),
    "broker": Part(
        "RabbitMQ, the messages, and what all services share",
        "unit/broker integration/broker contract/test_broker.py unit/messages unit/runtime integration/runtime",
    ),
    "gossip": Part(
        "Serf, alerts and the autoscaler",
        "unit/membership integration/membership contract/test_membership.py unit/gossip integration/gossip "
        "unit/alerts integration/alerts e2e/installations/test_alert_emails.py unit/autoscaler integration/autoscaler "
        "contract/test_autoscaler_driver.py",
    ),
    "gateway": Part("The REST API and the web pages", "unit/gateway integration/gateway"),
    "security": Part("Logins, permissions, isolation and hostile input", "security"),
    "browser": Part("The web UI in Chromium", "browser"),
    "workers": Part(
        "The worker protocol, jobs, local targets and environments",
        "unit/worker integration/worker contract/test_executor.py contract/test_spool.py unit/job_submission "
        "integration/job_submission unit/targets integration/targets unit/env_setup integration/env_setup "
        "contract/test_environment_builders.py",
        ("kernel", "sandbox"),
    ),
    "files": Part(
        "Staging, transfers, S3, the cache and file pipelines",
        "unit/files unit/fs unit/control_plane/cache integration/data_staging integration/scp contract/s3 "
        "contract/test_stores.py contract/test_transfer.py e2e/files",
    ),
    "slurm": Part("The Slurm, pilot and SSH targets", "unit/hpc integration/hpc unit/ssh integration/ssh"),
    "clusters": Part("Whole workflows on Slurm and SSH hosts", "e2e/hpc"),
    "targets": Part("The contract of all targets", "contract/targets"),
    "kubernetes": Part(
        "The Kubernetes target",
        "unit/kubernetes integration/kubernetes e2e/kubernetes contract/targets/test_kubernetes.py "
        "integration/support/test_kubernetes_cluster.py",
    ),
    "helm": Part(
        "The Helm chart and the Kubernetes guides",
        "e2e/kubernetes/test_helm_chart.py e2e/kubernetes/test_guides.py integration/repository/test_helm_templates.py",
    ),
    "containers": Part("Jobs in containers", "e2e/workflows/test_containers.py"),
    "compose": Part("The Compose stack", "e2e/installations/test_compose_stack.py"),
    "cli": Part("The commands", "unit/cli integration/cli e2e/cli"),
    "local-server": Part("The embedded server and `warrener up`", "e2e/local_server"),
    "python": Part(
        "Python workflows and the Executor", "unit/sdk unit/packaging integration/workflow_testing e2e/python"
    ),
    "workflows": Part(
        "The workflow language and Snakemake",
        "unit/workflows unit/snakemake e2e/workflows",
    ),
    "django": Part("The backend for Django's Tasks API", "e2e/django"),
    "faults": Part("Crashes, failover and short chaos campaigns", "e2e/faults"),
    "installations": Part("Whole installations with several services and users", "e2e/installations", ("sandbox",)),
    "docs": Part(
        "The documentation's site, and the examples in its pages",
        "e2e/docs/test_doc_examples.py integration/repository/test_docs_site.py",
    ),
    "tutorials": Part("The tutorials and the examples directory", "e2e/docs"),
    "repository": Part(
        "The wheel, the scripts, the benchmarks, and the rules for all of the code",
        "unit/repository integration/repository e2e/repository unit/benchmarks integration/benchmarks unit/support "
        "integration/support",
        ("conda-python",),
    ),
    # `scripts/test` has the steps of these parts, which repeat tests of the others.
    "python-versions": Part("The part `python` again, on the oldest Python that a cluster may have", ""),
    "portability": Part("The types on macOS, and the fast unit tests on the oldest Python", ""),
}

_PART_BY_PATH = {PurePosixPath(path): name for name, part in PARTS.items() for path in part.paths.split()}


def find_part(file: PurePosixPath) -> str:
    """Return the name of the part that has a test file. `file` is relative to `tests/`."""
    return next(_PART_BY_PATH[path] for path in (file, *file.parents) if path in _PART_BY_PATH)


def main(names: list[str]) -> int:
    """List all parts if `names` is empty. Otherwise check that these parts exist, and return the exit code."""
    if not names:
        for name, part in PARTS.items():
            sys.stdout.write(f"{name:<17}{part.subject}\n")
    for name in names:
        if name not in PARTS:
            guess = "".join(f" Did you mean {close}?" for close in get_close_matches(name, PARTS, 1))
            sys.stderr.write(f"test: there is no part {name!r}.{guess} The parts are: {', '.join(PARTS)}.\n")
            return 2
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
