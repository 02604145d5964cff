"""A pytest plug-in that sorts the tests into three tiers, selects parts, and skips tests that lack servers.

Each marker in `REQUIREMENTS` stands for something that a test needs, and names the first tier that provides it. A test
gets the markers of the fixtures that it uses, directly or through other fixtures. Only two kinds of tests need an
explicit marker: those that start a private server themselves, and those that choose a backend by a parameter. A test
that starts a server without the matching marker fails, so it cannot end up in the wrong tier.
"""

from __future__ import annotations

import math
import os
import shutil
from collections import Counter
from collections.abc import Callable, Generator, Iterable
from dataclasses import dataclass
from enum import IntEnum
from functools import cache
from importlib.util import find_spec
from pathlib import Path, PurePosixPath

import pytest

from tests.parts import PARTS, find_part
from tests.support.sampling import SAMPLE_DIVISOR, sample
from tests.support.servers import collector, gridengine, htcondor, kubernetes
from tests.support.servers.external import POSTGRESQL_URL, RABBITMQ_URL
from tests.support.servers.oidc import GLEWLWYD, VAULT
from tests.support.servers.postgresql import POSTGRESQL_18
from tests.support.servers.process import ManagedProcess, MissingProgramError
from tests.support.servers.rabbitmq import RABBITMQ_3, RABBITMQ_4
from tests.support.servers.s3 import S3_PROGRAMS

MAX_FLAKY_TESTS = 5
_TESTS = Path(__file__).parent
_SAMTOOLS_READS = Path("/usr/share/doc/samtools/examples/ex1.sam.gz")

PIXI = Path(__file__).parents[1] / ".warrener/pixi/bin/pixi"


class Tier(IntEnum):
    """A set of tests. Each tier includes the lower ones."""

    FAST = 0
    STANDARD = 1
    ALL = 2


@dataclass(frozen=True)
class Requirement:
    """Something that a test needs besides Python.

    Attributes:
        description: The marker's text in `pytest --markers`.
        tier: The first tier that runs such tests.
        fixtures: The fixtures that imply the marker.
        programs: The server programs that only a test with the marker may start.
        skip_reason: Returns why the requirement is not met on this machine and how to meet it, or an empty string.
        directories: The directories below `tests/` whose tests all get the marker.
        setup: The components of `scripts/setup` that provide it.
    """

    description: str
    tier: Tier
    fixtures: tuple[str, ...] = ()
    programs: tuple[str, ...] = ()
    skip_reason: Callable[[], str] = str
    directories: tuple[str, ...] = ()
    setup: tuple[str, ...] = ()


def _unless_installed(name: str, program: str, setup: str, url_variable: str = "") -> Callable[[], str]:
    """Return a `skip_reason` for a server that `scripts/setup` installs, or whose URL the user may give."""

    @cache
    def skip_reason() -> str:
        directories = ["/usr/sbin", *map(str, Path("/usr/lib/postgresql").glob("*/bin")), *os.get_exec_path()]
        if os.environ.get(url_variable) or shutil.which(program, path=os.pathsep.join(directories)):
            return ""
        alternative = f", or set {url_variable}" if url_variable else ""
        return f"{name} is not installed. Run `scripts/setup {setup}` as root{alternative}."

    return skip_reason


def _unless_snakemake() -> str:
    is_installed = (_TESTS.parent / ".warrener/snakemake-oldest/bin/snakemake").exists()
    return "" if is_installed else "Snakemake is not installed. Run `scripts/setup snakemake`."


def _unless_collector() -> str:
    return "" if collector.PROGRAM.exists() else "No collector of traces is installed. Run `scripts/setup collector`."


def _unless_django() -> str:
    return "" if find_spec("django") else "Django needs Python 3.12 or newer. Run `scripts/setup test`."


def _unless_root() -> str:
    return "" if os.geteuid() == 0 else "These tests need root. Run them with sudo."


def _unless_pixi() -> str:
    return "" if PIXI.exists() else "pixi is not installed. Install micromamba, and run `scripts/setup pixi`."


def _unless_postgresql_18() -> str:
    is_installed = (POSTGRESQL_18 / "postgres").exists()
    return "" if is_installed else "PostgreSQL 18 is missing. Install micromamba, and run `scripts/setup postgresql18`."


def _unless_s3_servers() -> str:
    if (S3_PROGRAMS / "minio").exists():
        return ""
    return "MinIO is not installed. Install micromamba, and run `scripts/setup s3`."


@cache
def _unless_samtools() -> str:
    if all(map(shutil.which, ("bwa", "samtools", "bcftools"))) and _SAMTOOLS_READS.exists():
        return ""
    return "bwa, bcftools, or samtools with its sample reads is not installed. Run `scripts/setup examples` as root."


