"""The script that solves and installs a conda environment. It may import only py-rattler and the standard library.

Its arguments are a JSON file with an `EnvironmentRequest`, which is in the environment's directory, and the name of the
activation script to write. It prints a line that starts with ` + ` for each installed package.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import shlex
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import unquote, urlsplit

import rattler
from rattler.package_streaming import download_to_path
from rattler.shell import ActivationVariables, PathModificationBehavior, Shell, activate

_CHANNEL_ALIASES = {
    "defaults": ["https://repo.anaconda.com/pkgs/main", "https://repo.anaconda.com/pkgs/r"],
    "nodefaults": [],
}
_MAX_DOWNLOADS = 8
_MD5_LENGTH = 32


async def _solve(request: dict[str, Any], config: rattler.Config) -> list[rattler.RepoDataRecord]:
    named = [spec.partition("::")[0] for spec in request["requirements"] if "::" in spec]
    channels = [url for name in (*request["channels"], *named) for url in _CHANNEL_ALIASES.get(name, [name])]
    return await rattler.solve(
        [*dict.fromkeys(map(os.path.expandvars, channels))],
        request["requirements"],
        gateway=rattler.Gateway.from_config(config),
        virtual_packages=rattler.VirtualPackage.detect(rattler.VirtualPackageOverrides.from_env()),
    )


async def _fetch_locked(text: str, config: rattler.Config, downloads: Path) -> list[rattler.RepoDataRecord]:
    """Download the packages of an explicit lock file, and verify their checksums and their platform."""
    client, limit = rattler.Client.from_config(config), asyncio.Semaphore(_MAX_DOWNLOADS)

    async def fetch(line: str) -> rattler.RepoDataRecord:
        url, _, checksum = os.path.expandvars(line).partition("#")
        path = Path(unquote(urlsplit(url).path))
        if not url.startswith("file:"):
            async with limit:
                await download_to_path(client, url, path := downloads / path.name)
        with path.open("rb") as file:
            actual = hashlib.file_digest(file, "md5" if len(checksum) == _MD5_LENGTH else "sha256").hexdigest()
        if checksum and checksum.removeprefix("sha256:").lower() != actual:
            raise ValueError(f"{path.name} does not have the checksum {checksum} from the lock file")
        record = await rattler.RepoDataRecord.from_package_archive(path)
        if record.subdir not in ("noarch", platform := str(rattler.Subdir.current())):
            raise ValueError(f"{path.name} is for {record.subdir}, but this host needs a lock file for {platform}")
        return record

    lines = [line for line in map(str.strip, text.splitlines()) if line and not line.startswith(("#", "@"))]
    return await asyncio.gather(*map(fetch, lines))


async def _install(request: dict[str, Any], prefix: Path) -> list[rattler.RepoDataRecord]:
    config = rattler.Config.load_from_default_locations("pixi")
    config.set("allow-hard-links", "false")  # A job that edits its packages must not modify the shared cache.
    with TemporaryDirectory(dir=prefix) as downloads:
        text = request["text"]
        records = await (_fetch_locked(text, config, Path(downloads)) if text else _solve(request, config))
        # Like conda, run the post-link scripts. Many Bioconductor packages are empty without them.
        await rattler.install(records, prefix, execute_link_scripts=True, show_progress=False, config=config)
    return records


def main(request_file: Path, script_name: str) -> None:
    """Install the environment into the directory of the request file."""
    request, prefix = json.loads(request_file.read_text(encoding="utf-8")), request_file.parent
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
        sys.stderr.write(f"{error}\n")
        os._exit(1)
    os._exit(0)  # The library's threads can crash an interpreter that is shutting down.
