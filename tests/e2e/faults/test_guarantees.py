"""The guarantees of docs/explanation/reliability.md, on one small fleet that is cheap enough for the standard tier.

The fleet uses the session's RabbitMQ and PostgreSQL. Its services reach the broker over TLS, through a proxy that the
tests stop to cause an outage. Its mail server is always down. Each test restores whatever it has stopped.
"""

from __future__ import annotations

import json
import os
import signal
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil
import pytest
from anyio.from_thread import BlockingPortal, start_blocking_portal

from tests.support.servers.installation import WORKERS, LocalInstallation
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.process import find_free_port
from tests.support.servers.proxy import FaultyProxy
from tests.support.servers.rabbitmq import RabbitMQNode, TlsListener
from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync
from warrener import Client
from warrener.api.tasks import TaskDetailView
from warrener.core.errors import NotFoundError, UnavailableError

SHORT_LEASE = "10s"
"""The lease of tasks that wait for its expiry. The others keep the default, so that a busy machine cannot lose them."""

pytestmark = pytest.mark.serf


@dataclass
class Fleet:
    """A running installation, and the ways to stop its parts for the duration of a `with` block."""

    installation: LocalInstallation
    client: Client
    terminal: Terminal
    postgresql: PostgreSQLServer
    portal: BlockingPortal
    proxy: FaultyProxy
    running_proxy: ExitStack

    def submit(self, tasks: dict[str, Any]) -> str:
        return self.client.submit({"workflow": "w", "tasks": tasks}).id

    def wait_for_state(self, run: str, task: str, *states: str) -> TaskDetailView:
        found: TaskDetailView = wait_until_sync(
            lambda: self.client.get_task(run, task),
            lambda view: view.state in states,
            ignore=(UnavailableError, NotFoundError),
        )
        return found

    def wait_for_end(self, run: str, task: str) -> TaskDetailView:
        return self.wait_for_state(run, task, "succeeded", "failed")

    def wait_for_gateway(self) -> None:
        wait_until_sync(self.client.list_runs, lambda _: True, ignore=UnavailableError)

    def start_proxy(self) -> None:
        self.running_proxy.enter_context(self.portal.wrap_async_context_manager(self.proxy))

    @contextmanager
    def stop_broker(self) -> Iterator[None]:
        self.running_proxy.close()
        try:
            yield
        finally:
            self.start_proxy()

    @contextmanager
    def stop_database(self) -> Iterator[None]:
        self.postgresql.stop()
        try:
            yield
        finally:
            self.postgresql.start()

    @contextmanager
    def kill_service(self, name: str) -> Iterator[None]:
        self.installation.kill(name)
        try:
            yield
        finally:
            self.installation.restart(name)

    @contextmanager
    def kill_serf(self) -> Iterator[None]:
        with ExitStack() as stack:
            for name in reversed(("gossip", *WORKERS)):  # The others join the first agent, so it restarts first.
                agent = self.installation.get_agent(name)
                agent.kill()
                stack.callback(agent.start)
            yield


@pytest.fixture(scope="module")
def shared_fleet(
    tmp_path_factory: pytest.TempPathFactory,
    rabbitmq: RabbitMQNode,
    rabbitmq_tls: TlsListener,
    postgresql: PostgreSQLServer,
) -> Iterator[Fleet]:
    directory = tmp_path_factory.mktemp("fleet")
    proxy = FaultyProxy(rabbitmq_tls.port)
    broker_url = rabbitmq.create_vhost().replace("amqp:", "amqps:").replace(f":{rabbitmq.port}", f":{proxy.port}")
    settings = {
        "WARRENER_BROKER": f"{broker_url}?cafile={rabbitmq_tls.authority.file}",
        "WARRENER_STORE": postgresql.create_database(),
        "WARRENER_LISTEN": f"unix:{directory}/gateway",
        "WARRENER_SLOTS": "8",
        "WARRENER_DISPATCH_TIMEOUT": "15s",
        "WARRENER_MAIL_SERVERS": f"plain://127.0.0.1:{find_free_port()}",
        "WARRENER_MAIL_TO": "admin@lab.example",
    }
    # "sqlite" only prevents the installation from starting its own PostgreSQL. WARRENER_STORE selects the database.
    installation = LocalInstallation(directory, database="sqlite", with_serf=True, settings=settings)
    terminal = Terminal.create(directory, WARRENER_GATEWAY=settings["WARRENER_LISTEN"])
    with (
        start_blocking_portal() as portal,
        ExitStack() as running_proxy,
        installation,
        Client(settings["WARRENER_LISTEN"]) as client,
    ):
        fleet = Fleet(installation, client, terminal, postgresql, portal, proxy, running_proxy)
        fleet.start_proxy()
        installation.start("scheduler", "gateway", "gossip", "job_submission")
        yield fleet
    postgresql.drop_database(settings["WARRENER_STORE"])


