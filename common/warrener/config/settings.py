"""The settings of Warrener's services, grouped into one class per component.

Settings are read from the environment once, in `main()`. They are immutable, and are passed to the code that needs
them. No other part of the library reads the environment.

Each field is set by the variable `WARRENER_<FIELD>`, or by the content of the file that `WARRENER_<FIELD>_FILE` names.
The docstrings of the classes and fields are shown to users by the CLI and in the settings reference.
"""

from __future__ import annotations

import difflib
import json
import os
import re
import shlex
from collections.abc import Iterable, Mapping
from datetime import timedelta
from pathlib import Path
from typing import Annotated, Any, Literal, Self

from pydantic import (
    AfterValidator,
    BeforeValidator,
    Field,
    ValidationError,
    ValidationInfo,
    field_validator,
)

from warrener.config.base import PRESETS, CommaList, CommonSettings, OptionalName, OptionalPath, Retention
from warrener.config.secret_files import FILE_SUFFIX, read_setting_files
from warrener.config.target_address import LOCAL_TYPE, TargetAddress, parse_target_address
from warrener.config.transport_security import check_url
from warrener.core.errors import InvalidSettingsError
from warrener.core.shell_and_paths import split_stage_roots
from warrener.core.system.host import count_cpus
from warrener.formats.duration_fields import Duration, LeaseDuration, PositiveDuration
from warrener.formats.redaction import SECRET_NAME_PATTERN, SECRET_PREFIX, is_secret_reference
from warrener.formats.sizes import parse_size
from warrener.formats.validation_messages import format_error_detail
from warrener.model.ids import is_valid_name
from warrener.model.pilots import PilotConfig
from warrener.model.task_queues import LOCAL_TARGET, is_target_name, qualify_with_account
from warrener.plugins import PluginGroup
from warrener.scheduling.placement import DEFAULT_PLACEMENT_STRATEGY

_HOST_PATTERN = r"([A-Za-z0-9._-]+|\[[0-9A-Fa-f]*:[0-9A-Fa-f:]+\])"
_UI_LISTEN_URL = re.compile(rf"http://{_HOST_PATTERN}:(?P<port>[0-9]{{1,5}})")
_PUBLIC_URL = re.compile(
    rf"(?P<origin>https?://{_HOST_PATTERN}(:[0-9]{{1,5}})?)(?P<path>(/[A-Za-z0-9_~@-][A-Za-z0-9._~@-]*)*)/?"
)


