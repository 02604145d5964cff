"""Workers: their name, their slots, and how much of the host they leave to others.

The site of a worker: its folders, and its sources of files.

Settings: read once, in main(), from the environment; frozen, and passed down.

Every field is the variable `WARRENER_<FIELD>`, or the content of the file that `WARRENER_<FIELD>_FILE` names. Nothing
else in the library reads the environment. The settings stand in groups, a file each.

Schedulers: leases, shards, and how long old rows stay in the store.

Alerts: their receivers, their ways, and their delays.

The gateway, and its address for clients.

The Serf agent that a program may run beside itself.
"""

from __future__ import annotations

import difflib
import os
import re
import shlex
from collections.abc import Mapping
from datetime import timedelta
from pathlib import Path
from typing import Annotated, Any, Literal, Self

from pydantic import AfterValidator, BeforeValidator, Field, ValidationError, ValidationInfo, field_validator

from warrener.config.base import PRESETS, ByteSize, CommaList, CommonSettings, OptionalName, OptionalPath, Retention
from warrener.config.secret_files import FILE_SUFFIX, read_setting_files
from warrener.core.credentials import SECRET_NAME_PATTERN, SECRET_PREFIX, is_secret_reference
from warrener.core.errors import InvalidSettingsError
from warrener.core.ids import is_valid_name
from warrener.core.sizes import parse_size
from warrener.core.task_queues import LOCAL_TARGET, is_target_name, qualify_with_account
from warrener.core.validation import format_error_detail
from warrener.scheduling.retries import LeaseDuration, PositiveDuration

_SSH_DIR_URL = re.compile(r"ssh://([A-Za-z0-9._-]+@)?[A-Za-z0-9._-]+(:(?P<port>[0-9]{1,5}))?/(?!~)\S+")