def _unless_container_tools() -> str:
    if (_TESTS.parent / ".warrener/containers/.complete").exists() and shutil.which("docker-registry"):
        return ""
    return "The container engines are not installed. Install micromamba, and run `scripts/setup containers` as root."


def _unless_oidc_providers() -> str:
    if VAULT.exists() and (GLEWLWYD / "bin/glewlwyd").exists():
        return ""
    return "Glewlwyd or Vault is not installed. Install micromamba, and run `scripts/setup oidc` as root."


def _unless_helm() -> str:
    if (kubernetes.TOOLS / "helm").exists():
        return ""
    return "Helm is not installed. Install micromamba, and run `scripts/setup kubernetes` as root."


_chromium_missing = _unless_installed("Chromium", "chromium", "browser")
_slurm_missing = _unless_installed("Slurm", "slurmctld", "cluster")

REQUIREMENTS = {
    "integration": Requirement(
        "runs Warrener's own services or other programs, for real or in the simulation",
        Tier.STANDARD,
        ("terminal", "ui_server"),
        directories=("browser", "e2e", "integration", "simulation"),
    ),
    "rabbitmq": Requirement(
        "needs RabbitMQ",
        Tier.STANDARD,
        ("rabbitmq", "amqp_url"),
        ("rabbitmq-server",),
        _unless_installed("RabbitMQ", "rabbitmq-server", "fleet", RABBITMQ_URL),
        setup=("fleet",),
    ),
    "postgresql": Requirement(
        "needs PostgreSQL",
        Tier.STANDARD,
        ("postgresql", "postgresql_url"),
        ("initdb",),
        _unless_installed("PostgreSQL", "initdb", "fleet", POSTGRESQL_URL),
        setup=("fleet",),
    ),
    "postgresql18": Requirement(
        "needs PostgreSQL 18", Tier.ALL, skip_reason=_unless_postgresql_18, setup=("postgresql18",)
    ),
    "pgbouncer": Requirement(
        "needs PgBouncer",
        Tier.STANDARD,
        programs=("pgbouncer",),
        skip_reason=_unless_installed("PgBouncer", "pgbouncer", "pgbouncer"),
        setup=("pgbouncer",),
    ),
    "serf": Requirement(
        "needs Serf",
        Tier.STANDARD,
        ("serf_agent",),
        ("serf",),
        _unless_installed("Serf", "serf", "fleet"),
        setup=("fleet",),
    ),
    "prometheus": Requirement(
        "needs Prometheus and promtool",
        Tier.STANDARD,
        programs=("prometheus",),
        skip_reason=_unless_installed("Prometheus", "promtool", "prometheus"),
        setup=("prometheus",),
    ),
    "samtools": Requirement(
        "needs bwa, samtools and bcftools", Tier.STANDARD, skip_reason=_unless_samtools, setup=("examples",)
    ),
    "sandbox": Requirement(
        "needs Bubblewrap",
        Tier.STANDARD,
        skip_reason=_unless_installed("Bubblewrap", "bwrap", "sandbox"),
        setup=("sandbox",),
    ),
    "strace": Requirement(
        "needs strace", Tier.STANDARD, skip_reason=_unless_installed("strace", "strace", "strace"), setup=("strace",)
    ),
    "r": Requirement("needs R", Tier.ALL, skip_reason=_unless_installed("R", "Rscript", "r"), setup=("r",)),
    "snakemake": Requirement("needs Snakemake", Tier.STANDARD, skip_reason=_unless_snakemake, setup=("snakemake",)),
    "collector": Requirement(
        "needs an OpenTelemetry collector",
        Tier.STANDARD,
        ("collector",),
        ("rotel-agent",),
        _unless_collector,
        setup=("collector",),
    ),
    "django": Requirement("needs Django, and so Python 3.12 or newer", Tier.ALL, skip_reason=_unless_django),
    "browser": Requirement(
        "needs Chromium", Tier.STANDARD, ("browser",), skip_reason=_chromium_missing, setup=("browser",)
    ),
    "nginx": Requirement(
        "needs nginx",
        Tier.ALL,
        ("nginx",),
        ("nginx",),
        _unless_installed("nginx", "nginx", "browser"),
        setup=("browser",),
    ),
    "slurm": Requirement(
        "needs Slurm",
        Tier.ALL,
        ("slurm",),
        ("slurmctld",),
        lambda: _slurm_missing() or _unless_root(),
        setup=("cluster",),
    ),
    "gridengine": Requirement(
        "needs Grid Engine",
        Tier.STANDARD,
        ("gridengine",),
        ("sge_qmaster",),
        gridengine.get_skip_reason,
        setup=("gridengine",),
    ),
    "htcondor": Requirement(
        "needs HTCondor", Tier.ALL, ("htcondor",), ("condor_schedd",), htcondor.get_skip_reason, setup=("htcondor",)
    ),
    "ssh": Requirement(
        "needs an SSH server",
        Tier.ALL,
        ("sshd",),
        ("sshd",),
        _unless_installed("OpenSSH's server", "sshd", "cluster"),
        setup=("cluster",),
    ),
    "pixi": Requirement("needs pixi", Tier.ALL, (), (), _unless_pixi, setup=("pixi",)),
    "s3": Requirement(
        "needs MinIO or SeaweedFS", Tier.ALL, ("minio",), ("minio", "weed"), _unless_s3_servers, setup=("s3",)
    ),
    "oidc": Requirement(
        "needs Glewlwyd or Vault",
        Tier.ALL,
        ("glewlwyd", "vault"),
        ("glewlwyd", "vault"),
        _unless_oidc_providers,
        setup=("oidc",),
    ),
    "rabbitmq3": Requirement(
        "needs RabbitMQ 3.13",
        Tier.ALL,
        ("rabbitmq3",),
        skip_reason=cache(RABBITMQ_3.get_skip_reason),
        setup=("rabbitmq3",),
    ),
    "rabbitmq4": Requirement(
        "needs RabbitMQ 4",
        Tier.ALL,
        ("rabbitmq4", "rabbitmq_cluster"),
        skip_reason=cache(RABBITMQ_4.get_skip_reason),
        setup=("rabbitmq4",),
    ),
    "docker": Requirement(
        "needs a Docker engine with the stack's images", Tier.ALL, ("docker_host",), setup=("containers",)
    ),
    "containers": Requirement(
        "needs Docker, Podman, Apptainer, a registry, Lmod and Environment Modules",
        Tier.ALL,
        programs=("dockerd", "docker-registry"),
        skip_reason=lambda: _unless_container_tools() or _unless_root(),
        setup=("containers",),
    ),
    "helm": Requirement("needs Helm, but no cluster", Tier.ALL, skip_reason=_unless_helm, setup=("kubernetes",)),
    "kubernetes": Requirement(
        "needs a Kubernetes cluster",
        Tier.ALL,
        ("kubernetes",),
        skip_reason=cache(kubernetes.get_skip_reason),
        setup=("kubernetes",),
    ),
    "root": Requirement(
        "mounts file systems or creates network namespaces",
        Tier.ALL,
        ("small_disk",),
        skip_reason=_unless_root,
        setup=("hosts",),
    ),
    "expensive": Requirement(
        "needs no server, but too much CPU time for the fast tier", Tier.STANDARD, directories=("reference", "security")
    ),
    "slow": Requirement(
        "waits for real timeouts, or needs too much CPU time for the standard tier", Tier.ALL, ("sample_server",)
    ),
}