class WorkerSettings(CommonSettings):
    """Settings for workers: their names, their capacity, and how much of the host they leave to other processes."""

    worker: OptionalName = ""
    """The worker's name. The default is `<kind>-<host>`.

    Two running workers may share a name only if their jobs run on another host or in a batch system. One of them is
    then active, and the other is a standby.
    """
    slots: int = Field(default_factory=lambda: max(2, count_cpus()), ge=1, le=100_000)
    """The number of slots, which determines how many tasks the worker runs concurrently.

    More slots use the host better when tasks spend their time waiting, but too many make the host swap.
    """
    target_name: OptionalName = ""
    """The name of the target that this job worker serves.

    The worker runs only jobs that specify this target, such as `target: hpc`. By default, it runs the jobs that specify
    no target.
    """
    account: OptionalName = ""
    """The account that this worker uses on a target where each owner has a separate account.

    The worker runs only that account's jobs. It logs in as that user, unless `WARRENER_TARGET` specifies another.
    """
    target: str = LOCAL_TYPE
    """Where jobs run: `local`, `slurm`, `sge`, `htcondor`, `ssh://HOST`, `kubernetes`, or the name of a plug-in.

    For a batch system on another host, write `slurm+ssh://HOST`, `sge+ssh://HOST` or `htcondor+ssh://HOST`.
    To specify a user, a port and a directory, write `ssh://ada@hpc.example.org:2222/scratch/warrener`. The default
    directory is below `~/warrener-jobs`. `WARRENER_SLOTS` limits how many jobs may be in a batch system.
    To specify a context and a namespace, write `kubernetes://CONTEXT/NAMESPACE`.
    """
    target_config: str = ""
    """The settings for the type of `WARRENER_TARGET`, such as Kubernetes' images or a Grid Engine's resource names.

    Write a table in `warrener.toml`, or a JSON object in the variable.
    """
    target_python: str = "python3"
    """The name or path of Python 3.11 or newer on the host given by `WARRENER_TARGET`.

    If `python3` is too old, a program such as `python3.12` is used, from the PATH or from `~/.local/bin`.
    """
    target_init: str = ""
    """Bash lines that run on the SSH host of `WARRENER_TARGET` before Python starts, such as `module load python`.

    They run in the environment of a login shell. If a line fails, the worker does not use the host.
    """
    other_sites: CommaList = ()
    """The SSH URLs through which this job worker reaches sites whose file system it does not share.

    Separate them with commas, and write each as `east=ssh://warrener@gw.example.org/var/lib/warrener/site`. Jobs whose
    run is at one of these sites transfer their files over that connection.
    """
    other_sites_python: str = "python3"
    """The name or path of Python 3.11 or newer on the hosts given by `WARRENER_OTHER_SITES`."""
    batch_options: str = ""
    """Additional command-line options for every batch submission, such as `--partition=long --account=chemistry`."""
    pilots: str = ""
    """The maximum number of pilot jobs, which are batch jobs that each run many tasks. The default is 0.

    To size them too, write `max=4,cpus=32,memory=64GiB,gpus=1,time=2h,idle=1m` or some of these keys, or a table in
    `warrener.toml`. Targets without a batch system ignore this.
    """
    overrides: str = ""
    """The `resources`, `target_options` and `timeout` that replace those of jobs, by task name or `*` pattern.

    Write a table in `warrener.toml`, or a JSON object in the variable. It applies to the workflows that a client loads.
    """
    check_inputs: bool = False
    """Whether `warrener run` and `my_workflow.run()` behave as with `--check-inputs`. Servers ignore this."""
    inherit_env: bool = False
    """Whether jobs inherit all environment variables, except those that start with `WARRENER_`.

    They come from the local command that started the run, or else from the worker.
    Otherwise they inherit only PATH, HOME, LANG, TMPDIR and the locations of modules and container engines.
    The embedded server enables this by default, and so does
    `warrener up` unless it listens on a TCP port. Jobs on SSH hosts never inherit variables from the worker.
    Batch jobs inherit the environment on the login node unless this is explicitly false for a worker on that node.
    They inherit variables that look like credentials from such a worker only if it is true.
    """
    sandbox: bool = False
    """Whether the jobs and package installers on this host run under Bubblewrap.

    They then see only the system's software, their own directories and their project's staging roots, and cannot read
    the worker's credentials. A worker that cannot create the sandbox does not start.
    """
    keep_jobs: bool = False
    """Whether the jobs on this host keep running when their worker stops, so that its next process reattaches to them.

    Enable this if the worker is restarted under the same name, and its supervisor does not kill its child processes.
    Otherwise, a stopping worker waits for its jobs within `WARRENER_STOP_TIMEOUT`, and hands the rest back. It is
    enabled for `warrener up`, the embedded server and the hosts of an installation file.
    """
    max_suspension: PositiveDuration = timedelta(hours=12)
    """How long a job or transfer on this host stays suspended while no scheduler extends its lease, before it ends.

    With a longer time, jobs survive longer outages, but abandoned ones keep their memory and locks for longer.
    On a single user's server, the default is one minute.
    """
    orphan_after: PositiveDuration | Literal["never"] = timedelta(days=7)
    """How long jobs on another host or in a batch system keep running while no worker monitors them.

    With `never`, they run to completion. With a longer time, jobs survive longer outages, but abandoned jobs waste more
    resources.
    """
    software: CommaList = (
        "apptainer", "docker", "gcc", "git", "mpirun", "nvidia-smi", "podman", "python3", "R", "sbatch", "ssh",
    )  # fmt: skip
    """A comma-separated list of programs that the worker searches for on its PATH and among the modules in MODULEPATH.

    `warrener workers show NAME` shows the programs that it found.
    """
    labels: CommaList = ()
    """A comma-separated list of labels for the worker's host, such as `ssd` or `rack=a3`. Tasks can require labels."""
    build: str = Field(default="", max_length=100)
    """The version of the worker's own code, such as a commit hash. Tasks can require a specific build."""
    dedicated: CommaList = ()
    """Restricts the worker to the tasks of certain classes, owners or projects.

    Separate the entries with commas, and write each as `class=urgent`, `owner=ada` or `project=nisar`.
    """
    cpus: int = Field(default=0, ge=0, le=100_000)
    """The total number of cores that this worker's jobs may request, or 0 for all cores of the host.

    If the value exceeds the host's number of cores, jobs share cores.
    """
    memory: Annotated[int, BeforeValidator(lambda size: parse_size(str(size))), Field(le=2**59)] = 0
    """The total memory that this worker's jobs may request, or 0 for all memory of the host.

    If the value exceeds the host's memory, the host may swap.
    """
    gpus: CommaList = ()
    """A comma-separated list of the GPUs, by index or UUID, that this worker assigns to jobs. The default is all GPUs.
    """
    load_throttle: bool = True
    """Whether the worker leaves slots unused while its host is busy with other processes or is low on memory."""
    load_low: float = Field(default=3.0, ge=0.5, le=1000)
    """The load at which the worker starts to leave slots unused, in runnable threads per core excluding its own tasks.

    A higher value slows down the other processes on the host. If the value is too low, the load of a broker or a
    database on the same host throttles the worker.
    """
    load_high: float = Field(default=8.0, ge=0.5, le=1000)
    """The load at which the worker stops starting tasks, in runnable threads per core excluding its own tasks.

    A higher value uses more of the host, but slows down all processes on it.
    """
    free_memory_low: float = Field(default=0.08, ge=0, le=1)
    """The fraction of free memory below which the worker starts to leave slots unused, or 0 to disable this.

    The fraction refers to the host's memory or to 32 GiB, whichever is less. A higher value lowers the risk of running
    out of memory, but leaves more slots unused.
    """
    free_memory_critical: float = Field(default=0.03, ge=0, le=1)
    """The fraction of free memory below which the worker stops starting tasks.

    The fraction refers to the host's memory or to 32 GiB, whichever is less. A higher value lowers the risk of running
    out of memory, but leaves more slots unused.
    """

    @property
    def target_address(self) -> TargetAddress:
        """The parts of `target`."""
        return parse_target_address(self.target)

    @property
    def pilot_config(self) -> PilotConfig | None:
        """The parts of `pilots`, or `None` if they are off or the target has no batch system."""
        if not (self.pilots and self.target_address.batch_system):
            return None
        from warrener.config.pilots import parse_pilots

        fields = parse_pilots(self.pilots)
        return PilotConfig(**fields) if fields else None

    @property
    def site_urls(self) -> dict[str, str]:
        """The SSH URLs of the other sites, by site name."""
        return dict(entry.split("=", 1) for entry in self.other_sites)

    @field_validator("other_sites")
    @classmethod
    def _validate_other_sites(cls, entries: tuple[str, ...]) -> tuple[str, ...]:
        try:
            urls = {name: parse_target_address(url) for name, _, url in (entry.partition("=") for entry in entries)}
        except ValueError:
            urls = {}
        if len(urls) < len(entries) or not all(
            is_valid_name(name) and url.host and url.directory.startswith("/") for name, url in urls.items()
        ):
            raise ValueError(
                "write SITE=ssh://USER@HOST/DIRECTORY once for each site, where DIRECTORY is its WARRENER_SITE_ROOT"
            )
        if len({url.type for url in urls.values()}) > 1:
            raise ValueError("use the same URL scheme for all sites")
        return entries

    @field_validator("dedicated")
    @classmethod
    def _validate_dedicated(cls, entries: tuple[str, ...]) -> tuple[str, ...]:
        pairs = [entry.partition("=")[::2] for entry in entries]
        if pairs[16:] or not all(key in ("class", "owner", "project") and is_valid_name(name) for key, name in pairs):
            raise ValueError("write up to 16 entries of the form class=NAME, owner=NAME or project=NAME")
        return entries

    @field_validator("gpus")
    @classmethod
    def _validate_gpus(cls, names: tuple[str, ...]) -> tuple[str, ...]:
        if len({*names}) < len(names) or not all(
            re.fullmatch(r"[0-9]{1,3}|(GPU|MIG)-\S{1,80}", name) for name in names
        ):
            raise ValueError("list each device once, as in CUDA_VISIBLE_DEVICES: 0,1")
        return names

    @field_validator("target_name")
    @classmethod
    def _validate_target_name(cls, text: str) -> str:
        if text and not is_target_name(text):
            raise ValueError("a target name must not contain --; use WARRENER_ACCOUNT to select an account")
        return text

    @field_validator("account")
    @classmethod
    def _validate_account(cls, text: str, info: ValidationInfo) -> str:
        target = info.data.get("target_name", "")
        if text and (target in ("", LOCAL_TARGET) or not is_valid_name(qualify_with_account(target, text))):
            raise ValueError(
                "an account belongs to a target; set WARRENER_TARGET_NAME too, with the names from the targets file"
            )
        return text

    @field_validator("target")
    @classmethod
    def _validate_target(cls, text: str) -> str:
        text = text or LOCAL_TYPE
        parse_target_address(text)
        return text

    @field_validator("target_config", "overrides")
    @classmethod
    def _validate_json_object(cls, text: str) -> str:
        try:
            values = json.loads(text or "{}")
        except ValueError as error:
            raise ValueError(f"this is not valid JSON: {error}") from None
        if not isinstance(values, dict):
            raise ValueError("write a JSON object, or a table in warrener.toml")  # noqa: TRY004
        return json.dumps(values, sort_keys=True) if values else ""  # The name of a target depends on this text.

    @field_validator("pilots")
    @classmethod
    def _validate_pilots(cls, text: str) -> str:
        if text:
            from warrener.config.pilots import parse_pilots

            parse_pilots(text)
        return text

    @field_validator("batch_options")
    @classmethod
    def _validate_batch_options(cls, text: str, info: ValidationInfo) -> str:
        args = shlex.split(text)  # This raises a descriptive ValueError if the quoting is invalid.
        takes_assignments = not info.data.get("target", "").startswith(("slurm", "sge"))  # HTCondor does.
        if args and not args[0].startswith("-") and not (takes_assignments and "=" in args[0]):
            raise ValueError(
                f"{args[0]!r} is not an option; write options as on a command line, such as --partition=long"
            )
        return text