class WorkerSettings(CommonSettings):
    """Workers: their name, their slots, and how much of the host they leave to others."""

    worker: OptionalName = ""
    """This worker's name; default `<kind>-<host>`. Two live workers must not share one, unless their jobs run on
    another host or in a batch system: then one works, and the other one stands by."""
    slots: int = Field(default_factory=lambda: max(2, os.cpu_count() or 2), ge=1, le=100_000)
    """The slots of a worker: so many tasks run at a time. More: better use of idle waiting; too many: the host
    swaps."""
    target: OptionalName = ""
    """The name of the target that this worker of jobs has: it takes the jobs that name it (`target: hpc`), and no
    others. Default: those that name none."""
    account: OptionalName = ""
    """The account that this worker has at a target whose owners have accounts of their own. It takes the jobs of that
    account alone, and logs in as that user unless `WARRENER_JOBS_AT` names another."""
    jobs_at: str = ""
    """Where the jobs of this worker run, if not on its host: `ssh://hpc.example.org/scratch/warrener`, a host and a
    folder there; `ssh://ada@hpc.example.org:2222/…` with a user and a port."""
    jobs_python: str = "python3"
    """The Python 3.11 or newer of that host, by its name or path."""
    other_sites: CommaList = ()
    """The ways of this worker of jobs to sites whose folders it does not share, separated by commas:
    `east=ssh://warrener@gw.example.org/var/lib/warrener/site`. Jobs of runs there get their files that way."""
    other_sites_python: str = "python3"
    """The Python 3.11 or newer of those hosts, by its name or path."""
    batch_system: Literal["", "slurm"] = ""
    """The batch system that runs the jobs of this worker: `slurm`; default this host. Its `slots` say how many jobs may
    wait or run there."""
    batch_options: str = ""
    """Further options of each submission there, as on a command line: `--partition=long --account=chemistry`."""
    orphan_after: PositiveDuration | Literal["never"] = timedelta(days=7)
    """How long jobs on another host or in a batch system go on while no worker looks after them; with `never`
    they go on to their own end. Longer: they outlive longer failures; forgotten ones cost as much more."""
    software: CommaList = (
        "apptainer", "docker", "gcc", "git", "mpirun", "nvidia-smi", "podman", "python3", "R", "sbatch", "ssh",
    )  # fmt: skip
    """Programs, separated by commas, that a worker looks for on its PATH and among the modules of MODULEPATH;
    `warrener workers NAME` shows those that it has."""
    labels: CommaList = ()
    """Labels of a worker's host, separated by commas: `ssd`, `rack=a3`. Tasks can require them."""
    build: str = Field(default="", max_length=100)
    """The build of this worker's own code, such as a commit. Tasks can require it."""
    dedicated: CommaList = ()
    """The only tasks that this worker does, separated by commas: `class=urgent`, `owner=ada`, `project=nisar`."""
    cpus: int = Field(default=0, ge=0, le=100_000)
    """The cores that the jobs of this worker may ask for together; 0: those of its host. More: jobs share cores."""
    memory: Annotated[int, BeforeValidator(lambda size: parse_size(str(size))), Field(le=2**59)] = 0
    """The memory that the jobs of this worker may ask for together; 0: that of its host. More: the host may swap."""
    gpus: CommaList = ()
    """The GPUs that this worker gives to its jobs, by number or UUID, separated by commas; default: all of them."""
    honour_load: bool = True
    """Whether a worker keeps slots empty while its host is busy with other things, or short of memory."""
    load_from: float = Field(default=3.0, ge=0.5, le=1000)
    """From how many runnable threads per core, besides its own tasks, a worker keeps slots empty. Larger: other
    programs there are slower. Too small: the worker yields to the broker and the database beside it."""
    load_full: float = Field(default=8.0, ge=0.5, le=1000)
    """At how many runnable threads per core, besides its own tasks, a worker begins no more tasks. Larger: more of the
    host is used, and all programs there are slower."""
    memory_from: float = Field(default=0.08, ge=0, le=1)
    """Below which share of free memory (of at most 32 GiB) a worker keeps slots empty; 0: never.

    Larger: less danger that the host runs out of memory; more slots stay empty.
    """
    memory_full: float = Field(default=0.03, ge=0, le=1)
    """Below which share of free memory (of at most 32 GiB) a worker begins no more tasks.

    Larger: less danger that the host runs out of memory; more slots stay empty.
    """

    @property
    def site_urls(self) -> dict[str, str]:
        """The URLs of the other sites, by their names."""
        return dict(entry.split("=", 1) for entry in self.other_sites)

    @field_validator("other_sites")
    @classmethod
    def _validate_other_sites(cls, entries: tuple[str, ...]) -> tuple[str, ...]:
        urls = {name: url for name, _, url in (entry.partition("=") for entry in entries)}
        if len(urls) < len(entries) or not all(
            is_valid_name(name) and _is_ssh_dir_url(url) for name, url in urls.items()
        ):
            raise ValueError("write SITE=ssh://USER@HOST/FOLDER once for each site, with its WARRENER_SITE_ROOT")
        return entries

    @field_validator("dedicated")
    @classmethod
    def _validate_dedicated(cls, entries: tuple[str, ...]) -> tuple[str, ...]:
        pairs = [entry.partition("=")[::2] for entry in entries]
        if pairs[16:] or not all(key in ("class", "owner", "project") and is_valid_name(name) for key, name in pairs):
            raise ValueError("write up to 16 of class=NAME, owner=NAME and project=NAME")
        return entries

    @field_validator("gpus")
    @classmethod
    def _validate_gpus(cls, names: tuple[str, ...]) -> tuple[str, ...]:
        if len({*names}) < len(names) or not all(
            re.fullmatch(r"[0-9]{1,3}|(GPU|MIG)-\S{1,80}", name) for name in names
        ):
            raise ValueError("name each device once, as in CUDA_VISIBLE_DEVICES: 0,1")
        return names

    @field_validator("target")
    @classmethod
    def _validate_target(cls, text: str) -> str:
        if text and not is_target_name(text):
            raise ValueError("the name of a target has no --; WARRENER_ACCOUNT names an account")
        return text

    @field_validator("account")
    @classmethod
    def _validate_account(cls, text: str, info: ValidationInfo) -> str:
        target = info.data.get("target", "")
        if text and (target in ("", LOCAL_TARGET) or not is_valid_name(qualify_with_account(target, text))):
            raise ValueError(
                "an account belongs to a target: set WARRENER_TARGET, and both as the targets file has them"
            )
        return text

    @field_validator("jobs_at")
    @classmethod
    def _validate_target_url(cls, text: str) -> str:
        if text and not _is_ssh_dir_url(text):
            raise ValueError(
                "write ssh://HOST/FOLDER or ssh://USER@HOST:PORT/FOLDER, with the whole path of the folder"
            )
        return text

    @field_validator("batch_options")
    @classmethod
    def _validate_batch_options(cls, text: str) -> str:
        args = shlex.split(text)  # a ValueError says what is wrong with it
        if args and not args[0].startswith("-"):
            raise ValueError(f"{args[0]!r} is no option: write them as on a command line, such as --partition=long")
        return text