def requirements_of(item: pytest.Item) -> set[str]:
    """Return the names of a test's markers that are in `REQUIREMENTS`."""
    return {marker.name for marker in item.iter_markers()} & REQUIREMENTS.keys()


def tier_of(item: pytest.Item) -> Tier:
    """Return the first tier that runs a test."""
    return max((REQUIREMENTS[name].tier for name in requirements_of(item)), default=Tier.FAST)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--tier",
        choices=[tier.name.lower() for tier in Tier],
        default="all",
        help="fast: only tests without servers. standard: also those on RabbitMQ, PostgreSQL, Serf and Chromium. "
        "Default: all.",
    )
    parser.addoption("--part", choices=list(PARTS), help="Run only the tests of this part. See tests/parts.py.")
    parser.addoption(
        "--write-setup",
        type=Path,
        metavar="FILE",
        help="Write the components of scripts/setup that the selected tests need to this file.",
    )


def pytest_configure(config: pytest.Config) -> None:
    for name, requirement in REQUIREMENTS.items():
        config.addinivalue_line("markers", f"{name}: {requirement.description} (tier: {requirement.tier.name.lower()})")
    config.addinivalue_line("markers", "sampled: the lower tiers run only a seeded sample of this test's parameters")
    config.addinivalue_line(
        "markers", f"flaky(reason): a failure is reported but does not fail the run; at most {MAX_FLAKY_TESTS} tests"
    )


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not even import the files of other parts, or the directories that belong to a higher tier."""
    part = config.getoption("part")
    is_test_file = collection_path.match("test_*.py") and collection_path.is_relative_to(_TESTS)
    if part and is_test_file and find_part(PurePosixPath(collection_path.relative_to(_TESTS))) != part:
        return True
    tier = Tier[config.getoption("tier").upper()]
    higher = {name for each in REQUIREMENTS.values() if each.tier > tier for name in each.directories}
    return (collection_path.name in higher and collection_path.parent == _TESTS) or None


def pytest_itemcollected(item: pytest.Item) -> None:
    """Add the markers that the test's fixtures and directory imply. This hook runs before `-m` selects tests."""
    fixtures = set(getattr(item, "fixturenames", ()))
    directory = item.path.relative_to(_TESTS).parts[0] if item.path.is_relative_to(_TESTS) else None
    for name, requirement in REQUIREMENTS.items():
        if fixtures.intersection(requirement.fixtures) or directory in requirement.directories:
            item.add_marker(name)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    _tolerate_flaky_tests(items)
    selected_tier = Tier[config.getoption("tier").upper()]
    eligible = [item for item in items if tier_of(item) <= selected_tier]
    kept = set(eligible if selected_tier is Tier.ALL else _sample_parameters(eligible))
    selected, deselected = [], []
    for item in items:
        (selected if item in kept else deselected).append(item)
    config.hook.pytest_deselected(items=deselected)
    items[:] = selected
    for item in items:
        for name in sorted(requirements_of(item)):
            if reason := REQUIREMENTS[name].skip_reason():
                item.add_marker(pytest.mark.skip(reason=reason))