def _parse_stage_roots(value: object) -> object:
    """Convert the directories to paths. The locations in buckets remain strings."""
    if isinstance(value, str):
        value = split_stage_roots(value)
    return tuple(_parse_stage_root(str(root)) for root in value) if isinstance(value, (list, tuple)) else value


def _parse_stage_root(root: str) -> Path | str:
    url = root.removeprefix("ro:")
    return root.removesuffix(url) + _validate_bucket_url(url) if url.startswith("s3://") else Path(root)


def _validate_ssh_key_reference(text: str) -> str:
    directory, _, name = text.rpartition("/")
    if text and not (is_secret_reference(directory) and SECRET_NAME_PATTERN.fullmatch(name)):
        raise ValueError(
            "write secret://DIRECTORY/NAME, such as secret://hpc/key, because any job could read secret://NAME"
        )
    return text


def _validate_bucket_url(text: str) -> str:
    url = text.removesuffix("/")
    if text and (not re.fullmatch(r"s3://[\w.-]+(/[^/*]+)*", url) or {".", ".."} & {*url.split("/")}):
        raise ValueError("write s3://BUCKET or s3://BUCKET/PREFIX")
    return url


DEFAULT_STAGE_MAX_WAIT = timedelta(minutes=10)


class SiteSettings(CommonSettings):
    """Settings for a worker's site: its directories and the locations from which it may stage files."""

    site: OptionalName = "local"
    """The name of the worker's site. All workers of a site share a file system, or the same `storage`."""
    site_root: OptionalPath = None
    """The site's root directory on this host. The default is `<state>/site`."""
    storage: Annotated[str, AfterValidator(_validate_bucket_url)] = ""
    """The location in a bucket, as `s3://BUCKET/PREFIX`, where Warrener may keep its own files. The default is none.

    In a distributed installation, it holds the files of all runs, so that workers need no shared file system. Set it on
    the gateway and on all job, staging and environment workers of a site. Each installation needs its own prefix.
    Workflows cannot refer to anything below it. The server and the credentials come from the usual AWS configuration.
    """
    stage_roots: Annotated[tuple[Path | str, ...], BeforeValidator(_parse_stage_roots)] = ()
    """A colon-separated list of directories that workflows may use for job inputs, `publish`, `file:` URLs and sensors.

    Write `ro:/data` for read-only access. The default is none, except that `warrener up` allows the directory in which
    it was started and that of each workflow. An entry can also be `s3://BUCKET` or `s3://BUCKET/PREFIX`. Without such
    an entry, a single user's server allows all buckets, and any other server allows none. In a path or a prefix,
    `{project}` stands for the run's project, as in `/data/{project}`.
    """
    trust_workflow_directories: bool = False
    """Whether a workflow may use its own directory, and any input, even outside `WARRENER_STAGE_ROOTS`.

    Under `warrener up`, the default is true. Use it only where everyone who can submit workflows may read and write all
    files of the worker's user.
    """
    stage_hosts: CommaList = ()
    """A comma-separated list of hosts with private addresses, as `host` or `host:port`, that staging may fetch from.

    The webhooks of workflows may use these hosts too.
    """
    stage_max_wait: Duration = DEFAULT_STAGE_MAX_WAIT
    """How long a download waits in total for a web server that answers 429 or 503, before it fails.

    A longer wait outlasts more outages, but holds a slot of the worker.
    """
    stage_sftp: CommaList = ()
    """A comma-separated list of directories on SSH hosts that `sftp:` and `scp:` sources and destinations may refer to.

    Write `data.example.org/archive`, or `ro:data.example.org/archive` for read-only access. Workflows use the worker's
    SSH keys there. The default is none, except that a single user's server allows its target, the hosts in
    `WARRENER_STAGE_HOSTS`, and all hosts with a public address. In a directory, `{project}` stands for the run's
    project.
    """
    stage_direct: CommaList = ()
    """A comma-separated list of SSH hosts that may copy large files directly from one another.

    Each transfer adds a single-use key to `~/.ssh/authorized_keys` on the source host. Write `host/path` to use a
    different authorized keys file. The default is none.
    """
    ssh: OptionalPath = None
    """The directory that contains the worker's SSH files in OpenSSH format.

    These are `known_hosts`, private keys such as `id_ed25519`, and `config` if hosts need different users or ports. The
    default is `<state>/ssh`, except that a single user's server uses `~/.ssh` and the user's agent, as `ssh` does.
    """
    ssh_key: Annotated[str, AfterValidator(_validate_ssh_key_reference)] = ""
    """The private key for the worker's SSH logins, used instead of the keys in its SSH directory.

    For example, `secret://hpc/key` is the file `hpc/key` in the secrets directory. Jobs cannot request this key,
    because workflows cannot refer to secrets in a subdirectory.
    """
    venv_installer: Literal["auto", "uv", "pip"] = "auto"
    """The tool that installs the packages of `pip`.

    `auto` uses uv if the host that builds the environment has it, and otherwise pip, which is slower.
    """
    secrets: OptionalPath = None
    """The directory of secrets, with one file per secret.

    A reference such as `secret://name` in a job of the project `default` means such a file, unless that secret was set
    with `warrener admin set`. The secrets of webhooks are in `webhooks/`, or in `projects/PROJECT/webhooks/` for other
    projects. The default is `<state>/secrets`.
    """
    cgroup: str = Field(default="", max_length=1_000, pattern=r"^[A-Za-z0-9_@:./-]*$")
    """The cgroup, such as `/warrener`, under which each job gets its own cgroup to enforce its `resources`.

    By default, the worker uses the cgroup that systemd delegates to it (`Delegate=yes`, `DelegateSubgroup=programs`),
    if there is one.
    """
    max_processes: int | None = Field(default=None, ge=64, le=4_000_000)
    """How many processes and threads the jobs of a shared worker may have together. One job may have a quarter of them.

    All processes of the worker's Unix user count. With a limit, jobs also yield the cores to their worker. An
    installation file sets this from a pool's `limits`.
    """
    log_retention: PositiveDuration = timedelta(days=1)
    """How long a site keeps the full log of a job whose log exceeds the 1 MiB stored in the database.

    `warrener logs RUN TASK --full` reads the full log. A site keeps at most 64 MiB per job and 2 GiB in total. A
    longer period uses more disk space.
    """
    run_dir_retention: PositiveDuration | None = None
    """How long finished runs keep their files, environments and uploads. Gateways apply this setting.

    By default, they keep them while they are in the database, or until `warrener clean`. What that command keeps is
    never deleted. A longer period uses more disk space, but allows later reruns and cache hits.
    """

    @property
    def local_stage_roots(self) -> tuple[Path, ...]:
        return tuple(root for root in self.stage_roots if isinstance(root, Path))

    @property
    def site_dir(self) -> Path:
        return self.site_root or self.state / "site"

    @property
    def run_storage(self) -> str:
        """The `storage` that holds the files of runs. It is empty if all workers are in one process, and need none."""
        return "" if self.has_memory_broker else self.storage

    @property
    def ssh_dir(self) -> Path:
        return self.ssh or self.state / "ssh"

    @property
    def ssh_key_file(self) -> Path | None:
        return self.secrets_dir / self.ssh_key.removeprefix(SECRET_PREFIX) if self.ssh_key else None

    @property
    def secrets_dir(self) -> Path:
        return self.secrets or self.state / "secrets"


