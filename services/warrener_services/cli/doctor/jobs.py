"""The place where jobs run, if that is not this host: another host behind SSH, or a batch system."""

from __future__ import annotations

from collections.abc import Sequence
from urllib.parse import urlsplit

from warrener.errors import Unavailable
from warrener.ids import WorkerName
from warrener.kinds import Kind
from warrener.settings import Settings
from warrener.ssh.hosts import SshHosts
from warrener.target import CannotTell, Words
from warrener.targets.batch.reach import Here
from warrener.targets.batch.systems import BATCH_SYSTEMS
from warrener.targets.keepers import KeeperFolder
from warrener.targets.remote.by_ssh import at_url
from warrener.worker.keeper import KeepersWords
from warrener.worker.program import worker_name
from warrener_services.cli.screen import span

from .findings import Finding, Look, fault, unused, warning, well


async def look_at_batch_system(settings: Settings) -> list[Finding]:
    """Ask the batch system for our jobs."""
    about = "batch system"
    if not settings.batch_system:
        return [unused(about, "none is asked from here")]
    if settings.jobs_at:
        return [unused(about, "the host of the jobs asks it, and it was not tried; `squeue` there has to work")]
    rows = await Here().ask(BATCH_SYSTEMS[settings.batch_system](()).look())
    if isinstance(rows, CannotTell):
        return [fault(about, rows.why, "run workers on a host where `squeue` works; SLURM_CONF may have to be set")]
    there = sum(row.phase != "ended" for row in rows)
    says = f"{settings.batch_system} answers; {there} of our jobs are there. Its nodes must see {settings.site_folder}"
    return [well(about, says)]


async def look_at_the_host(settings: Settings) -> list[Finding]:
    """Log in at the host of the jobs, and start the program there that runs them."""
    about = "host of the jobs"
    if not settings.jobs_at:
        return [unused(about, "it is that of their worker")]
    hosts = SshHosts(settings.ssh_folder)
    try:
        channel = await at_url(hosts, settings.jobs_at, settings.jobs_python, worker="doctor")()
        await channel.ask("try_out", folder=urlsplit(settings.jobs_at).path)
        channel.close()
    except Unavailable as error:
        return [fault(about, str(error), "see docs/operating/clusters.md")]
    except OSError as error:
        return [fault(about, str(error), f"let our user write to the folder of {settings.jobs_at}")]
    finally:
        await hosts.close()
    return [well(about, f"{settings.jobs_at} answers")]


async def look_at_the_keeper(settings: Settings) -> list[Finding]:
    """Find out which worker looks after the jobs elsewhere."""
    if not settings.jobs_at and not settings.batch_system:
        return []
    name = worker_name(settings, Kind.JOB, (settings.target,) if settings.target else ())
    if not settings.jobs_at:
        keepers = settings.site_folder / "keepers"
        return [_keeper(name, await KeeperFolder(keepers / name).hear(""))] if keepers.is_dir() else []
    hosts = SshHosts(settings.ssh_folder)
    try:
        channel = await at_url(hosts, settings.jobs_at, settings.jobs_python, worker=name)()
        words = Words(*await channel.ask("hear", host=""))
        channel.close()
    except (Unavailable, OSError):
        return []  # that is a finding about the host
    finally:
        await hosts.close()
    return [_keeper(name, words)]


def _keeper(name: WorkerName, words: Words) -> Finding:
    about = "keeper of the jobs"
    if not words.token:
        return unused(about, f"no worker {name} has been at work there yet")
    said = KeepersWords.read(words.said)
    if words.silent_s < said.lease_s and not said.left:
        return well(about, f"worker {name} on {said.host} looks after them")
    silent = f"nobody has looked after the jobs of {name} for {span(words.silent_s)}; they go on"
    return warning(about, silent, f"start a worker {name}, on {said.host} or another host")


LOOKS: Sequence[tuple[str, Look]] = (
    ("host of the jobs", look_at_the_host),
    ("batch system", look_at_batch_system),
    ("keeper of the jobs", look_at_the_keeper),
)
"""The examinations, by name."""
