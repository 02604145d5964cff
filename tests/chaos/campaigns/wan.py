"""The `wan` campaign: a remote site works over a slow connection that is cut for a minute at a time.

The site is a virtual host that accepts no incoming connections. It can reach only two proxies, which delay the TLS
connections to RabbitMQ and to the gateway's nginx. Its workers have their pool's broker URL, `dispatch.pub` and the
certificate of a private authority. Leases and timeouts have their default values, so each cut outlasts the leases.

Utilization is computed from the times that the jobs record. It covers all the time in which the network is up,
including the time that the workers need to reconnect.
"""

from __future__ import annotations

import asyncio
import json
import shutil
import sys
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

from scripts.orchestrator.history.checker import check_history
from scripts.orchestrator.history.log import SHELL_PREAMBLE, HistoryLog, now_s, read_entries
from scripts.orchestrator.history.report import CampaignReport
from tests.chaos.audit import SubmittingCampaign
from tests.chaos.campaign import CampaignOptions
from tests.support.servers.installation import LocalInstallation
from tests.support.servers.nginx import TlsNginxServer
from tests.support.servers.process import HOST, ManagedProcess, ServerError, find_free_port, run_server
from tests.support.servers.proxy import FaultyProxy
from tests.support.servers.rabbitmq import PASSWORD, RabbitMQNode, build_tls_config
from tests.support.servers.virtual_hosts import DRIVER, VirtualHost, VirtualNetwork
from tests.support.terminal import WARRENER
from tests.support.waiting import wait_until
from warrener.broker.permissions import BrokerUser, build_definitions, get_pool_permissions
from warrener.client.async_client import AsyncClient
from warrener.core.errors import UnavailableError
from warrener.model.ids import DEFAULT_PROJECT
from warrener.packaging.uploads import read_directory

DESCRIPTION = "a remote site works over TLS with 150 ms of delay each way, and is cut off twice for a minute"
MINUTES = 8.0
_DELAY_S, _CUT_S, _CONNECTED_S, _JOB_S = 0.15, 60.0, 60.0, 10
_WORKERS, _SLOTS_PER_WORKER = 2, 8
_SLOTS = _WORKERS * _SLOTS_PER_WORKER
_IDLE_GOAL_PERCENT = 20.0
_TOKEN = "the-token-of-the-built-in-administrator"
_SCRIPT = f'{SHELL_PREAMBLE} sleep {_JOB_S}; echo $WARRENER_ATTEMPT >"$WARRENER_OUTPUT"; note end'


@dataclass(slots=True, kw_only=True)
class _WanCampaign(SubmittingCampaign):
    proxies: list[FaultyProxy]
    connected: list[tuple[float, float]] = field(default_factory=list)
    """The start and end of each period in which the network was up."""

    async def keep_backlog(self, client: AsyncClient, code: Path, stop: asyncio.Event) -> None:
        """Keep enough runs waiting to fill all slots twice. Their script has to come from the gateway."""
        code.mkdir()
        (code / "job.sh").write_text(_SCRIPT)
        package = read_directory(code)
        await client.upload(package)
        tasks = {"work": {"shell": "sh job.sh", "env": {"HISTORY": str(self.history.path)}}}
        while not stop.is_set():
            self.history.poll()
            while self.key_count < len({entry["run"] for entry in self.history.starts}) + 2 * _SLOTS:
                await self.submit(client, tasks, code=package.code)
            await asyncio.sleep(1)

    async def run_trials(self, count: int, rng: Random) -> None:
        """Alternate between connected periods and cuts. Each cut comes at a random phase of the running jobs."""
        await self.history.wait_for_starts(_SLOTS, timeout_s=180)
        for number in range(count + 1):
            if number:
                await self._cut()
            since_s = now_s()
            await asyncio.sleep(_CONNECTED_S + rng.uniform(0, _JOB_S))
            self.connected.append((since_s, now_s()))

    async def _cut(self) -> None:
        trial = self.begin_trial("cut", "site")
        for proxy in self.proxies:
            proxy.cut()
        await asyncio.sleep(_CUT_S)
        for proxy in self.proxies:
            proxy.heal()
        self.end_trial("cut", "site", trial)

    def record_utilization(self) -> None:
        """Record the share of idle slots. A job that was stopped before its end counts as idle time."""
        entries = [entry for entry in read_entries(self.history.path) if entry["what"] in ("start", "end")]
        starts = {(entry["run"], entry["attempt"]): entry["at"] for entry in entries if entry["what"] == "start"}
        jobs = [(starts[entry["run"], entry["attempt"]], entry["at"]) for entry in entries if entry["what"] == "end"]

        def get_idle_percent(*periods: tuple[float, float]) -> float:
            busy_s = sum(max(0, min(end, until) - max(start, since)) for start, end in jobs for since, until in periods)
            return float(100 - 100 * busy_s / (_SLOTS * sum(until - since for since, until in periods)))

        total = get_idle_percent(*self.connected)
        self.record_metric("idle slots while connected, %", total, target="site", goal=_IDLE_GOAL_PERCENT)
        self.record_metric("idle slots before the first cut, %", get_idle_percent(self.connected[0]), target="site")
        for since_s, until_s in self.connected[1:]:
            self.record_metric("idle slots after a cut, %", get_idle_percent((since_s, until_s)), target="site")
            delay_s = min((start - since_s for start in starts.values() if start >= since_s), default=None)
            self.record_metric("cut healed to new work, s", delay_s, target="site")
        self.record_metric("repeated jobs", len(starts) - len({run for run, _ in starts}), target="site")