def _is_ssh_dir_url(url: str) -> bool:
    found = _SSH_DIR_URL.fullmatch(url)
    return found is not None and 0 < int(found["port"] or 22) < 2**16


def _parse_stage_roots(value: object) -> object:
    if not isinstance(value, str):
        return value
    return tuple(part.strip() for part in re.findall(r"(?:ro:)?[^:\s][^:]*", value))


def _validate_ssh_key_reference(text: str) -> str:
    directory, _, name = text.rpartition("/")
    if text and not (is_secret_reference(directory) and SECRET_NAME_PATTERN.fullmatch(name)):
        raise ValueError("write secret://FOLDER/NAME, such as secret://hpc/key: any job could ask for secret://NAME")
    return text


class SiteSettings(CommonSettings):
    """The site of a worker: its folders, and its sources of files."""

    site: OptionalName = "local"
    """The name of the place whose file system this worker shares."""
    site_root: OptionalPath = None
    """The folder of the site on this host; default `<state>/site`."""
    stage_roots: Annotated[tuple[Path, ...], BeforeValidator(_parse_stage_roots)] = ()
    """Folders, separated by colons, outside the site that `file:` sources and destinations may lie in.

    `ro:/data` is only read. Default: none; for `warrener up` the folder that it was started in.
    """
    stage_hosts: CommaList = ()
    """Hosts (`host` or `host:port`), separated by commas, with private addresses that staging may fetch from."""
    stage_sftp: CommaList = ()
    """Folders on SSH hosts, separated by commas, that `sftp:` and `scp:` sources and destinations may lie in:
    `data.example.org/archive`, or `ro:data.example.org/archive` for one that is only read. Default: none."""
    stage_direct: CommaList = ()
    """SSH hosts, separated by commas, that may fetch large files directly from one another. Each file adds a throw-away
    key to `~/.ssh/authorized_keys` of its source; `host/path` names another file of keys. Default: none."""
    ssh: OptionalPath = None
    """The folder of this worker's SSH files, as OpenSSH writes them: `known_hosts`, `id_ed25519` or other keys, and
    `config` if users or ports differ. Default `<state>/ssh`."""
    ssh_key: Annotated[str, AfterValidator(_validate_ssh_key_reference)] = ""
    """The private key of this worker's logins, in place of those among its SSH files: `secret://hpc/key` is the file
    `hpc/key` among its secrets. No workflow can name a secret in a folder."""
    env_builder: Literal["auto", "uv", "pip"] = "auto"
    """The builder of environments; `auto`: uv if it is there, otherwise `python -m venv` and pip, which is slower."""
    secrets: OptionalPath = None
    """The folder of secrets, a file each; `secret://name` reads it at launch. Default `<state>/secrets`."""
    frameworks: OptionalPath = None
    """The file with the frameworks that `warrener serve frameworks` and `warrener up` serve. Default: none."""
    cgroup: str = Field(default="", max_length=1_000, pattern=r"^[A-Za-z0-9_@:./-]*$")
    """The control group, such as `/warrener`, below which each job gets one of its own. It holds the job to its
    `resources`. Unset: the group that systemd leaves to this worker (`Delegate=yes`, `DelegateSubgroup=programs`), or
    none."""
    keep_logs: PositiveDuration = timedelta(days=1)
    """How long a site keeps the whole of a job's log where it is longer than the MiB in the store.

    `warrener logs RUN TASK --whole` reads it. Of one job 64 MiB are kept, of all 2 GiB at most.
    Longer: more disk.
    """
    keep_folders: PositiveDuration | None = None
    """How long a site keeps the folder of a run that is over, and an environment that no run uses any more.

    Unset: 30 days at least, and then until less than a tenth of its disk, or 10 GB, is free. `warrener clean` removes
    them sooner. Longer: more disk; a run can be retried for as long.
    """

    keep_inputs: ByteSize | None = None
    """The room at a site for files that came from elsewhere with a `sha256`, such as `50GB`.

    Another run that wants the same file gets a copy, and nothing travels. Unset: none are kept. Larger: more disk.
    For the cache on a host of jobs behind SSH, and for that of guests, unset means 10 GB.
    It is read when a worker starts, because it belongs to the disk of one site.
    """

    @property
    def site_dir(self) -> Path:
        return self.site_root or self.state / "site"

    @property
    def ssh_dir(self) -> Path:
        return self.ssh or self.state / "ssh"

    @property
    def ssh_key_file(self) -> Path | None:
        return self.secrets_dir / self.ssh_key.removeprefix(SECRET_PREFIX) if self.ssh_key else None

    @property
    def secrets_dir(self) -> Path:
        return self.secrets or self.state / "secrets"


