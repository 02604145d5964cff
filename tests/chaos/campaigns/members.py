"""The `members` campaign: a large Serf pool whose agents join, leave and crash, while two gossip services send alerts.

`--trials` is the number of agents besides those of the fleet. They have no workers, and share one virtual host, because
the kernel's neighbour table is too small for every pair of 50 hosts. A frozen agent stands for a host without power.
"""

from __future__ import annotations

import asyncio
import email
import email.policy
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

from scripts.orchestrator.history.log import now_s
from tests.chaos.campaign import Campaign
from tests.chaos.campaigns.host_failures import MAX_DETECTION_S
from tests.chaos.installation import MAIL_SETTINGS, SERF_RPC_PORT
from tests.support.servers.serf import RPC_AUTH, SerfAgent
from warrener.membership.serf.rpc.client import SerfClient

_GIVE_UP_S = 60.0
_FAULTS = (("kill", SerfAgent.kill, "failed"), ("leave", SerfAgent.stop, "left"), ("freeze", SerfAgent.pause, "failed"))
"""The name of each fault, its action, and the status that its victims should get."""
_ALERT_TITLE = re.compile(r"^([A-Z]+)  host (failed|left)[a-z ]*: (\S+)", re.MULTILINE)


async def inject_member_churn(campaign: Campaign) -> None:
    """Join all agents at once, apply each fault to a tenth of them, restart those, and count the emails."""
    installation, count = campaign.installation, campaign.get_trial_count(50, 10)
    first, second = installation.scheduler_hosts
    installation.start("smtp-2", second, "-m", "tests.chaos.smtp_recorder", str(installation.history))
    installation.start("gossip-2", second, "-m", "warrener_services.gossip", **MAIL_SETTINGS)
    location, seed = installation.hosts.add("rack").location, installation.agents[first.name].address
    agents = [
        SerfAgent(installation.directory / "rack", f"member-{n}", join=seed, location=location) for n in range(count)
    ]
    await _change_members(campaign, "join", agents, SerfAgent.start, "alive")

    victims = campaign.rng.sample(agents, len(_FAULTS) * max(1, count // 10))
    incidents: list[tuple[str, str]] = []
    for number, (fault, action, status) in enumerate(_FAULTS):
        group, since_s = victims[number :: len(_FAULTS)], now_s()
        await _change_members(campaign, fault, group, action, status)
        for agent in group:
            incidents.append((agent.name, status))
            sent_s = await _wait_for_email(campaign, (agent.name, status, "raised"))
            campaign.record_metric(f"{fault}: email sent, s", sent_s and sent_s - since_s, target=agent.name)

    await _change_members(campaign, "rejoin", victims, _restart, "alive")
    await asyncio.gather(*(_wait_for_email(campaign, (*incident, "resolved")) for incident in incidents))
    expected = Counter((*incident, change) for incident in incidents for change in ("raised", "resolved"))
    emails = _read_emails(campaign)
    for key in sorted({*emails, *expected}):
        if len(emails[key]) != expected[key]:
            campaign.record_violation(f"{' '.join(key)}: in {len(emails[key])} emails instead of {expected[key]}")
    campaign.count(*["incidents"] * len(incidents), *["emails"] * len(campaign.history.mails))


def _restart(agent: SerfAgent) -> None:
    agent.kill()
    agent.start()


async def _change_members(
    campaign: Campaign, fault: str, agents: Sequence[SerfAgent], action: Callable[[SerfAgent], None], status: str
) -> None:
    """Apply an action to the agents at once, and record when an agent that is not their seed sees each new status."""
    trial, since_s = campaign.begin_trial(fault, "rack", members=[agent.name for agent in agents]), now_s()
    observer = campaign.installation.scheduler_hosts[-1].address
    seen_s: dict[str, float] = {}
    with ThreadPoolExecutor(len(agents)) as threads:
        actions = [asyncio.wrap_future(threads.submit(action, agent)) for agent in agents]
        async with await SerfClient.connect(observer, SERF_RPC_PORT, auth_key=RPC_AUTH) as serf:
            while any(agent.name not in seen_s for agent in agents) and now_s() - since_s < _GIVE_UP_S:
                for member in await serf.list_members():
                    if member.status == status:
                        seen_s.setdefault(member.name, now_s() - since_s)
                await asyncio.sleep(0.1)
        await asyncio.gather(*actions)
    limit = MAX_DETECTION_S if status == "failed" else None
    for agent in agents:
        campaign.record_metric(f"{fault}: detected, s", seen_s.get(agent.name), target=agent.name, limit=limit)
    campaign.end_trial(fault, "rack", trial, trials=len(agents))


def _read_emails(campaign: Campaign) -> defaultdict[tuple[str, str, str], list[float]]:
    """Return the times of the emails by member, `failed` or `left`, and `raised` or `resolved`."""
    campaign.history.poll()
    found: defaultdict[tuple[str, str, str], list[float]] = defaultdict(list)
    for mail in campaign.history.mails:
        body = email.message_from_string(mail["text"], policy=email.policy.default).get_body(("plain",))
        assert body is not None
        for state, status, member in _ALERT_TITLE.findall(body.get_content()):
            found[member, status, "resolved" if state == "RESOLVED" else "raised"].append(mail["at"])
    return found


async def _wait_for_email(campaign: Campaign, key: tuple[str, str, str]) -> float | None:
    deadline_s = now_s() + _GIVE_UP_S
    while not (times_s := _read_emails(campaign)[key]) and now_s() < deadline_s:
        await asyncio.sleep(1)
    return min(times_s, default=None)
