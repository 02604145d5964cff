"""Tests for interpreting the Serf agent's log lines."""

from __future__ import annotations

from pathlib import Path
from random import Random

import pytest
from structlog.testing import capture_logs

from warrener.membership.serf.agent import (
    SerfAgentProblemKind,
    SerfAgentSupervisor,
    SerfAgentTimeouts,
    parse_agent_problem,
    parse_joined_count,
)
from warrener.membership.serf.agent_config import GossipAddress, SerfAgentConfig


@pytest.mark.parametrize(
    ("line", "error", "part"),
    [
        (
            "* Failed to join 127.0.0.1: No installed keys could decrypt the message",
            SerfAgentProblemKind.KEY,
            "the member at 127.0.0.1 uses a different gossip key than this host: the file of WARRENER_GOSSIP_KEY",
        ),
        (
            "* Failed to join 127.0.0.1: Remote state is encrypted and encryption is not configured",
            SerfAgentProblemKind.KEY,
            "a different gossip key",
        ),
        (
            (
                "2026/11/21 [ERR] memberlist: failed to receive: No installed keys could decrypt the message "
                "from=10.1.2.3:52808"
            ),
            SerfAgentProblemKind.FOREIGN_AGENT,
            "an agent at 10.1.2.3 uses a different gossip key",
        ),
        (
            (
                "[ERR] memberlist: failed to receive: Encryption is configured but remote state is not encrypted "
                "from=127.0.0.1:52818"
            ),
            SerfAgentProblemKind.FOREIGN_AGENT,
            "an agent at 127.0.0.1 was rejected because it does not use encryption",
        ),
        (
            "* Failed to join 127.0.0.1: dial tcp 127.0.0.1:27999: connect: connection refused",
            SerfAgentProblemKind.SEED,
            "the seed 127.0.0.1:27999 does not respond (connection refused)",
        ),
        (
            "* Failed to join 10.0.0.9: dial tcp 10.0.0.9:7946: i/o timeout",
            SerfAgentProblemKind.SEED,
            "the seed 10.0.0.9:7946 does not respond (i/o timeout)",
        ),
        (
            "* Failed to resolve node:7946: lookup node on 10.0.0.1:53: no such host",
            SerfAgentProblemKind.SEED,
            "cannot resolve the seed node:7946",
        ),
        (
            (
                '==> Failed to start the Serf agent: Error creating Serf: Failed to start TCP listener on "::1" port '
                "27001: listen tcp 127.0.0.1:27001: bind: address already in use"
            ),
            SerfAgentProblemKind.PORT,
            "another process is listening on 127.0.0.1:27001",
        ),
        (
            "==> Error starting RPC listener: listen tcp 127.0.0.1:27101: bind: address already in use",
            SerfAgentProblemKind.PORT,
            "another process is listening on 127.0.0.1:27101",
        ),
        (
            "==> Failed to start the Serf agent: listen tcp 10.99.99.99:27009: bind: cannot assign requested address",
            SerfAgentProblemKind.ADDRESS,
            "10.99.99.99:27009 is not an address of this host; correct WARRENER_AGENT",
        ),
        (
            (
                "[ERR] serf: Node name conflicts with another node at 127.0.0.1:27006. Names must be unique! "
                "(Resolution enabled: true)"
            ),
            SerfAgentProblemKind.NAME,
            "the member at 127.0.0.1:27006 has the same name as this one",
        ),
        (
            "[WARN] serf: minority in name conflict resolution, quitting [0 / 0]",
            SerfAgentProblemKind.NAME,
            "the pool has kept",
        ),
        (
            "[WARN] memberlist: Refuting a suspect message (from: hare)",
            SerfAgentProblemKind.SLOW,
            "the member hare got no response",
        ),
        (
            "==> Failed to start the Serf agent: Error creating Serf: key size must be 16, 24 or 32 bytes",
            SerfAgentProblemKind.OTHER,
            "Serf reported: Error creating Serf: key size",
        ),
    ],
)
def test_error_line_is_translated_to_problem(line: str, error: SerfAgentProblemKind, part: str) -> None:
    problem = parse_agent_problem(f"    {line}")
    assert problem is not None
    assert problem.kind is error
    assert part in problem.message


@pytest.mark.parametrize(
    "line",
    [
        "==> Starting Serf agent...",
        "2026/11/21 15:49:18 [WARN] agent: Join failed: 1 error occurred:",
        "2026/11/21 15:49:14 [INFO] serf: EventMemberJoin: a 127.0.0.1",
    ],
)
def test_harmless_line_is_ignored(line: str) -> None:
    assert parse_agent_problem(line) is None


def test_joined_node_count_is_parsed() -> None:
    assert parse_joined_count("2026/11/21 15:49:14 [INFO] agent: joined: 2 nodes") == 2
    assert parse_joined_count("[INFO] agent: joining: [127.0.0.1:27001] replay: false") is None


@pytest.mark.parametrize(("seeds", "warnings"), [(1, 1), (2, 2), (50, 10)])
async def test_alternating_problems_are_logged_once_per_outage(tmp_path: Path, seeds: int, warnings: int) -> None:
    config = SerfAgentConfig(GossipAddress("127.0.0.1", 7946), "host", tmp_path, b"")
    agent = SerfAgentSupervisor(config, "serf", SerfAgentTimeouts(), Random(1))
    lines = [f"* Failed to join 127.0.0.{n}: dial tcp 127.0.0.{n}:7946: i/o timeout" for n in range(seeds)]
    for _outage in range(2):
        with capture_logs() as logs:
            for line in [*lines * 3, "[INFO] agent: joined: 1 nodes"]:
                agent._handle_log_line(line)
        assert sum(entry["log_level"] == "warning" for entry in logs) == warnings