def pytest_collection_finish(session: pytest.Session) -> None:
    file = session.config.getoption("write_setup")
    if file is None:
        return
    components = {name for item in session.items for each in requirements_of(item) for name in REQUIREMENTS[each].setup}
    part = session.config.getoption("part")
    if part:
        components.update(PARTS[part].setup)
    file.write_text(" ".join(sorted(components)))


def _sample_parameters(items: Iterable[pytest.Item]) -> Generator[pytest.Item]:
    """Yield the tests, but only some cases of those that are marked `sampled`."""
    cases_by_test: dict[str, list[pytest.Item]] = {}
    for item in items:
        if item.get_closest_marker("sampled"):
            cases_by_test.setdefault(item.nodeid.partition("[")[0], []).append(item)
        else:
            yield item
    for cases in cases_by_test.values():
        yield from sample(cases, math.ceil(len(cases) / SAMPLE_DIVISOR))


def _tolerate_flaky_tests(items: Iterable[pytest.Item]) -> None:
    flaky = set()
    for item in items:
        if marker := item.get_closest_marker("flaky"):
            if not (reason := marker.kwargs.get("reason")):
                raise pytest.UsageError(f'{item.nodeid}: say why the test is flaky: @pytest.mark.flaky(reason="...")')
            item.add_marker(pytest.mark.xfail(reason=f"flaky: {reason}", strict=False))
            flaky.add(item.nodeid.partition("[")[0])
    if len(flaky) > MAX_FLAKY_TESTS:
        raise pytest.UsageError(
            f"{len(flaky)} tests are marked flaky, and at most {MAX_FLAKY_TESTS} may be. Fix one of: {sorted(flaky)}"
        )


def _check_started_servers(item: pytest.Item) -> Generator[None]:
    """Wrap the set-up or the body of a test: fail it if it starts an undeclared server, skip it if one is missing."""
    start = ManagedProcess.start

    def checked_start(name: str, command: Iterable[object], **options: object) -> ManagedProcess:
        path = Path(str(next(iter(command))))
        # A release in a directory of its own is covered by the marker that names that directory.
        program = "" if any(map(item.get_closest_marker, {"rabbitmq3", "rabbitmq4"} & set(path.parts))) else path.name
        for marker, requirement in REQUIREMENTS.items():
            if program in requirement.programs and not item.get_closest_marker(marker):
                advice = f"Use the `{requirement.fixtures[0]}` fixture, or add" if requirement.fixtures else "Add"
                pytest.fail(f"This test starts {program}. {advice} @pytest.mark.{marker}.")
        return start(name, command, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ManagedProcess, "start", checked_start)
        try:
            return (yield)
        except MissingProgramError as error:
            # The user gave the URL of a server, but this test needs a private one that it can kill or reconfigure.
            pytest.skip(f"These tests start their own server: {error}")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item: pytest.Item) -> Generator[None]:
    return (yield from _check_started_servers(item))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    return (yield from _check_started_servers(item))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """List each reason for skipping once. pytest's own summary would repeat it for every test."""
    skipped = terminalreporter.stats.get("skipped", [])
    reasons = Counter(report.longrepr[2].removeprefix("Skipped: ") for report in skipped)
    if reasons:
        terminalreporter.section("skipped")
    for reason, count in reasons.most_common():
        terminalreporter.line(f"{count:5} {reason}")
