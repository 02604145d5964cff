"""The site of a worker: its folders, and its sources of files."""

from __future__ import annotations

import re
from datetime import timedelta
from pathlib import Path
from typing import Annotated, Literal

from pydantic import AfterValidator, BeforeValidator, Field

from warrener.rules.retries import PositiveDuration
from warrener.settings.common import CommonSettings
from warrener.settings.texts import Listed, Name, OptionalPath, Size
from warrener.values.secrets import REFERENCE, SECRET_NAME, is_reference


def _roots(value: object) -> object:
    if not isinstance(value, str):
        return value
    return tuple(part.strip() for part in re.findall(r"(?:ro:)?[^:\s][^:]*", value))


def _in_a_folder(text: str) -> str:
    folder, _, name = text.rpartition("/")
    if text and not (is_reference(folder) and SECRET_NAME.fullmatch(name)):
        raise ValueError("write secret://FOLDER/NAME, such as secret://hpc/key: any job could ask for secret://NAME")
    return text


class SiteSettings(CommonSettings):
    """The site of a worker: its folders, and its sources of files."""

    site: Name = "local"
    """The name of the place whose file system this worker shares."""
    site_root: OptionalPath = None
    """The folder of the site on this host; default `<state>/site`."""
    stage_roots: Annotated[tuple[Path, ...], BeforeValidator(_roots)] = ()
    """Folders, separated by colons, outside the site that `file:` sources and destinations may lie in.

    `ro:/data` is only read. Default: none; for `warrener up` the folder that it was started in.
    """
    stage_hosts: Listed = ()
    """Hosts (`host` or `host:port`), separated by commas, with private addresses that staging may fetch from."""
    stage_sftp: Listed = ()
    """Folders on SSH hosts, separated by commas, that `sftp:` and `scp:` sources and destinations may lie in:
    `data.example.org/archive`, or `ro:data.example.org/archive` for one that is only read. Default: none."""
    stage_direct: Listed = ()
    """SSH hosts, separated by commas, that may fetch large files directly from one another. Each file adds a throw-away
    key to `~/.ssh/authorized_keys` of its source; `host/path` names another file of keys. Default: none."""
    ssh: OptionalPath = None
    """The folder of this worker's SSH files, as OpenSSH writes them: `known_hosts`, `id_ed25519` or other keys, and
    `config` if users or ports differ. Default `<state>/ssh`."""
    ssh_key: Annotated[str, AfterValidator(_in_a_folder)] = ""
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

    keep_inputs: Size | None = None
    """The room at a site for files that came from elsewhere with a `sha256`, such as `50GB`.

    Another run that wants the same file gets a copy, and nothing travels. Unset: none are kept. Larger: more disk.
    For the cache on a host of jobs behind SSH, and for that of guests, unset means 10 GB.
    It is read when a worker starts, because it belongs to the disk of one site.
    """

    @property
    def site_folder(self) -> Path:
        return self.site_root or self.state / "site"

    @property
    def ssh_folder(self) -> Path:
        return self.ssh or self.state / "ssh"

    @property
    def ssh_key_file(self) -> Path | None:
        return self.secrets_folder / self.ssh_key.removeprefix(REFERENCE) if self.ssh_key else None

    @property
    def secrets_folder(self) -> Path:
        return self.secrets or self.state / "secrets"