class AgentSettings(CommonSettings):
    """The Serf agent that a program may run beside itself."""

    agent: str = ""
    """`address[:port]` (port 7946): run a Serf agent within this program, which gossips there.

    It takes the place of `WARRENER_GOSSIP`. An address of this host, a name of it, or `0.0.0.0`.
    """
    agent_advertise: str = ""
    """`address[:port]` that other hosts reach the agent at, where it differs (NAT, several networks)."""
    agent_profile: Literal["lan", "wan", "local"] = "lan"
    """How patient Serf is: `lan` finds a failed host in about 7 s, `wan` in 30 s and more, and gossips less."""
    seeds: CommaList = ()
    """`host[:port]`, separated by commas: members that the agent joins; two or three are enough for any pool."""
    gossip_key: OptionalPath = None
    """The file of the key that encrypts gossip, the same on every host; default `<keys>/gossip.key`."""

    @property
    def gossip_key_file(self) -> Path:
        return self.gossip_key or self.keys_dir / "gossip.key"

    @property
    def agent_dir(self) -> Path:
        return self.state / "agent"


class AlertSettings(CommonSettings):
    """Alerts: their receivers, their ways, and their delays."""

    mail_servers: CommaList = ()
    """The mail servers for alerts, separated by commas, tried in turn: `smtp://user@host:587` (STARTTLS) or
    `smtps://user@host:465` (TLS from the beginning); `plain://127.0.0.1:25` for a relay on this host."""
    mail_secret: OptionalPath = None
    """The file with the password for the mail servers; only its owner may be able to read it."""
    mail_ca: OptionalPath = None
    """The certificates, in PEM, of authorities for the mail servers and the webhooks; default: the system's."""
    mail_from: str = ""
    """The sender of alert mails; default `warrener@<host>`."""
    mail_to: CommaList = ()
    """Addresses, separated by commas, that get every alert; with WARRENER_ALERT_ROUTES those that no route takes."""
    webhook: str = ""
    """Where alerts are also posted as JSON: `https://…`; this gets the same alerts as WARRENER_MAIL_TO."""
    webhook_secret: OptionalPath = None
    """The file with the key that signs what is posted to webhooks; only its owner may be able to read it."""
    alert_routes: OptionalPath = None
    """The YAML file that says who gets which alerts, and when not; docs/alerts.md explains it."""
    alert_window: PositiveDuration = timedelta(minutes=5)
    """How long alerts are gathered into one mail after a first one. Longer: fewer mails, which tell later."""
    alert_backlog: int = Field(default=50_000, ge=1, le=1_000_000_000)
    """How many tasks may be ready, and runs wait to be taken up, before an alert. More: busy hours alarm nobody; a real
    jam is told later."""
    alert_stuck: PositiveDuration = timedelta(days=1)
    """How long all tasks of a run may stand still before an alert. Longer: a stuck run is told later."""