class SerfAgentSettings(CommonSettings):
    """Settings for the Serf agent that a service can run itself."""

    agent: str = ""
    """The `address[:port]` on which this service runs its own Serf agent. The default port is 7946.

    The address is an IP address or a name of this host, or `0.0.0.0`. This setting replaces `WARRENER_GOSSIP`.
    """
    agent_advertise: str = ""
    """The `address[:port]` at which other hosts reach the agent, if it differs because of NAT or multiple networks."""
    agent_profile: Literal["lan", "wan", "local"] = "lan"
    """Serf's timing profile.

    `lan` detects a failed host in about 7 s. `wan` takes 30 s or more, and sends less traffic.
    """
    seeds: CommaList = ()
    """A comma-separated list of gossip members, as `host[:port]`, that the agent joins.

    Two or three are enough for a cluster of any size.
    """
    gossip_key: OptionalPath = None
    """The file with the key that encrypts gossip.

    It must be the same on every host. The default is `<keys>/gossip.key`.
    """

    @property
    def gossip_key_file(self) -> Path:
        return self.gossip_key or self.keys_dir / "gossip.key"

    @property
    def agent_dir(self) -> Path:
        return self.state / "agent"


LOCAL_MAIL_SERVER = "plain://127.0.0.1:25"
"""The mail transfer agent of this host."""


