"""The script that solves and installs a conda environment. It may import only py-rattler and the standard library.

Its arguments are a JSON file with an `EnvironmentRequest`, which is in the environment's directory, and the name of the
activation script to write. It prints a line that starts with ` + ` for each installed package. The variable
`CONDARC_JSON` has the host's `CondaConfig`, with the channels to use.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import re
import shlex
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import unquote, urlsplit

import rattler
from rattler.package_streaming import download_to_path
from rattler.shell import ActivationVariables, PathModificationBehavior, Shell, activate

_PUBLIC_URL_PATTERN = re.compile(r"https://(?:conda\.anaconda\.org/(?!t/)|repo\.anaconda\.com/(?=pkgs/))")
_CREDENTIALS_PATTERN = re.compile(r"(?<=://)[^/\s@]+(?=@)|(?<=/t/)[\w-]+(?=/)")
_MAX_DOWNLOADS = 8
_MD5_LENGTH = 32


def _locate_channel(channel: str, condarc: dict[str, Any]) -> str:
    """Return the URL or the path of a channel."""
    name = os.path.expandvars(channel).rstrip("/")
    if "://" in name or name.startswith(("/", "~")):
        return name
    if name.startswith("pkgs/"):
        urls = [url for url in condarc["default_channels"] if url.rstrip("/").endswith(name.removeprefix("pkgs"))]
        base = "https://repo.anaconda.com"
    else:
        urls = condarc["mirrored_channels"].get(name)
        base = condarc["channel_alias"]
    custom = condarc["custom_channels"]
    base = custom.get(name) or custom.get(name.partition("/")[0]) or base
    return os.path.expandvars(urls[0].rstrip("/") if urls else f"{base.rstrip('/')}/{name}")


def _expand_channel(channel: str, condarc: dict[str, Any]) -> list[str]:
    """Return the locations of a channel, or of the members of a group such as `defaults`."""
    groups = {"defaults": condarc["default_channels"], "nodefaults": [], **condarc["custom_multichannels"]}
    return [_locate_channel(name, condarc) for name in groups.get(channel, [channel])]


def _locate_package(url: str, condarc: dict[str, Any]) -> str:
    """Return the URL from which this host gets a locked package. That of a public channel may have a mirror."""
    if not (public := _PUBLIC_URL_PATTERN.match(url)):
        return url
    channel, *rest = url[public.end() :].rsplit("/", 2)
    return "/".join((_locate_channel(channel, condarc), *rest))


def _load_config(condarc: dict[str, Any]) -> rattler.Config:
    """Return the library's configuration, and set the variables from which it reads proxies and certificates."""
    for scheme in ("http", "https"):
        if proxy := condarc["proxy_servers"].get(scheme):
            os.environ[f"{scheme}_proxy"] = os.environ[f"{scheme.upper()}_PROXY"] = os.path.expandvars(proxy)
    config = rattler.Config.load_from_default_locations("pixi")
    config.set("allow-hard-links", "false")  # A job that edits its packages must not modify the shared cache.
    verify = str(condarc["ssl_verify"])
    if verify.lower() in ("false", "no", "off", "0"):
        config.set("tls-no-verify", "true")
    elif (certificates := Path(os.path.expandvars(verify)).expanduser()).is_absolute():
        os.environ["SSL_CERT_DIR" if certificates.is_dir() else "SSL_CERT_FILE"] = str(certificates)
    return config


def _redact(text: str) -> str:
    return _CREDENTIALS_PATTERN.sub("***", text)


async def _solve(
    request: dict[str, Any], config: rattler.Config, condarc: dict[str, Any]
) -> list[rattler.RepoDataRecord]:
    channels = [url for name in condarc["channels"] for url in _expand_channel(name, condarc)]
    specs = []
    for requirement in request["requirements"]:
        channel, _, spec = requirement.rpartition("::")
        urls = _expand_channel(channel, condarc) if channel else []
        channels += urls
        specs.append(f"{urls[0]}::{spec}" if len(urls) == 1 else spec)
    channels = [*dict.fromkeys(channels)]
    sys.stdout.write(_redact(f"channels: {', '.join(channels)}\n"))
    return await rattler.solve(
        channels,
        specs,
        gateway=rattler.Gateway.from_config(config),
        virtual_packages=rattler.VirtualPackage.detect(rattler.VirtualPackageOverrides.from_env()),
    )