class GatewaySettings(CommonSettings):
    """The gateway, and its address for clients."""

    listen: str = ""
    """Where the gateway listens: `unix:/path` (default `<state>/gateway.sock`) or `http://host:port`."""
    gateway: str = ""
    """Where clients find the gateway, and workers of jobs fetch code; default: where it listens."""
    token: str = ""
    """The bearer token of the gateway, 32 characters or more; TCP is refused without one.

    The gateway takes each of several, separated by commas; clients send the first.
    """
    trust_network: bool = False
    """Whether `listen` may be an address that other hosts can reach, where the token travels in the clear. Only for a
    network of containers, or behind a proxy with TLS."""
    backlog: int = Field(default=20_000, ge=1, le=1_000_000_000)
    """How many runs may be accepted and not yet taken up by a scheduler; beyond this the gateway answers 429. More:
    longer outages of schedulers are bridged, and the last runs wait longer."""
    workers_most: int = Field(default=5_000, ge=1, le=1_000_000)
    """How many workers schedulers and the gateway know at a time. More: more memory, and longer rounds. Further ones
    get no work, and an alert tells of them: any program that may write to the broker can invent workers."""

    @property
    def listen_url(self) -> str:
        return self.listen or f"unix:{self.state / 'gateway.sock'}"

    @property
    def gateway_url(self) -> str:
        return self.gateway or self.listen_url


class SchedulerSettings(CommonSettings):
    """Schedulers: leases, shards, and how long old rows stay in the store."""

    shards: int = Field(default=64, ge=1, le=1024)
    """Fixed when the deployment is made. More: finer spreading over schedulers, more queues."""
    shard_lease: PositiveDuration = timedelta(seconds=6)
    """How long a silent scheduler keeps its shards. Longer: outlives longer pauses; its runs wait as long.

    Read at the start: a scheduler that expects less than another allows itself would take its shards from it.
    """
    lease: LeaseDuration = timedelta(seconds=30)
    """How long an attempt may go without a heartbeat, unless its task says otherwise.

    Longer: attempts outlive longer outages; the work of a dead worker waits as long.

    Read at the start: schedulers and workers must reckon with the same lease, or work that runs is taken for lost.
    """
    order_timeout: PositiveDuration = timedelta(seconds=60)
    """How long an order may lie unclaimed before it is sent again. Longer: fewer are sent twice; a lost one waits."""
    site_lost_after: PositiveDuration = timedelta(minutes=15)
    """How long all workers of a site may be silent before `on_site_lost` applies. Longer: outlives longer repairs."""
    elastic: OptionalPath = None
    """The file of rules by which `warrener serve elastic` starts and stops workers."""
    keep_runs: Retention = None
    """How long finished runs stay in the store, with their keys, or `forever`. Longer: a larger database."""
    old_runs: Literal["archive", "purge"] = "archive"
    """Whether finished runs then go into files of the archive, or away."""
    archive: OptionalPath = None
    """The folder of the archive, on each scheduler's host; default `<state>/archive`."""
    keep_archive: Retention = None
    """How long a file of the archive is kept after the last run came into it, or `forever`. Longer: more disk."""
    keep_evidence: PositiveDuration = timedelta(days=90)
    """How long parked messages are kept, and reports that were not applied. Longer: a larger database."""

    @field_validator("order_timeout")
    @classmethod
    def _validate_dispatch_timeout(cls, value: timedelta) -> timedelta:
        if value < timedelta(seconds=1):
            raise ValueError("must be 1s or more, or orders expire before a worker can claim them")
        return value

    @field_validator("site_lost_after")
    @classmethod
    def _validate_site_lost_after(cls, value: timedelta) -> timedelta:
        if value < timedelta(seconds=30):
            raise ValueError("must be 30s or more, or a site is lost between two heartbeats")
        return value

    @property
    def archive_dir(self) -> Path:
        return self.archive or self.state / "archive"