class AlertSettings(CommonSettings):
    """Settings for alerts: their recipients, delivery channels and thresholds."""

    mail_servers: CommaList = ()
    """A comma-separated list of SMTP servers for alerts, which are tried in order.

    Use `smtp://user@host:587` for STARTTLS, `smtps://user@host:465` for implicit TLS, or `plain://127.0.0.1:25` for a
    relay on this host. That relay is the default for `warrener up` and the embedded server.
    """
    mail_secret: OptionalPath = None
    """The file that contains the password for the SMTP servers, or the client secret for OAuth.

    It must be readable only by its owner.
    """
    mail_oauth_url: str = ""
    """The token endpoint of an OAuth provider. With it, the users in `WARRENER_MAIL_SERVERS` log in with a token.

    For Microsoft 365, it is `https://login.microsoftonline.com/TENANT/oauth2/v2.0/token`.
    """
    mail_oauth_client_id: str = ""
    """The ID of the application that requests the token for the SMTP servers."""
    mail_oauth_scope: str = "https://outlook.office365.com/.default"
    """The scope of the token for the SMTP servers. The default is that of Microsoft 365."""
    mail_ca: OptionalPath = None
    """A PEM file of CA certificates for verifying SMTP servers and webhooks. The default is the system's trust store.
    """
    mail_from: str = ""
    """The sender address of alert emails. The default is `warrener@<host>`."""
    mail_to: CommaList = ()
    """A comma-separated list of email addresses that receive the administrators' alerts.

    If `WARRENER_ALERT_ROUTES` is set, they receive only the alerts that match no route.
    """
    webhook: str = ""
    """An `https://` URL to which alerts are also posted as JSON. It receives the same alerts as `WARRENER_MAIL_TO`."""
    webhook_secret: OptionalPath = None
    """The file that contains the key for signing webhook requests. It must be readable only by its owner."""
    alert_routes: OptionalPath = None
    """The YAML file that routes alerts to recipients and defines quiet hours. See docs/operating/alerts.md."""
    alert_window: PositiveDuration = timedelta(minutes=5)
    """How long further alerts are grouped into one email after a first email was sent.

    A longer window means fewer emails, but later ones.
    """
    alert_backlog: int = Field(default=50_000, ge=1, le=1_000_000_000)
    """The number of ready tasks and of runs waiting for a scheduler above which an alert is raised.

    A higher value avoids false alarms at busy times, but reports a real backlog later.
    """
    alert_stuck: PositiveDuration = timedelta(days=1)
    """How long none of a run's tasks may make progress before an alert reports the run as stuck. With a longer time, a
    stuck run is reported later."""