def _start_site(host: VirtualHost, fleet: LocalInstallation, settings: dict[str, str]) -> None:
    """Start the site's workers. They end with their host."""
    host.run("iptables", "-w", "-A", "INPUT", "-i", "eth0", "-p", "tcp", "--syn", "-j", "DROP")
    host.run("iptables", "-w", "-A", "INPUT", "-i", "eth0", "-p", "udp", "-j", "DROP")
    state = Path(settings["WARRENER_STATE"])
    state.mkdir(mode=0o700)
    (state / "keys").mkdir(mode=0o700)
    shutil.copy(fleet.state / "keys/dispatch.pub", state / "keys")
    for number in range(_WORKERS):
        name = f"job-{number}"
        env = settings | {
            "WARRENER_SITE": "remote",
            "WARRENER_WORKER": name,
            "WARRENER_SLOTS": str(_SLOTS_PER_WORKER),
            "WARRENER_CPUS": str(_SLOTS),
            "WARRENER_LOAD_THROTTLE": "false",
        }
        command = [sys.executable, "-m", "warrener_services.job_submission"]
        ManagedProcess.start(name, command, log=fleet.directory / f"{name}.log", env=env, location=host.location)


async def run_campaign(directory: Path, options: CampaignOptions) -> CampaignReport:
    """Run the campaign in `directory`, and return the report."""
    gateway_port, amqps_port, begun_s = find_free_port(), find_free_port(), now_s()
    gateway_url = f"http://{HOST}:{gateway_port}"
    nginx = TlsNginxServer(directory / "nginx", gateway_port, host_name=DRIVER)
    tls_config = build_tls_config(amqps_port, nginx.authority.issue_certificate("broker", DRIVER))
    settings = {"WARRENER_LISTEN": gateway_url, "WARRENER_TOKEN": _TOKEN, "WARRENER_PUBLIC_URL": nginx.url}
    fleet = LocalInstallation(directory, settings=settings)
    fleet.rabbitmq = RabbitMQNode(fleet.rabbitmq.directory, extra_config=tls_config)
    history = HistoryLog(directory / "history.jsonl")
    history.append("campaign", name="wan", seed=options.seed)
    async with AsyncExitStack() as stack:
        stack.enter_context(fleet).start("scheduler", "gateway")
        await stack.enter_async_context(run_server(nginx))
        host = stack.enter_context(VirtualNetwork()).add("remote")
        amqps = await stack.enter_async_context(FaultyProxy(amqps_port, address=DRIVER))
        https = await stack.enter_async_context(FaultyProxy(nginx.port, address=DRIVER))
        amqps.delay_s = https.delay_s = _DELAY_S
        client = await stack.enter_async_context(AsyncClient(gateway_url, token=_TOKEN))
        await wait_until(lambda: client.get("pools"), ignore=(UnavailableError,), timeout_s=120)
        await client.apply({"pools": {"lab": {"projects": [DEFAULT_PROJECT]}}})
        user = BrokerUser("pool.lab.1", PASSWORD, get_pool_permissions("lab"))
        stack.enter_context(fleet.rabbitmq.import_users(json.dumps(build_definitions("/", [user]))))
        site_settings = {
            "WARRENER_STATE": str(directory / "remote"),
            "WARRENER_BROKER": f"amqps://{user.name}:{PASSWORD}@{DRIVER}:{amqps.port}/?cafile={nginx.authority.file}",
            "WARRENER_GATEWAY": f"https://{DRIVER}:{https.port}{nginx.base_path}",
            "SSL_CERT_FILE": str(nginx.authority.file),
        }
        _start_site(host, fleet, site_settings)
        campaign = _WanCampaign(history=history, proxies=[amqps, https])
        async with asyncio.TaskGroup() as tasks:
            stop = asyncio.Event()
            tasks.create_task(campaign.keep_backlog(client, directory / "code", stop))
            await campaign.run_trials(options.trials or (1 if options.short else 2), Random(options.seed))
            stop.set()
        await campaign.audit(fleet, end_within_s=180)
        campaign.record_utilization()
        doctor = ("env", *map("=".join, site_settings.items()), WARRENER, "admin", "doctor")
        try:
            (directory / "doctor.log").write_text(await asyncio.to_thread(host.run, *doctor))
        except ServerError as error:
            campaign.record_violation(f"the doctor reports a fault at the site: {error}")
    history.append("ended", faults=campaign.trial_count, seconds=round(now_s() - begun_s, 1))
    return check_history(history.path)