@pytest.fixture
def fleet(shared_fleet: Fleet) -> Fleet:
    """Provide the fleet once it has started, or has recovered from the previous test."""
    shared_fleet.wait_for_gateway()
    run = shared_fleet.submit({"ready": {"argv": ["true"]}})
    assert shared_fleet.wait_for_end(run, "ready").state == "succeeded"
    return shared_fleet


class GatedJob:
    """A job that records each of its starts, waits until `finish` is called, and returns its attempt number."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(exist_ok=True)
        self._starts = directory / "starts"
        self._starts.touch()
        self._gate = directory / "gate"
        script = (
            f"echo $$ >> {self._starts}; until [ -e {self._gate} ]; do sleep 0.5; done; "
            "echo $WARRENER_ATTEMPT > $WARRENER_OUTPUT"
        )
        self.task = {"shell": script, "lease": SHORT_LEASE}

    def count_starts(self) -> int:
        return len(self._starts.read_text().split())

    def wait_for_start(self) -> psutil.Process:
        """Wait for the first start, and return its process."""
        wait_until_sync(self.count_starts)
        return psutil.Process(int(self._starts.read_text().split()[0]))

    def finish(self) -> None:
        self._gate.touch()


def is_suspended(process: psutil.Process) -> bool:
    # A shell that is in the middle of `vfork` cannot stop, but its child can.
    return psutil.STATUS_STOPPED in {each.status() for each in (process, *process.children())}


def test_accepted_run_survives_restarts_of_gateway_scheduler_and_database(fleet: Fleet) -> None:
    with fleet.stop_broker():
        run = fleet.submit({"job": {"argv": ["true"]}})
        with fleet.kill_service("gateway"), fleet.kill_service("scheduler"):
            fleet.postgresql.restart()

    assert fleet.wait_for_end(run, "job").state == "succeeded"


def test_submitting_and_status_work_without_broker_serf_and_mail_server(fleet: Fleet) -> None:
    workflow = json.dumps({"workflow": "offline", "tasks": {"job": {"argv": ["true"]}}})
    (fleet.terminal.directory / "offline.yaml").write_text(workflow)

    with fleet.stop_broker(), fleet.kill_serf():
        run = fleet.terminal.submit("offline.yaml").split()[0]
        status = json.loads(fleet.terminal.check_output("status", run, "--json"))

    assert (status["id"], status["workflow"], status["finished_at"]) == (run, "offline", None)
    assert fleet.wait_for_end(run, "job").state == "succeeded"


@pytest.mark.parametrize(
    "outage",
    [Fleet.stop_database, Fleet.stop_broker, lambda fleet: fleet.kill_service("scheduler")],
    ids=["database", "broker", "scheduler"],
)
def test_job_keeps_its_work_through_an_outage_that_outlasts_its_lease(
    fleet: Fleet, tmp_path: Path, outage: Callable[[Fleet], AbstractContextManager[None]]
) -> None:
    job = GatedJob(tmp_path)
    run = fleet.submit({"job": job.task})
    process = job.wait_for_start()

    with outage(fleet):
        wait_until_sync(lambda: is_suspended(process), ignore=psutil.NoSuchProcess)
        job.finish()

    done = fleet.wait_for_end(run, "job")
    assert (done.state, done.attempt, done.output, job.count_starts()) == ("succeeded", 1, 1, 1)


def test_frozen_worker_is_fenced_and_its_late_report_is_not_applied(fleet: Fleet, tmp_path: Path) -> None:
    installation = fleet.installation
    unfinished = GatedJob(tmp_path / "unfinished")
    late = GatedJob(tmp_path / "late")
    run = fleet.submit({"unfinished": unfinished.task, "late": late.task})
    first_attempt = unfinished.wait_for_start()
    late.wait_for_start()

    with ExitStack() as stack:
        os.kill(installation.pid("job_submission"), signal.SIGSTOP)
        stack.callback(os.kill, installation.pid("job_submission"), signal.SIGCONT)
        late.finish()
        wait_until_sync(lambda: is_suspended(first_attempt), ignore=psutil.NoSuchProcess)
        installation.start("job_submission@2")
        stack.callback(installation.stop, "job_submission@2")
        wait_until_sync(lambda: unfinished.count_starts() == 2)
        assert is_suspended(first_attempt)
        unfinished.finish()
        done = [fleet.wait_for_end(run, task) for task in ("unfinished", "late")]

    wait_until_sync(lambda: not first_attempt.is_running())
    wait_until_sync(
        fleet.client.list_workers,
        lambda workers: [(one.state, one.free) for one in workers if one.name == "job-submission"] == [("up", 8)],
    )
    stale_reports = wait_until_sync(lambda: fleet.client.get_task(run, "late").stale_reports)
    assert [(report.attempt, report.worker) for report in stale_reports] == [(1, "job-submission")]
    # If the second worker starts slowly, one more dispatch times out at the frozen worker, so the number may vary.
    expected = [("succeeded", "job-submission-2", task.attempt, task.attempt) for task in done]
    later = [fleet.client.get_task(run, task) for task in ("unfinished", "late")]
    assert [(task.state, task.worker, task.attempt, task.output) for task in later] == expected
    assert (unfinished.count_starts(), late.count_starts()) == (2, 2)


def test_failing_jobs_report_reason_and_do_not_affect_others(fleet: Fleet) -> None:
    (fleet.terminal.directory / "failing.yaml").write_text(r"""