MetricsAccess = Literal["token", "public", "off"]


class GatewaySettings(CommonSettings):
    """Settings for the gateway and for the clients that connect to it."""

    listen: str = ""
    """The address on which the gateway listens: `unix:/path` or `http://host:port`.

    The default is the socket `<state>/gateway.sock`.
    """
    gateway: str = ""
    """The gateway address to which clients connect, and through which workers get uploads and pass on files.

    The default is the value of `WARRENER_LISTEN`.
    """
    on: str = ""
    """The SSH host on which the project's own server runs, as `[USER@]HOST[:DIRECTORY]`, or `local` for this machine.

    Runs then continue without this machine. The default directory is below `~/warrener-projects`.
    """
    server_job: str = ""
    """With `on`, the options of `sbatch` for a job that runs the server instead of the login node, or `true` for none.

    The job asks for one core, 2 GB and 12 hours unless the options say otherwise, and hands over to its successor
    before its time is up. That replays the function of a Python workflow.
    """
    project: str = ""
    """The project in which clients work. The default is the token's project, or else the user's default project."""
    token: str = ""
    """The token that clients send: a user's API token, or the gateway's own.

    On a gateway it is optional, needs at least 32 characters, and makes its holder the built-in administrator.
    If several tokens are separated by commas, the gateway accepts all of them, and clients send the first.
    """
    idle_timeout: Duration = timedelta(hours=1)
    """How long an embedded server stays after its last use, so that the next command starts at once.

    A longer time occupies its memory for longer.
    The default is 0 if the variable `CI` is set, and inside a job of Warrener or of a batch system.
    """
    ui_listen: str = ""
    """The port on which the gateway listens for browsers, an address `http://host:port`, or `off` to let none log in.

    By default, a gateway on TCP serves the web UI at its own address. A gateway on a Unix socket chooses a free port of
    127.0.0.1, and keeps it for its state directory. With `socket`, it listens on `ui.sock` beside its own socket
    instead, which is how `warrener ui` reaches a server on another host.
    """
    public_url: str = ""
    """The address at which browsers reach the gateway through a proxy, such as `https://example.org/warrener`.

    It determines the links in emails and on the command line, the base path of all pages, the host name that the
    gateway accepts from browsers, and whether the session cookie is restricted to HTTPS.
    """
    oidc_issuer: str = ""
    """The issuer URL of an OpenID Connect provider, which enables single sign-on. It needs `warrener[oidc]`.

    Register `<WARRENER_PUBLIC_URL>/login/oidc/callback` as the redirect URI at the provider.
    """
    oidc_client_id: str = ""
    """The gateway's client ID at the provider."""
    oidc_client_secret: str = Field(default="", repr=False)
    """The gateway's client secret at the provider."""
    oidc_scopes: CommaList = ("profile", "email")
    """A comma-separated list of the scopes to request besides `openid`. Some providers need `groups` as well."""
    oidc_username_claim: str = "preferred_username"
    """The claim from which a new user gets a name. Use one that people cannot choose themselves."""
    oidc_groups_claim: str = "groups"
    """The claim that lists a user's groups. Dots select a nested claim, as in `realm_access.roles`."""
    oidc_login_lifetime: PositiveDuration = timedelta(hours=24)
    """How long a user's groups, and the token from `warrener auth login`, are valid after a login at the provider.

    With a longer time, users log in less often, but somebody who was removed from a group keeps its roles longer.
    """
    gateway_metrics: MetricsAccess = "token"
    """Who may read `/metrics` on the gateway's own address: `token`, `public` or `off`.

    With `token`, the route needs the same credentials as the REST API. The health endpoint serves the same metrics
    regardless of this setting.
    """
    backlog: int = Field(default=20_000, ge=1, le=1_000_000_000)
    """The maximum number of accepted runs that no scheduler has started yet. Beyond it, the gateway responds with 429.

    A higher value bridges longer scheduler outages, but the last runs in the backlog wait longer.
    """
    content_dir: OptionalPath = None
    """The directory for uploaded files, and for the published results that clients download. The default is
    `<state>/contents`. `warrener up` uses the site's store instead.

    Several gateways must share it, unless `storage` is set. It then has only incomplete uploads. No worker may use it.
    """
    max_workers: int = Field(default=5_000, ge=1, le=1_000_000)
    """The maximum number of workers that each scheduler tracks in each worker pool.

    Additional workers receive no work and raise an alert. The limit exists because any process that can publish to the
    broker can announce fake workers. A higher value needs more memory and makes scheduler ticks longer.
    """

    @field_validator("ui_listen")
    @classmethod
    def _validate_ui_listen(cls, text: str) -> str:
        url = f"http://127.0.0.1:{text}" if text.isdigit() else text.removesuffix("/")
        found = _UI_LISTEN_URL.fullmatch(url)
        if text not in ("", "off", "socket") and not (found and 0 < int(found["port"]) < 2**16):
            raise ValueError("write a port such as 8080, an address such as http://127.0.0.1:8080, socket, or off")
        return url

    @field_validator("public_url")
    @classmethod
    def _validate_public_url(cls, text: str) -> str:
        if not text:
            return text
        if (url := _PUBLIC_URL.fullmatch(text)) is None:
            raise ValueError("write an address such as https://example.org/warrener, without a user or a query")
        if url["path"].split("/")[1:2] == ["api"]:
            raise ValueError("the path must not start with /api, which is the path of the REST API")
        return url["origin"].lower() + url["path"]

    @property
    def listen_url(self) -> str:
        return self.listen or f"unix:{self.state / 'gateway.sock'}"

    @property
    def own_content_dir(self) -> Path:
        return self.content_dir or self.state / "contents"

    @property
    def is_single_user(self) -> bool:
        """Whether this is `warrener up` or an embedded server, and only users of its Unix socket can submit runs."""
        return self.has_memory_broker and self.listen_url.startswith("unix:")

    @property
    def gateway_url(self) -> str:
        """The URL for connecting to the gateway. Raises `InvalidSettingsError` if that would be insecure."""
        return check_url(self.gateway or self.listen_url, "WARRENER_GATEWAY", trust_network=self.trust_network)


