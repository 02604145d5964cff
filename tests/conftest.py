"""Shared fixtures: private servers that stop at the end of the session, and a scheduler harness that needs none."""

from __future__ import annotations

import gc
import os
import resource
import signal
import subprocess
import tempfile
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
import structlog
from hypothesis import given, settings, strategies
from hypothesis.internal.conjecture import providers

from tests.support import sampling, terminal
from tests.support.isolation import IsolationError, forbid_new_files, isolate_process
from tests.support.scheduler_harness import FakeWorker, SchedulerHarness
from tests.support.servers.external import POSTGRESQL_URL, RABBITMQ_URL, temporary_database, temporary_vhost
from tests.support.servers.kubernetes import KubernetesCluster, Namespace, get_shared_cluster
from tests.support.servers.oidc import GlewlwydServer, VaultServer
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.process import find_free_port
from tests.support.servers.rabbitmq import RABBITMQ_3, RABBITMQ_4, RabbitMQNode, TlsListener, build_tls_config
from tests.support.servers.s3 import Bucket, MinioServer
from tests.support.servers.serf import SerfAgent
from tests.support.servers.slurm import SlurmServer
from tests.support.servers.sshd import SshServer
from tests.support.slurm import get_shared_slurm
from tests.support.ssh import get_shared_sshd
from tests.support.statement_cache import share_compiled_statements
from warrener.model.task_kinds import TaskKind

if TYPE_CHECKING:
    from tests.support.sample_data.server import SampleServer
    from tests.support.web_ui import UiServer

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # A shell makes its background jobs ignore SIGINT. Every process that a test interrupts would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
    # The same applies to SIGHUP under `nohup`. An empty handler still protects this process, but is not inherited.
    signal.signal(signal.SIGHUP, lambda *_: None)

# Code that logs in a test without configuring logging prints plain tracebacks. Rendering them with all local variables
# takes seconds.
structlog.configure(
    processors=[
        *structlog.get_config()["processors"][:-1],
        structlog.dev.ConsoleRenderer(exception_formatter=structlog.dev.plain_traceback),
    ]
)

os.environ.pop("COLUMNS", None)  # pytest-xdist sets it, and commands would truncate their output lines.
os.environ.setdefault("WARRENER_LOAD_THROTTLE", "false")  # Workers must not throttle themselves on a busy test machine.


def pytest_cmdline_main(config: pytest.Config) -> None:
    """Make Hypothesis use the suite's seed, so that a test run is reproducible."""
    if config.option.hypothesis_seed is None:
        config.option.hypothesis_seed = sampling.SEED


def pytest_configure(config: pytest.Config) -> None:
    """Isolate the tests, raise the limit on open files, and set the number of random cases for the selected tier."""
    try:
        isolate_process()
    except IsolationError as error:
        raise pytest.UsageError(str(error)) from None
    # Ordinary accounts start with 1,024 files, and some tests hold both ends of 600 connections.
    soft_limit, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft_limit, min(hard_limit, 8192)), hard_limit))
    sampling.is_lower_tier = config.getoption("tier") != "all"
    # Disable the deadline: the benchmarks measure speed, and a busy machine must not fail a property test.
    # The parent is named because Hypothesis would choose another one where the variable CI is set.
    parent = settings.get_profile("default")
    settings.register_profile("warrener", parent, deadline=None, database=None, max_examples=sampling.case_count(100))
    settings.load_profile("warrener")
    if sampling.is_lower_tier:
        # Hypothesis would parse every module of the checkout in search of constants. It has no setting for this.
        providers.is_local_module_file = lambda _: False
    share_compiled_statements()
    terminal.forks_commands = "COVERAGE_PROCESS_START" not in os.environ


def pytest_collection() -> None:
    """Pause the garbage collector, because nearly everything that the collection creates stays alive."""
    gc.disable()