workflow: failing
tasks:
  nocommand: {argv: [no-such-command]}
  exits: {shell: "for i in $(seq 40); do echo line $i >&2; done; exit 7"}
  ugly: {shell: "printf '\\377\\033[31mred\\033[0m' >&2; exit 1"}
  floods: {timeout: 1s, argv: ['yes']}
  stubborn: {timeout: 1s, shell: "trap '' TERM; while :; do sleep 0.1; done"}
  forks: {shell: "setsid sleep 3333 & exit 0"}
  reads: {argv: [cat]}
  badoutput: {shell: "echo '{' > $WARRENER_OUTPUT"}
  largeoutput: {shell: "head -c 200000 /dev/zero > $WARRENER_OUTPUT"}
  output: {shell: "echo '{\"x\": 1}' > $WARRENER_OUTPUT"}
  uses: {argv: [echo, "{{ tasks.output.output.y }}"]}
""")
    failing = fleet.client.submit(fleet.terminal.directory / "failing.yaml")
    other = fleet.submit({"job": {"argv": ["true"]}})

    assert fleet.wait_for_end(other, "job").state == "succeeded"
    assert failing.wait(120).state == "failed"
    output = fleet.terminal.run("status", failing.id).stdout
    assert "no-such-command cannot be started: there is no such file" in output
    assert "exit code 7 · line" in output
    assert "line 40" in output
    assert "�red" in output
    assert "\x1b" not in output
    assert output.count("it ran longer than its timeout of 1 s and was stopped") == 2
    assert "(WARRENER_OUTPUT) is not JSON" in output
    assert "is larger than 65536 bytes" in output
    assert "tasks.output.output has no 'y'; it has x" in output
    for name in ("forks", "reads", "output"):
        assert any(line.startswith(name) and "succeeded" in line for line in output.splitlines()), output
    assert ["sleep", "3333"] not in [process.info["cmdline"] for process in psutil.process_iter(["cmdline"])]


def test_why_says_what_each_task_waits_for(fleet: Fleet) -> None:
    fleet.client.apply({"limits": {"licence": 1}})
    holder = fleet.submit({"job": {"argv": ["sleep", "600"], "limits": "licence"}})
    fleet.wait_for_state(holder, "job", "running")
    run = fleet.submit(
        {
            "limited": {"argv": ["true"], "limits": "licence"},
            "unplaceable": {"argv": ["true"], "requires": "cuda == '12.4'"},
            "call": {"call": {"function": "absent.function"}},
            "ask": {"argv": ["true"], "approve": True},
            "last": {"argv": ["true"], "needs": ["ask"]},
        }
    )
    reasons = [
        "its limit licence has 1 of 1 units in use",
        "no known worker can run it",
        "no worker for app absent is running",
        f"warrener tasks approve {run}/ask",
    ]

    def list_missing(text: str) -> list[str]:
        return [reason for reason in reasons if reason not in " ".join(text.split())]

    # The scheduler records its reasons a moment after it has accepted the run.
    wait_until_sync(lambda: fleet.client.explain_run(run).model_dump_json(), lambda text: not list_missing(text))
    assert list_missing(fleet.terminal.check_output("why", run)) == []
    assert "waiting for ask (deferred) to finish" in fleet.terminal.check_output("why", f"{run}/last")
    fleet.client.cancel(run)
    fleet.client.cancel(holder)
