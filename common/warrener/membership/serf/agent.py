"""Start and supervise a Serf agent alongside a Warrener service.

    async with run_configured_agent(settings) as settings:
        ...  # If an agent is configured, `settings.gossip` is now its URL.

The agent is a child process that dies with this process, so a failed member indicates that the service has died. If the
agent exits or misses three health checks, it is restarted with increasing backoff, because most problems last for a
while. It also rejoins its seeds every minute, because after a network partition longer than Serf's reconnect timeout
(72 hours), no other member would try to reconnect.

The supervisor recognizes known problems in the agent's log (as written by Serf 0.8 to 0.10) and logs each of them once,
as a plain sentence. A failing agent never stops the service, because membership is only a hint.
"""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import signal
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from datetime import timedelta
from enum import StrEnum
from random import Random, SystemRandom

import structlog

from warrener.config.settings import Settings
from warrener.core.backoff import Backoff
from warrener.core.concurrency import wait_for_event
from warrener.core.errors import InvalidSettingsError, MembershipUnavailableError
from warrener.membership.serf.agent_config import (
    LOOPBACK,
    SerfAgentConfig,
    build_agent_config,
    find_free_port,
    render_config_file,
)
from warrener.membership.serf.agent_dir import SerfAgentDirectory
from warrener.membership.serf.rpc.client import SerfClient
from warrener.model.ids import new_token


class SerfAgentProblemKind(StrEnum):
    """The kinds of problems that can be recognized in a Serf agent's log."""

    KEY = "key"  # This host and another member have different gossip keys.
    FOREIGN_AGENT = "foreign-agent"  # An agent without this pool's key is trying to connect.
    SEED = "seed"  # A seed is unreachable.
    PORT = "port"  # The port is in use or not permitted.
    ADDRESS = "address"  # The bind address does not belong to this host.
    NAME = "name"  # Another member has the same name.
    SLOW = "slow"  # Other members suspected that this member was dead.
    OTHER = "other"


@dataclass(frozen=True, slots=True)
class SerfAgentProblem:
    """A problem found in the agent's log, with a one-sentence explanation for the operator."""

    kind: SerfAgentProblemKind
    message: str


_SAME_KEY_HINT = "the file of WARRENER_GOSSIP_KEY (gossip.key) must have the same content on every host of the pool"

_LOG_PATTERNS: tuple[tuple[re.Pattern[str], SerfAgentProblemKind, str], ...] = tuple(
    (re.compile(pattern), kind, template)
    for pattern, kind, template in (
        (
            r"Failed to join (\S+): (?:No installed keys could decrypt|Remote state is encrypted)",
            SerfAgentProblemKind.KEY,
            f"the member at {{0}} uses a different gossip key than this host: {_SAME_KEY_HINT}",
        ),
        (
            r"Failed to join (\S+): .*dial tcp (\S+): (?:.*: )?(.+)",
            SerfAgentProblemKind.SEED,
            (
                "the seed {1} does not respond ({2}); "
                "check that its agent is running and its port is open for TCP and UDP; retrying"
            ),
        ),
        (
            r"Failed to join (\S+): (.+)",
            SerfAgentProblemKind.SEED,
            "cannot join the seed {0} ({1}); retrying",
        ),
        (
            r"Failed to resolve (\S+?): (.+)",
            SerfAgentProblemKind.SEED,
            "cannot resolve the seed {0} ({1}); correct WARRENER_SEEDS or DNS; retrying",
        ),
        (
            r"No installed keys could decrypt the message from=(\S+?)(?::\d+)?$",
            SerfAgentProblemKind.FOREIGN_AGENT,
            f"an agent at {{0}} uses a different gossip key than this host: {_SAME_KEY_HINT}",
        ),
        (
            r"remote state is not encrypted from=(\S+?)(?::\d+)?$",
            SerfAgentProblemKind.FOREIGN_AGENT,
            f"an agent at {{0}} was rejected because it does not use encryption: {_SAME_KEY_HINT}",
        ),
        (
            r"listen (?:tcp|udp) (\S+): bind: address already in use",
            SerfAgentProblemKind.PORT,
            (
                "another process is listening on {0}, perhaps another Serf agent; stop it, "
                "or set another port in WARRENER_AGENT"
            ),
        ),
        (
            r"listen (?:tcp|udp) (\S+): bind: permission denied",
            SerfAgentProblemKind.PORT,
            "this user may not listen on {0}; set a port above 1023 in WARRENER_AGENT",
        ),
        (
            r"listen (?:tcp|udp) (\S+): bind: cannot assign requested address",
            SerfAgentProblemKind.ADDRESS,
            "{0} is not an address of this host; correct WARRENER_AGENT",
        ),
        (
            r"Node name conflicts with another node at (\S+?)\. ",
            SerfAgentProblemKind.NAME,
            "the member at {0} has the same name as this one, perhaps because a disk was cloned; choosing a new name",
        ),
        (
            r"minority in name conflict resolution",
            SerfAgentProblemKind.NAME,
            "another member has the same name as this one, and the pool has kept the other member",
        ),
        (
            r"Refuting a (?:suspect|dead) message \(from: (\S+?)\)",
            SerfAgentProblemKind.SLOW,
            "the member {0} got no response from this one in time; this host is overloaded, or packets are being lost",
        ),
        (
            r"^==> (?:Failed to start the Serf agent|Error [^:]+): (.+)",
            SerfAgentProblemKind.OTHER,
            "Serf reported: {0}",
        ),
        (r"^==> (Invalid .+|Failed .+)", SerfAgentProblemKind.OTHER, "Serf reported: {0}"),
    )
)