def _get_latest_start(item: pytest.Item) -> float:
    """Return the fraction of the test run within which a test's file should start."""
    timeout = item.get_closest_marker("timeout")
    if any(map(item.get_closest_marker, ("slurm", "kubernetes", "containers"))) or (timeout and timeout.args[0] >= 900):
        return 0.4  # Such a file can take ten minutes, and must not be left running alone at the end.
    return 1.0 if item.nodeid.startswith("tests/unit/") else 0.7


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Interleave the files that wait with those that compute. Long files start early, and unit tests fill the end."""
    latest_starts: dict[Path, float] = {}
    for item in items:
        latest_starts[item.path] = min(latest_starts.get(item.path, 1.0), _get_latest_start(item))
    positions = {}
    for latest in set(latest_starts.values()):
        paths = [path for path, start in latest_starts.items() if start == latest]
        positions |= {path: latest * index / len(paths) for index, path in enumerate(paths)}
    items.sort(key=lambda item: positions[item.path])


def pytest_collection_finish() -> None:
    """Freeze existing objects, so that the garbage collector does not rescan all modules and thousands of tests."""
    # At its first use, Hypothesis asks the collector who refers to its generator, and frozen objects would not count.
    given(strategies.none())(lambda _: None)()
    gc.freeze()
    gc.enable()
    gc.set_threshold(20_000, 20, 20)  # With the default, the collector runs after every 700 allocations.


@pytest.fixture(scope="session", autouse=True)
def _clean_checkout() -> Iterator[None]:
    """Fail the run if any test leaves a file in the checkout."""
    with forbid_new_files():
        yield


@pytest.fixture(scope="session")
def glewlwyd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GlewlwydServer]:
    """Provide one Glewlwyd as an OpenID Connect provider for all tests."""
    server = GlewlwydServer(tmp_path_factory.mktemp("glewlwyd"))
    try:
        server.start()
        yield server
    finally:
        server.stop()


@pytest.fixture(scope="session")
def vault(tmp_path_factory: pytest.TempPathFactory) -> Iterator[VaultServer]:
    """Provide one Vault as an OpenID Connect provider for all tests."""
    server = VaultServer(tmp_path_factory.mktemp("vault"))
    try:
        server.start()
        yield server
    finally:
        server.stop()


@pytest.fixture(scope="session")
def minio(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MinioServer]:
    """Provide one S3 server for all tests."""
    server = MinioServer(tmp_path_factory.mktemp("minio"))
    try:
        server.start()
        yield server
    finally:
        server.stop()


@pytest.fixture
def bucket(minio: MinioServer, monkeypatch: pytest.MonkeyPatch) -> Bucket:
    """Provide an empty bucket, and set the AWS variables of this process to its server and credentials."""
    for name, value in minio.env.items():
        monkeypatch.setenv(name, value)
    return minio.create_bucket()


@pytest.fixture(scope="session")
def rabbitmq_tls(tmp_path_factory: pytest.TempPathFactory) -> TlsListener:
    """Provide the TLS port of the `rabbitmq` node, whose certificate is valid for 127.0.0.1."""
    from tests.support.mail_server import CertificateAuthority

    return TlsListener(find_free_port(), CertificateAuthority(tmp_path_factory.mktemp("authority")))


@pytest.fixture(scope="session")
def rabbitmq(tmp_path_factory: pytest.TempPathFactory, rabbitmq_tls: TlsListener) -> Iterator[RabbitMQNode]:
    """Provide one RabbitMQ node for all tests. A test that kills or freezes it must restore it."""
    config = build_tls_config(rabbitmq_tls.port, rabbitmq_tls.authority.issue_certificate("127.0.0.1"))
    node = RabbitMQNode(tmp_path_factory.mktemp("rabbitmq"), extra_config=config)
    try:
        node.start()
        yield node
    finally:
        node.kill()


@pytest.fixture
def amqp_url(request: pytest.FixtureRequest) -> Iterator[str]:
    """Provide an empty virtual host, on the user's server if one is configured and the test needs no private node."""
    external_url = os.environ.get(RABBITMQ_URL)
    if external_url and "rabbitmq" not in request.fixturenames:
        with temporary_vhost(external_url) as url:
            yield url
    else:
        yield request.getfixturevalue("rabbitmq").create_vhost()


@pytest.fixture(scope="session")
def rabbitmq3(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RabbitMQNode]:
    """Provide one RabbitMQ 3.13 node for all tests."""
    node = RabbitMQNode(tmp_path_factory.mktemp("rabbitmq3"), RABBITMQ_3)
    try:
        node.start()
        yield node
    finally:
        node.kill()


@pytest.fixture(scope="session")
def rabbitmq4(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RabbitMQNode]:
    """Provide one RabbitMQ 4 node for all tests."""
    node = RabbitMQNode(tmp_path_factory.mktemp("rabbitmq4"), RABBITMQ_4)
    try:
        node.start()
        yield node
    finally:
        node.kill()


@pytest.fixture
def amqp4_url(rabbitmq4: RabbitMQNode) -> str:
    """Provide an empty virtual host on RabbitMQ 4."""
    return rabbitmq4.create_vhost()


@pytest.fixture(scope="session")
def postgresql() -> Iterator[PostgreSQLServer]:
    """Provide one PostgreSQL server for all tests."""
    # PostgreSQL does not run as root, and only the current user can enter pytest's temporary directory.
    with tempfile.TemporaryDirectory(prefix="warrener-postgresql-") as directory:
        server = PostgreSQLServer(Path(directory))
        try:
            server.start()
            yield server
        finally:
            server.stop()