class SchedulerSettings(CommonSettings):
    """Settings for schedulers: shards, leases and data retention."""

    shards: int = Field(default=64, ge=1, le=1024)
    """The number of shards, which is fixed when the installation is created.

    More shards spread runs more evenly over the schedulers, but need more queues. An embedded server creates one.
    """
    shard_lease: PositiveDuration = timedelta(seconds=6)
    """How long an unresponsive scheduler keeps its shards.

    With a longer lease, a scheduler survives longer pauses, but the runs of a dead scheduler wait longer. This setting
    is read only at startup, because a scheduler with a shorter lease would take over the shards of one that relies on a
    longer lease.
    """
    lease: LeaseDuration = timedelta(seconds=30)
    """How long an attempt may run without a heartbeat, unless its task sets a different lease.

    With a longer lease, attempts run during longer outages, but the work of a dead worker is requeued later. This
    setting is read only at startup, because running work would be considered lost if schedulers and workers used
    different leases.
    """
    dispatch_timeout: PositiveDuration = timedelta(seconds=60)
    """How long a dispatch may remain unclaimed before it is sent again.

    A longer timeout causes fewer duplicates, but delays a task whose dispatch was lost.
    """
    release_wait: Duration = timedelta(minutes=10)
    """How long a call waits for new code if its worker does not have the function. It fails afterwards.

    A longer time allows slower deployments, but delays the error for a misspelled name.
    """
    site_lost_after: PositiveDuration = timedelta(minutes=15)
    """How long all workers of a site may be unresponsive before `on_site_lost` applies.

    A longer time allows runs to survive longer outages of a site.
    """
    placement_strategy: str = DEFAULT_PLACEMENT_STRATEGY
    """The plug-in that improves the greedy assignment of tasks to workers, or `greedy` to keep that assignment.

    `mincost` needs OR-Tools (`warrener[solver]`), and has no effect without it.
    """
    run_retention: Retention = None
    """How long finished runs and their idempotency keys stay in the database, or `forever`.

    A longer period makes the database larger. After it, only backups have the runs.
    """
    dead_letter_retention: PositiveDuration = timedelta(days=90)
    """How long dead letters and stale reports are kept. A longer period makes the database larger."""
    audit_retention: Retention = timedelta(days=365)
    """How long the events of the audit log are kept, or `forever`. A longer period makes the database larger."""

    @field_validator("dispatch_timeout")
    @classmethod
    def _validate_dispatch_timeout(cls, value: timedelta) -> timedelta:
        if value < timedelta(seconds=1):
            raise ValueError("must be 1s or more, or dispatches expire before a worker can claim them")
        return value

    @field_validator("site_lost_after")
    @classmethod
    def _validate_site_lost_after(cls, value: timedelta) -> timedelta:
        if value < timedelta(seconds=30):
            raise ValueError("must be 30s or more, or a site would be considered lost between two heartbeats")
        return value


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
        "ALLOW_PICKLE",
        "DEFER_TOKEN",
        "PROGRESS",
        "LAST_PROGRESS",
        "CHECKPOINT",
        "RESUME",
        "MAIN_STATE",
        "MAIN_EXIT",
        "BATCH_LOG",
        "PROFILE",
    )
)
"""`WARRENER_` variables that are not settings. They are used by tests, logs, jobs and isolated functions."""


def _list_variables(settings: Iterable[str]) -> set[str]:
    return {f"{_PREFIX}{name.upper()}{suffix}" for name in settings for suffix in ("", FILE_SUFFIX)}