_PREFIX = "WARRENER_"
_NON_SETTING_VARIABLES = frozenset(
    f"{_PREFIX}{name}"
    for name in (
        "CRASH_AT",
        "RUN",
        "TASK",
        "ATTEMPT",
        "OUTPUT",
        "FUNCTION",
        "SIMULATIONS",
        "DEFER_TOKEN",
        "CACHED",
        "PROGRESS",
        "LAST_PROGRESS",
        "CHECKPOINT",
        "RESUME",
    )
)
"""Our variables that are no settings: for tests, for logs, and for jobs and isolated functions."""


def _format_problem_suffix(message: str) -> str:
    return f" {message}" if message.startswith("must ") else f": {message}"


class Settings(AlertSettings, SiteSettings, WorkerSettings, SchedulerSettings, GatewaySettings, AgentSettings):
    """The settings of a program. A part that needs one group of settings takes that group."""

    @classmethod
    def read(cls, **overrides: Any) -> Self:
        """Read the environment and the files that it names; `given` values win.

        Raises InvalidSettings, which names each wrong variable.
        """
        cls._reject_unknown_variables(os.environ)
        variables = {f"{_PREFIX}{name.upper()}": name for name in cls.model_fields if name not in overrides}
        files = {variables[name]: text for name, text in read_setting_files(os.environ, variables).items()}
        from_env = {name: os.environ[variable] for variable, name in variables.items() if variable in os.environ}
        values = from_env | files | overrides
        try:
            return cls.model_validate({**PRESETS.get(values.get("preset", "laptop"), {}), **values})
        except ValidationError as error:
            problems = [
                f"WARRENER_{field.upper()}{FILE_SUFFIX if field in files else ''}{_format_problem_suffix(format_error_detail(problem))}"
                for problem in error.errors(include_url=False)
                for field in [str(problem["loc"][0]) if problem["loc"] else ""]
            ]
            raise InvalidSettingsError("\n".join(problems)) from error

    @classmethod
    def _reject_unknown_variables(cls, environ: Mapping[str, str]) -> None:
        """Raise InvalidSettings for unknown variables of our prefix: a misspelt one must not be ignored."""
        settings = {f"{_PREFIX}{name.upper()}" for name in cls.model_fields}
        known = settings | {name + FILE_SUFFIX for name in settings} | _NON_SETTING_VARIABLES
        unknown = sorted(name for name in environ if name.startswith(_PREFIX) and name not in known)
        if unknown:
            suggestions = [difflib.get_close_matches(name, known, n=1) for name in unknown]
            raise InvalidSettingsError(
                "\n".join(
                    f"{name}: there is no such setting" + (f"; did you mean {match[0]}?" if match else "")
                    for name, match in zip(unknown, suggestions, strict=True)
                )
            )