def parse_agent_problem(line: str) -> SerfAgentProblem | None:
    """Return the problem that a line of the agent's log reports, or `None` if it reports none."""
    line = " ".join(line.split())
    if "error joining" in line or "Join failed" in line:  # The reason follows on a separate line.
        return None
    for pattern, kind, template in _LOG_PATTERNS:
        if (found := pattern.search(line)) is not None:
            return SerfAgentProblem(kind, template.format(*(group.strip() for group in found.groups())))
    return None


def parse_joined_count(line: str) -> int | None:
    """Return the number of members joined according to a log line, or `None` if the line is not about a join."""
    found = re.search(r"agent: joined: (\d+) nodes", line)
    return int(found.group(1)) if found else None


log = structlog.get_logger("warrener.agent")

LEAVE_TIMEOUT_S = 4.0
"""The time allowed for a graceful leave, during which the agent notifies other members and they spread the message."""

_READY_TIMEOUT_S = 10.0
_EXIT_TIMEOUT_S = 5.0
_REPEAT_WARNING_S = 600.0
_MAX_MESSAGES_PER_KIND = 10
"""Limits the warnings in `_REPEAT_WARNING_S`, because a message can contain a port that differs in each attempt."""
_LOG_TAIL_LINES = 5


@dataclass(frozen=True, slots=True)
class SerfAgentTimeouts:
    """Timeouts and intervals for supervising the agent. Tests use shorter values."""

    check_interval_s: float = 10.0
    response_timeout_s: float = 5.0
    max_missed_checks: int = 3
    rejoin_interval_s: float = 60.0
    initial_backoff_s: float = 1.0
    max_backoff_s: float = 60.0


@asynccontextmanager
async def run_configured_agent(settings: Settings) -> AsyncIterator[Settings]:
    """Run a Serf agent if the settings require one, and yield settings whose `gossip` URL points to it.

    Leaving the pool takes a few seconds, which are subtracted from `stop_timeout` in the yielded settings.

    Raises:
        InvalidSettingsError: If the agent's settings are invalid.
    """
    if not settings.agent and not settings.join:
        yield settings
        return
    config = await build_agent_config(settings)
    stop_timeout = settings.stop_timeout - timedelta(seconds=LEAVE_TIMEOUT_S)
    async with run_agent(config) as agent:
        yield settings.model_copy(
            update={
                "gossip": agent.url,
                "stop_timeout": max(stop_timeout, settings.stop_timeout / 2),
            }
        )


@asynccontextmanager
async def run_agent(
    config: SerfAgentConfig, *, timeouts: SerfAgentTimeouts | None = None
) -> AsyncIterator[SerfAgentSupervisor]:
    """Run a Serf agent for the duration of the context, first waiting a limited time for it to respond.

    Raises:
        InvalidSettingsError: If `serf` is not installed, or the agent's directory is unusable or locked.
    """
    agent = SerfAgentSupervisor(config, find_serf_binary(), timeouts or SerfAgentTimeouts(), SystemRandom())
    with agent.directory.lock():
        running = asyncio.create_task(agent.run(), name="the Serf agent")
        try:
            await wait_for_event(agent.ready, _READY_TIMEOUT_S)
            yield agent
        finally:
            running.cancel()
            await asyncio.wait([running])
            if not running.cancelled() and (error := running.exception()) is not None:
                log.error("Serf agent supervisor failed", exc_info=error)