@pytest.fixture
def postgresql_url(request: pytest.FixtureRequest) -> Iterator[str]:
    """Provide an empty database, on the user's server if one is configured and the test needs no private server."""
    external_url = os.environ.get(POSTGRESQL_URL)
    if external_url and "postgresql" not in request.fixturenames:
        with temporary_database(external_url) as url:
            yield url
    else:
        server = request.getfixturevalue("postgresql")
        url = server.create_database()
        yield url
        server.drop_database(url)


@pytest.fixture(scope="session")
def serf_agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SerfAgent]:
    """Provide a single-node Serf cluster for all tests. A test that changes the agent's tags must restore them."""
    agent = SerfAgent(tmp_path_factory.mktemp("serf"), "warren-1", profile="local")
    try:
        agent.start()
        yield agent
    finally:
        agent.stop()


@pytest.fixture(scope="session")
def slurm() -> SlurmServer:
    """Provide the Slurm cluster that the tests of this process share."""
    return get_shared_slurm()


@pytest.fixture(scope="session")
def sshd() -> SshServer:
    """Provide the SSH server that the tests of this process share."""
    return get_shared_sshd()


@pytest.fixture(scope="session")
def kubernetes(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> KubernetesCluster:
    """Provide the Kubernetes cluster that all processes of this test run share."""
    if hasattr(request.config, "workerinput"):  # This is a worker of pytest-xdist.
        return get_shared_cluster(tmp_path_factory.getbasetemp().parent, os.getppid())
    return get_shared_cluster(tmp_path_factory.getbasetemp(), os.getpid())


@pytest.fixture(scope="session")
def runner_image(kubernetes: KubernetesCluster) -> str:
    """Provide the name of an image in the cluster that has this checkout's Pod runtime, Python and Bash."""
    from tests.support.servers.pod_images import import_warrener_image

    return import_warrener_image(kubernetes)


@pytest.fixture
def kubernetes_namespace(kubernetes: KubernetesCluster) -> Iterator[Namespace]:
    """Provide an empty namespace, and a kubeconfig file that has only a worker's Role in it."""
    with kubernetes.create_namespace() as namespace:
        yield namespace


@pytest.fixture
async def ui_server(tmp_path: Path) -> AsyncIterator[UiServer]:
    """Provide an empty installation in this process, whose pages `fetch` reads without a browser."""
    from tests.support.web_ui import start_ui_server

    async with start_ui_server(tmp_path / "state") as server:
        yield server


@pytest.fixture(scope="module")
def sample_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SampleServer]:
    """Provide one process with realistic, hostile and large sample data, which the tests must not change.

    Its schedules and jobs use a tenth of a core, so it does not stay for the rest of the session.
    """
    from tests.support.sample_data.server import SampleOptions, SampleServer

    server = SampleServer(tmp_path_factory.mktemp("sample"))
    try:
        server.start(SampleOptions(hostile=True, large_runs=(1_000,)))
        yield server
    finally:
        server.stop()


@pytest.fixture
async def sample(sample_server: SampleServer) -> AsyncIterator[UiServer]:
    """Provide a connection to the sample server."""
    from tests.support.web_ui import connect_to_ui_server

    async with connect_to_ui_server(sample_server.settings) as server:
        yield server


@pytest.fixture
def harness() -> Iterator[SchedulerHarness]:
    """Provide a scheduler without a broker, and check its invariants after the test."""
    harness = SchedulerHarness()
    yield harness
    harness.check_invariants()


@pytest.fixture
def call_worker(harness: SchedulerHarness) -> FakeWorker:
    """Provide a fake worker for function calls that is registered with the scheduler."""
    worker = FakeWorker("call-a")
    harness.add_workers(worker)
    return worker


@pytest.fixture
def worker(harness: SchedulerHarness) -> FakeWorker:
    """Provide a fake job worker that is registered with the scheduler."""
    worker = FakeWorker("job-a", TaskKind.JOB)
    harness.add_workers(worker)
    return worker


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """Provide a directory on a file system of 1 MiB."""
    directory = tmp_path / "disk"
    directory.mkdir()
    command = ["mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", str(directory)]
    if subprocess.run(command, capture_output=True, check=False).returncode:
        pytest.skip("only root can mount a small disk")
    try:
        yield directory
    finally:
        subprocess.run(["umount", "--lazy", str(directory)], check=True)


@pytest.fixture(params=[800, -800], ids=["ahead", "behind"])
def wrong_clock(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Skew the host's clock by about two years against the file timestamps, as can happen with a file server."""
    now_ns = time.time_ns
    monkeypatch.setattr(time, "time_ns", lambda: now_ns() + request.param * 86_400 * 10**9)
    monkeypatch.setattr(time, "time", lambda: time.time_ns() / 1e9)
