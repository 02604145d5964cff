"""The plans of the chaos campaigns. docs/explanation/reliability.md describes the method."""

from __future__ import annotations

from collections.abc import Iterator

from scripts.orchestrator.generator import LoadGenerator, LoadRequest
from tests.chaos.campaign import CampaignOptions, CampaignPlan
from tests.chaos.campaigns.clock_skew import LEASE_S, get_faketime_env, inject_clock_skew
from tests.chaos.campaigns.gossip import inject_gossip_faults
from tests.chaos.campaigns.host_failures import inject_freezes, inject_host_failures
from tests.chaos.campaigns.hostile import inject_hostile_jobs
from tests.chaos.campaigns.members import inject_member_churn
from tests.chaos.campaigns.message_replay import replay_messages
from tests.chaos.campaigns.mixed import inject_full_disks, inject_mixed_faults, mount_small_disks
from tests.chaos.campaigns.network import inject_packet_loss, inject_partitions
from tests.chaos.campaigns.outages import inject_outages
from tests.chaos.campaigns.replication import inject_broker_node_failures, inject_primary_failures
from tests.chaos.campaigns.server_failures import inject_broker_data_loss, inject_broker_faults, inject_database_faults
from tests.chaos.campaigns.service_kills import inject_kills
from tests.chaos.installation import FAST_SETTINGS


def _make_long_load(load: LoadGenerator, options: CampaignOptions) -> Iterator[LoadRequest]:
    return load.generate_leased(None, 8, 12) if options.short else load.generate_leased(None, 40, 60)


def _make_leased_load(load: LoadGenerator, options: CampaignOptions) -> Iterator[LoadRequest]:
    lease_s = options.lease_s or 3.0
    return load.generate_leased(lease_s, 1.0, 2 * lease_s + 6)


def _make_steady_load(load: LoadGenerator, options: CampaignOptions) -> Iterator[LoadRequest]:
    return load.generate_leased(None, 5, 10) if options.short else load.generate_leased(None, 10, 40)


def _make_misbehaving_load(load: LoadGenerator, _: CampaignOptions) -> Iterator[LoadRequest]:
    return load.generate_misbehaving()


PLANS: dict[str, CampaignPlan] = {
    "kills": CampaignPlan(inject_kills, "random services are killed with SIGKILL under load", minutes=8),
    "hosts": CampaignPlan(
        inject_host_failures,
        "worker hosts lose power, or their network cable is pulled",
        minutes=6,
        worker_hosts=10,
        slots=8,
        rate=0.8,
        load=_make_long_load,
        settings={**FAST_SETTINGS, "WARRENER_LEASE": "30s"},
        short_settings={"WARRENER_LEASE": "6s"},
    ),
    "freezes": CampaignPlan(
        inject_freezes,
        "workers or whole hosts freeze for longer than their leases, and then resume",
        minutes=4,
        worker_hosts=9,
        slots=6,
        rate=3,
        load=_make_leased_load,
    ),
    "broker": CampaignPlan(
        inject_broker_faults,
        "the broker is killed or frozen, or loses its queues or its disk",
        minutes=5,
        worker_hosts=3,
        slots=100,
        rate=4,
    ),
    "outages": CampaignPlan(
        inject_outages,
        "the database, the broker or all schedulers stop for minutes under long jobs",
        minutes=22,
        worker_hosts=2,
        short_worker_hosts=2,
        slots=12,
        rate=0,
        settings={},
        short_settings=FAST_SETTINGS,
        forbids_retries=True,
    ),
    "rebuild": CampaignPlan(
        inject_broker_data_loss,
        "a broker that holds 10,000 dispatches loses its disk",
        minutes=2,
        worker_hosts=4,
        slots=2_500,
        rate=0,
        settings={**FAST_SETTINGS, "WARRENER_LEASE": "30s", "WARRENER_DISPATCH_TIMEOUT": "30s"},
        short_settings={"WARRENER_DISPATCH_TIMEOUT": "15s"},
    ),
    "partitions": CampaignPlan(
        inject_partitions, "services are cut off from the broker", minutes=4, worker_hosts=8, rate=10
    ),
    "messages": CampaignPlan(
        replay_messages,
        "messages are duplicated, reordered, or replayed with yesterday's date",
        minutes=3,
        worker_hosts=3,
        slots=8,
        rate=10,
    ),
    "gossip": CampaignPlan(
        inject_gossip_faults,
        "Serf agents freeze, die or are partitioned, and membership updates are forged",
        minutes=9,
        worker_hosts=10,
        slots=8,
        rate=1.5,
        forbids_retries=True,
        load=_make_steady_load,
        settings={**FAST_SETTINGS, "WARRENER_LEASE": "30s", "WARRENER_DISPATCH_TIMEOUT": "60s"},
    ),
    "database": CampaignPlan(
        inject_database_faults,
        "the database is killed, restarted, frozen or cut off",
        minutes=6,
        worker_hosts=3,
        slots=8,
        rate=8,
    ),
    "quorum": CampaignPlan(
        inject_broker_node_failures,
        "a three-node RabbitMQ 4 cluster loses a queue leader during --trials runs",
        minutes=3,
        worker_hosts=2,
        short_worker_hosts=1,
        replicated="broker",
        slots=16,
        rate=0,
        settings={},
    ),
    "standby": CampaignPlan(
        inject_primary_failures,
        "a synchronous PostgreSQL standby is promoted during --trials runs",
        minutes=3,
        worker_hosts=2,
        short_worker_hosts=1,
        replicated="database",
        slots=16,
        rate=0,
        settings={},
    ),
    "members": CampaignPlan(
        inject_member_churn,
        "50 Serf agents (or --trials) join, and some of them leave or crash",
        minutes=2,
        worker_hosts=1,
        short_worker_hosts=1,
        rate=1,
        forbids_retries=True,
        settings={},
    ),
    "loss": CampaignPlan(inject_packet_loss, "hosts lose some of their packets", minutes=3, worker_hosts=5, rate=6),
    "disk": CampaignPlan(
        inject_full_disks,
        "disks of worker hosts fill up",
        minutes=2,
        worker_hosts=3,
        rate=6,
        prepare=mount_small_disks,
        load=lambda load, _: load.generate_may_fail(),
    ),
    "clock": CampaignPlan(
        inject_clock_skew,
        "services start with clocks that are off by hours or years, and clocks jump",
        minutes=4,
        load=lambda load, _: load.generate_timed(),
        get_host_env=get_faketime_env,
        settings={**FAST_SETTINGS, "WARRENER_LEASE": f"{LEASE_S}s"},
    ),
    "hostile": CampaignPlan(
        inject_hostile_jobs,
        "jobs and calls attack their workers, and a compromised worker forges messages",
        minutes=3,
        slots=8,
        rate=4,
        load=_make_misbehaving_load,
    ),
    "mixed": CampaignPlan(
        inject_mixed_faults,
        "random faults of all kinds, several at a time",
        minutes=7,
        worker_hosts=4,
        rate=6,
        load=_make_misbehaving_load,
    ),
}