def _has_virtual_package(condition: str) -> bool:
    """Return whether this host has a virtual package such as `__cuda=12`, in that version or a later one."""
    name, _, requirement = condition.partition("=")
    version, _, build = requirement.partition("=")
    detected = (one.into_generic() for one in rattler.VirtualPackage.detect(rattler.VirtualPackageOverrides.from_env()))
    found = next((one for one in detected if one.name.normalized == name), None)
    if found is None:
        return False
    if name != "__archspec":
        return found.version >= rattler.Version(version or "0")
    if str(found.build_string) != build and "CONDA_OVERRIDE_ARCHSPEC" not in os.environ:
        raise ValueError(
            f"the lock file has a variant for the processor {build}, and this host has {found.build_string}; set "
            f"CONDA_OVERRIDE_ARCHSPEC to {build} to use that variant, or to {found.build_string} to skip it"
        )
    return str(found.build_string) == build


def _select_platform(text: str) -> str:
    """Return the first part of a lock file that fits this host. Each starts like `# platform: linux-64 __cuda=12`."""
    _, *parts = re.split(r"^# platform: (.+)$", text, flags=re.MULTILINE)
    if not parts:
        return text
    platform = str(rattler.Subdir.current())
    headings = parts[::2]
    for heading, part in zip(headings, parts[1::2], strict=True):
        subdir, *conditions = heading.split()
        if subdir == platform and all(map(_has_virtual_package, conditions)):
            sys.stdout.write(f"platform: {heading}\n")
            return str(part)
    advice = f"add this host's platform, {platform}"
    if any(heading.split()[0] == platform for heading in headings):
        advice = "add a variant that fits this host, or set a variable such as CONDA_OVERRIDE_CUDA=12 there"
    raise ValueError(f"the lock file is for {', '.join(headings)}; {advice}")


async def _fetch_locked(
    text: str, config: rattler.Config, condarc: dict[str, Any], downloads: Path
) -> list[rattler.RepoDataRecord]:
    """Download the packages of an explicit lock file, and verify their checksums and their platform."""
    client = rattler.Client.from_config(config)
    limit = asyncio.Semaphore(_MAX_DOWNLOADS)

    async def fetch(line: str) -> rattler.RepoDataRecord:
        url, _, checksum = _locate_package(os.path.expandvars(line), condarc).partition("#")
        path = Path(unquote(urlsplit(url).path))
        if not url.startswith("file:"):
            async with limit:
                path = downloads / path.name
                await download_to_path(client, url, path)
        with path.open("rb") as file:
            actual = hashlib.file_digest(file, "md5" if len(checksum) == _MD5_LENGTH else "sha256").hexdigest()
        if checksum and checksum.removeprefix("sha256:").lower() != actual:
            raise ValueError(f"{path.name} does not have the checksum {checksum} from the lock file")
        record = await rattler.RepoDataRecord.from_package_archive(path)
        platform = str(rattler.Subdir.current())
        if record.subdir not in ("noarch", platform):
            raise ValueError(f"{path.name} is for {record.subdir}, but this host needs a lock file for {platform}")
        return record

    lines = [
        line for line in map(str.strip, _select_platform(text).splitlines()) if line and not line.startswith(("#", "@"))
    ]
    return await asyncio.gather(*map(fetch, lines))


async def _install(request: dict[str, Any], prefix: Path) -> list[rattler.RepoDataRecord]:
    condarc = json.loads(os.environ.pop("CONDARC_JSON"))
    config = _load_config(condarc)
    with TemporaryDirectory(dir=prefix) as downloads:
        text = request["text"]
        records = await (
            _fetch_locked(text, config, condarc, Path(downloads)) if text else _solve(request, config, condarc)
        )
        # Like conda, run the post-link scripts. Many Bioconductor packages are empty without them.
        await rattler.install(records, prefix, execute_link_scripts=True, show_progress=False, config=config)
    return records


def main(request_file: Path, script_name: str) -> None:
    """Install the environment into the directory of the request file."""
    request = json.loads(request_file.read_text(encoding="utf-8"))
    prefix = request_file.parent
    for record in asyncio.run(_install(request, prefix)):
        checksum = (record.sha256 or record.md5 or b"").hex()[:12]
        sys.stdout.write(f" + {record.name.normalized}={record.version}={record.build} ({record.subdir}, {checksum})\n")
    for name in [name for name in os.environ if name.startswith("CONDA_")]:
        del os.environ[name]  # The script must not depend on the environment that is active during the build.
    os.environ["PATH"] = str(prefix / "bin")
    script = activate(prefix, ActivationVariables(None, [], PathModificationBehavior.Prepend), Shell.bash).script
    exports = "".join(f"export {name}={shlex.quote(value)}\n" for name, value in request["variables"].items())
    (prefix / script_name).write_text(f"{script}\n{exports}", encoding="utf-8")


if __name__ == "__main__":
    try:
        main(Path(sys.argv[1]), sys.argv[2])
    except Exception as error:  # noqa: BLE001 - the library's errors have no common base class
        sys.stderr.write(_redact(f"{error}\n"))
        os._exit(1)
    os._exit(0)  # The library's threads can crash an interpreter that is shutting down.