def find_serf_binary() -> str:
    """Return the path of the `serf` executable. Raise `InvalidSettingsError` if it is not on the PATH."""
    found = shutil.which("serf")
    if found is None:
        raise InvalidSettingsError(
            "WARRENER_AGENT: `serf` was not found on the PATH of this host; install it (Debian and Ubuntu: "
            "apt-get install serf), or unset WARRENER_AGENT to run without gossip"
        )
    return found


class SerfAgentSupervisor:
    """Runs a Serf agent as a child process, and restarts it when it fails."""

    def __init__(self, config: SerfAgentConfig, binary: str, timeouts: SerfAgentTimeouts, rng: Random) -> None:
        self.config = config
        self.directory = SerfAgentDirectory(config.directory)
        self.ready = asyncio.Event()
        """Set once the agent has responded for the first time."""
        self.name = ""
        """The agent's member name."""
        self._binary = binary
        self._timeouts = timeouts
        self._rng = rng
        self._rpc: tuple[int, str] = (0, "")
        self._logged_problems: dict[SerfAgentProblemKind, dict[str, float]] = {}
        """For each kind of problem, the recently logged messages and their times."""
        self._log_tail: deque[str] = deque(maxlen=_LOG_TAIL_LINES)

    @property
    def url(self) -> str:
        """The value of `WARRENER_GOSSIP` with which services of the same host and user can reach this agent."""
        return f"agent://{self.directory.path}"

    async def run(self) -> None:
        """Keep the agent running until cancelled, and then make it leave the pool."""
        timeouts = self._timeouts
        backoff = Backoff(self._rng, initial_s=timeouts.initial_backoff_s, max_s=timeouts.max_backoff_s)
        while True:
            try:
                reason = await self._run_once()
            finally:
                self.directory.delete_url()
            log.warning("Serf agent exited, restarting after a delay", reason=reason)
            await backoff.wait()

    async def _run_once(self) -> str:
        """Run the agent until it exits or fails its health checks, and return the reason."""
        self._log_tail.clear()
        try:
            child = await self._start()
        except OSError as error:
            return f"the agent cannot be started: {error}"
        reading = asyncio.create_task(self._read_log(child))
        checking = asyncio.create_task(self._run_health_checks())
        ending = asyncio.create_task(child.wait())
        try:
            await asyncio.wait([checking, ending], return_when=asyncio.FIRST_COMPLETED)
            if not ending.done():
                return await checking
            await asyncio.wait([reading], timeout=_EXIT_TIMEOUT_S)
            return self._describe_exit(ending.result())
        except asyncio.CancelledError:
            checking.cancel()
            await self._leave(child, ending)
            raise
        finally:
            if child.returncode is None:
                with suppress(ProcessLookupError):
                    child.kill()
            checking.cancel()
            # Read the remaining output first, because asyncio considers a child finished only after that.
            await asyncio.wait([reading, ending], timeout=_EXIT_TIMEOUT_S)
            reading.cancel()
            ending.cancel()
            await asyncio.wait([checking, reading, ending])

    async def _start(self) -> asyncio.subprocess.Process:
        directory = self.directory
        directory.kill_leftover_agent()
        self.name = directory.get_member_name(self.config.host, self._rng)
        port = find_free_port()
        auth = new_token(self._rng)
        self._rpc = port, auth
        directory.write_tags(self.config.tags)
        configuration = render_config_file(
            self.config,
            self.name,
            rpc_port=port,
            rpc_auth=auth,
            snapshot=directory.snapshot_path,
            tags_file=directory.tags_path,
        )
        directory.write_configuration(configuration, f"{LOOPBACK}:{port}", auth)
        child = await asyncio.create_subprocess_exec(
            *_build_pdeathsig_prefix(), self._binary, "agent", f"-config-file={directory.config_path}",
            stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT,
            env={"PATH": os.environ.get("PATH", "")},  # Keep the service's secrets out of the agent's environment.
            cwd=directory.path, start_new_session=True,
        )  # fmt: skip
        directory.write_pid(child.pid)
        log.info(
            "starting Serf agent", member=self.name, bind=str(self.config.bind), seeds=len(self.config.seeds),
            directory=str(directory.path),
        )  # fmt: skip
        return child

    # Health checks

    async def _run_health_checks(self) -> str:
        """Check the agent and periodically rejoin the seeds. Return once several consecutive checks have failed."""
        timeouts = self._timeouts
        loop = asyncio.get_running_loop()
        misses = 0
        rejoin_at_s = loop.time() + timeouts.rejoin_interval_s
        first = True
        pause_s = 0.05
        while misses < timeouts.max_missed_checks:
            await asyncio.sleep(pause_s)
            try:
                async with await self._connect() as serf:
                    await serf.get_stats()
                    if first:
                        log.info("Serf agent is running", member=self.name)
                    first = False
                    misses = 0
                    self.ready.set()
                    if self.config.seeds and loop.time() >= rejoin_at_s:
                        rejoin_at_s = loop.time() + timeouts.rejoin_interval_s
                        await serf.join(self.config.seeds)
            except MembershipUnavailableError as error:
                log.debug("Serf agent did not respond", reason=str(error))
                # A starting agent is not listening yet, so early failures do not count. An exit or a longer silence is
                # still detected.
                misses += not first or pause_s >= timeouts.check_interval_s
            pause_s = min(2 * pause_s, timeouts.check_interval_s) if first else timeouts.check_interval_s
        return f"the agent failed {misses} health checks in a row"

    async def _connect(self) -> SerfClient:
        port, auth = self._rpc
        within = timedelta(seconds=self._timeouts.response_timeout_s)
        return await SerfClient.connect(LOOPBACK, port, auth_key=auth, response_timeout=within)

    # Log processing

    async def _read_log(self, child: asyncio.subprocess.Process) -> None:
        assert child.stdout is not None
        while True:
            try:
                raw = await child.stdout.readline()
            except ValueError:  # The line exceeded the buffer limit. The rest is read as a new line.
                continue
            if not raw:
                return
            if line := raw.decode(errors="replace").strip():
                self._handle_log_line(line)

    def _handle_log_line(self, line: str) -> None:
        self._log_tail.append(line)
        log.debug("Serf agent output", line=line)
        if parse_joined_count(line):
            for resolved in (SerfAgentProblemKind.SEED, SerfAgentProblemKind.KEY):
                self._logged_problems.pop(resolved, None)
        problem = parse_agent_problem(line)
        if problem is not None:
            self._log_problem(problem)

    def _log_problem(self, problem: SerfAgentProblem) -> None:
        """Log a problem once, and again every ten minutes while it persists."""
        now_s = asyncio.get_running_loop().time()
        logged = self._logged_problems.get(problem.kind, {})
        recent = {message: at_s for message, at_s in logged.items() if now_s - at_s <= _REPEAT_WARNING_S}
        if problem.message not in recent and len(recent) < _MAX_MESSAGES_PER_KIND:
            self._logged_problems[problem.kind] = {**recent, problem.message: now_s}
            if problem.kind is SerfAgentProblemKind.SLOW:
                log.info("other members suspected that this host had failed", reason=problem.message)
            else:
                log.warning("the Serf agent has a problem", problem=problem.kind.value, reason=problem.message)

    def _describe_exit(self, code: int) -> str:
        fatal = (
            SerfAgentProblemKind.NAME,
            SerfAgentProblemKind.PORT,
            SerfAgentProblemKind.ADDRESS,
            SerfAgentProblemKind.OTHER,
        )
        found = [
            problem
            for line in self._log_tail
            if (problem := parse_agent_problem(line)) is not None and problem.kind in fatal
        ]
        if any(problem.kind is SerfAgentProblemKind.NAME for problem in found):
            self.directory.delete_name()
        if found:
            return found[-1].message
        return f"the agent exited with code {code}; last log line: {self._log_tail[-1] if self._log_tail else 'none'}"

    # Shutdown

    async def _leave(self, child: asyncio.subprocess.Process, ending: asyncio.Task[int]) -> None:
        """Make the agent leave the pool gracefully, and terminate it if it does not exit in time."""
        with suppress(MembershipUnavailableError, TimeoutError):
            async with asyncio.timeout(LEAVE_TIMEOUT_S - 1), await self._connect() as serf:
                await serf.leave()
        for number in (signal.SIGTERM, signal.SIGKILL):
            with suppress(TimeoutError):
                await asyncio.wait_for(asyncio.shield(ending), 1.0)
            if child.returncode is not None:
                return
            with suppress(ProcessLookupError):
                child.send_signal(number)


def _build_pdeathsig_prefix() -> list[str]:
    """Return a command prefix that makes a child process die with this process, however this process ends.

    The prefix is empty if `setpriv` is not installed. In that case, the next start kills the leftover agent.
    """
    setpriv = shutil.which("setpriv")
    return [setpriv, "--pdeathsig", "KILL", "--"] if setpriv else []