def _format_problem(problem: Mapping[str, Any]) -> str:
    """Format one of pydantic's errors, naming the variable from which the invalid value came."""
    field = str(problem["loc"][0]) if problem["loc"] else ""
    message = format_error_detail(problem)
    variable = _PREFIX + field.upper()
    if os.environ.get(variable + FILE_SUFFIX):
        variable += FILE_SUFFIX
    return f"{variable} {message}" if message.startswith("must ") else f"{variable}: {message}"


def is_target_setting(name: str) -> bool:
    """Return whether a setting describes the target of jobs."""
    others = ("account", "slots", "site_root", "orphan_after", "pilots")
    return name in others or name.startswith(("target", "batch_", "ssh"))


class Settings(AlertSettings, SiteSettings, WorkerSettings, SchedulerSettings, GatewaySettings, SerfAgentSettings):
    """All settings of a service. A component that needs only one group of settings accepts that group's class.

    Each value comes from the first of these sources that has it: a keyword argument, the file that a `_FILE` variable
    names, an environment variable, the preset, and the field's default.
    """

    def __init__(self, /, **values: Any) -> None:
        super().__init__(**self._add_environment(values))

    @classmethod
    def _add_environment(cls, values: dict[str, Any]) -> dict[str, Any]:
        """Complete the keyword arguments from the other sources."""
        names = {_PREFIX + name.upper(): name for name in cls.model_fields if name not in values}
        texts = os.environ | read_setting_files(os.environ, names)
        values = values | {name: texts[variable] for variable, name in names.items() if variable in texts}
        return {**PRESETS.get(values.get("preset", "laptop"), {}), **values}

    @classmethod
    def read(cls, **overrides: Any) -> Self:
        """Read the settings, and explain any problem in terms of environment variables.

        Args:
            **overrides: Values, by field name, that take precedence over the environment.

        Raises:
            InvalidSettingsError: If a variable is unknown or invalid. The message names every such variable.
        """
        cls._reject_unknown_variables(os.environ)
        try:
            return cls(**overrides)
        except ValidationError as error:
            problems = map(_format_problem, error.errors(include_url=False))
            raise InvalidSettingsError("\n".join(problems)) from error

    @classmethod
    def extend(cls, settings: Settings) -> Self:
        """Return the given settings, with the additional fields of a plug-in's subclass read from the environment."""
        return cls.read(**vars(settings))

    @property
    def default_target(self) -> str | None:
        """The name of the target for runs that choose none. Only a server that runs its own workers has one."""
        return (self.target_name or None) if self.has_memory_broker and not self.target_address.is_local else None

    @property
    def relies_on_local_mail(self) -> bool:
        """Whether this is `warrener up` or an embedded server, and no mail server is set for it."""
        return self.has_memory_broker and self.mail_servers == (LOCAL_MAIL_SERVER,)

    def dump_target_settings(self) -> dict[str, Any]:
        """Return the JSON values of the settings that describe the target, as far as the user has set them."""
        names = set(filter(is_target_setting, self.model_fields_set))
        if self.target_config:  # Such a target may keep its jobs' files there.
            names.add("storage")
        return self.model_dump(mode="json", include=names)

    def replace_target_settings(self, values: Mapping[str, Any]) -> Self:
        """Return these settings with another target's, as `dump_target_settings` returns them.

        Raises:
            InvalidSettingsError: If a value is invalid.
        """
        fields = type(self).model_fields
        reset = {name for name in fields if is_target_setting(name) and name != "site_root"}
        defaults = {name: fields[name].get_default(call_default_factory=True) for name in reset}
        parsed = self.read(**defaults | dict(values))
        result = self.model_copy(update={name: getattr(parsed, name) for name in reset | values.keys()})
        result.model_fields_set.difference_update(reset - values.keys())
        return result

    @classmethod
    def _reject_unknown_variables(cls, environ: Mapping[str, str]) -> None:
        """Raise `InvalidSettingsError` for unknown `WARRENER_` variables, so that a typo is not silently ignored.

        A setting in lower case is rejected too.
        """
        known = _list_variables(cls.model_fields) | _NON_SETTING_VARIABLES
        unknown = sorted(name for name in environ.keys() - known if name.startswith(_PREFIX) or name.upper() in known)
        if unknown:  # Most processes have no such variable, and need not scan the installed packages.
            known |= _list_variables(PLUGIN_SETTINGS.list_names())
            unknown = [name for name in unknown if name not in known]
        if unknown:
            raise InvalidSettingsError("\n".join(_format_unknown_variable(name, known) for name in unknown))

    @property
    def gateway_store_dir(self) -> Path:
        """The directory of the gateway's store. It is the site's if all workers are in the gateway's process."""
        return self.site_dir if self.has_memory_broker else self.own_content_dir


def _format_unknown_variable(name: str, known: Iterable[str]) -> str:
    matches = difflib.get_close_matches(name.upper(), known, n=1)
    return f"{name}: there is no such setting" + (f"; did you mean {matches[0]}?" if matches else "")


PLUGIN_SETTINGS = PluginGroup("warrener.settings", "setting", Settings)
"""The settings of plug-ins. Each entry point is named after a field, and refers to the subclass that declares it."""
