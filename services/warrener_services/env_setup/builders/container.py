"""The builder for `container`, which chooses the target's engine, pulls the image and resolves its tag to a digest.

Docker and Podman keep images in their own stores (see `targets.environments.images`). For Apptainer, the environment's
directory holds a SIF file, which is created once per digest and removed like any other unused environment.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.targets.environments.base import EnvironmentBuilder, EnvironmentBuildPlan, EnvironmentRequest
from warrener.targets.environments.host import EnvironmentBuildContext, EnvironmentHost, build_failure
from warrener.targets.environments.image_references import DIGEST_PATTERN, REFERENCE_PATTERN, ImageReference
from warrener.targets.environments.images import (
    IMAGE_RECORD,
    SIF_NAME,
    format_usage_tag,
    get_engine_marker,
    parse_usage_tag,
)

if TYPE_CHECKING:
    from warrener.config.settings import SiteSettings

_OCI_ENGINES = ("docker", "podman")
_SIF_ENGINES = ("apptainer", "singularity")
_SIF_PATTERN = re.compile(r"(?P<path>~?/[^\x00-\x1f]+)|(?:oras|library|https)://[\w./:@%+~-]+", re.ASCII)
_PULL_ADVICE = "Check the image's name and tag. If it is private, run `{} login` on the target's host."


class ContainerImageBuilder(EnvironmentBuilder):
    """Provides an image. Its `details` are the `engine`, and either the name of the `image` or its SIF `file`.

    Args:
        prefers_sif: Whether Apptainer comes first. Its containers stay inside a batch job's allocation, and all nodes
            can read its images.
    """

    def __init__(self, *, prefers_sif: bool = False) -> None:
        self._engines = (*_SIF_ENGINES, "podman", "docker") if prefers_sif else (*_OCI_ENGINES, *_SIF_ENGINES)

    @classmethod
    def from_settings(cls, settings: SiteSettings) -> Self:
        address = getattr(settings, "target_address", None)  # The settings of a worker have one.
        return cls(prefers_sif=address is not None and address.type not in ("local", "ssh"))

    @classmethod
    def validate_requirement(cls, requirement: str) -> None:
        if not _SIF_PATTERN.fullmatch(requirement):
            ImageReference.parse(requirement)

    async def plan(self, request: EnvironmentRequest, host: EnvironmentHost) -> EnvironmentBuildPlan:
        if host.platform.startswith("darwin"):  # The runner could not see the processes in the engine's own Linux.
            message = "jobs in containers need Linux; choose a `target` that runs it, or use `conda` or `pip` on a Mac"
            raise TaskFailedError(FailureCause.REJECTED, message)
        image = request.requirements[0]
        sif = _SIF_PATTERN.fullmatch(image)
        engine = await _choose_engine(host, _SIF_ENGINES if sif else self._engines)
        if sif:
            return await _plan_file(host, engine, image) if sif["path"] else _plan_download(host, engine, image)
        if engine in _SIF_ENGINES:
            return await _plan_conversion(host, engine, ImageReference.parse(image))
        return await _plan_oci_image(host, engine, image.removeprefix("docker://"))

    def pin(self, request: EnvironmentRequest, packages: Sequence[str]) -> EnvironmentRequest:
        return replace(request, requirements=(packages[0],)) if REFERENCE_PATTERN.fullmatch(packages[0]) else request


async def _choose_engine(host: EnvironmentHost, programs: Sequence[str]) -> str:
    """Return the first engine that works. Raise the error of the first installed one if none does."""
    failures = []
    for program in programs:
        if not await host.which(program):
            continue
        if program in _SIF_ENGINES:
            return program
        result = await host.run([program, "version"], check=False)
        if result.code == 0 and program == "docker" and "Podman" not in result.stdout:
            options = await host.run([program, "info", "--format={{.SecurityOptions}}"])
            return "docker-rootless" if "rootless" in options.stdout else program
        if result.code == 0:
            return "podman"  # It may also be installed under Docker's name.
        host.log("stderr", f"{program} is not usable: {result.stderr.strip()}\n")
        advice = (
            "Start Docker, for example with `systemctl start docker`, and check that your account may use it."
            if program == "docker"
            else "Make `podman info` work on the target's host."
        )
        failures.append(build_failure(f"{program} is not usable", result.stderr, advice))
    message = (
        f"the image needs one of {', '.join(programs)}, but the target's host has none on its PATH; "
        "install one, or load it with `modules: [apptainer]`"
    )
    raise failures[0] if failures else TaskFailedError(FailureCause.ENV, message)


async def _plan_oci_image(host: EnvironmentHost, engine: str, name: str) -> EnvironmentBuildPlan:
    """Pull an image with Docker or Podman, unless it was built on the host or the host already has its digest."""
    program = engine.removesuffix("-rootless")
    reference = ImageReference.parse(name)
    found = await _inspect(host, program, name)
    is_pulled = bool(reference.digest)
    is_managed = found is None or _is_managed(found, reference)
    if found is None or (not reference.digest and reference.registry != "localhost" and _find_digest(found, reference)):
        pull = [
            program,
            "pull",
            *["--tls-verify=false"] * (program == "podman" and reference.is_loopback),
            str(reference),
        ]
        existing = await host.run([program, "images", "--all", "--quiet", "--no-trunc"])
        result = await host.run(pull, check=found is None, log=True, advice=_PULL_ADVICE.format(program))
        if is_pulled := result.code == 0:
            found = await _inspect(host, program, str(reference))
            if found and found["Id"] in existing.stdout and not _list_pulled_names(found):
                is_managed = False  # The user already had the image, under another name or without one.
        else:
            host.log("stderr", f"warning: {name} cannot be pulled, so the copy on this host is used\n")
    if found is None:
        raise TaskFailedError(FailureCause.ENV, f"{name} disappeared from {program} after the pull; run the task again")
    image_id = f"sha256:{found['Id'].removeprefix('sha256:')}"
    digest = reference.digest or _find_digest(found, reference)
    exact = str(reference._replace(digest=digest)) if digest else image_id

    async def install(build: EnvironmentBuildContext) -> list[str]:
        await build.write_file(IMAGE_RECORD, f"{program} {_compute_usage_id(build)}")
        await build.write_file(get_engine_marker(engine), "")
        return [exact]

    async def retain(build: EnvironmentBuildContext) -> None:
        tag = "" if reference.digest else reference.tag
        usage_tag = format_usage_tag("/".join(reference[:2]), tag, _compute_usage_id(build))
        await host.run([program, "tag", image_id, usage_tag], check=False, log=True)  # Jobs do not depend on the tag.

    # With its name, another node can pull the image too.
    details = {"engine": engine, "image": exact if is_pulled else image_id}
    return EnvironmentBuildPlan(f"{engine} {exact}", install, details=details, retain=retain if is_managed else None)


def _compute_usage_id(build: EnvironmentBuildContext) -> str:
    return hashlib.sha256(bytes(build.directory)).hexdigest()[:12]


def _list_pulled_names(image: dict[str, Any]) -> list[str]:
    """Return the names under which Warrener has pulled a local image."""
    return [*filter(None, map(parse_usage_tag, image.get("RepoTags") or ()))]


def _is_managed(image: dict[str, Any], reference: ImageReference) -> bool:
    """Return whether Warrener, and not the user, has brought a local image and this name of it to the host."""
    return any(
        reference.digest or (name.endswith(f":{reference.tag}") and ImageReference.parse(name) == reference)
        for name in _list_pulled_names(image)
    )


async def _inspect(host: EnvironmentHost, program: str, name: str) -> dict[str, Any] | None:
    result = await host.run([program, "image", "inspect", name], check=False)
    return json.loads(result.stdout)[0] if result.code == 0 else None


def _find_digest(image: dict[str, Any], reference: ImageReference) -> str:
    """Return the digest of a local image in the reference's repository, or nothing if it did not come from there."""
    names = map(ImageReference.parse, filter(REFERENCE_PATTERN.fullmatch, image.get("RepoDigests") or ()))
    return min((name.digest for name in names if name[:2] == reference[:2]), default="")


async def _plan_conversion(host: EnvironmentHost, engine: str, reference: ImageReference) -> EnvironmentBuildPlan:
    """Return the plan for converting an image of a registry to a SIF file."""
    if not reference.digest:
        script = Path(__file__).with_name("image_digest.py").read_text()
        result = await host.run([host.python, "-I", "-c", script, *reference[:3]], check=False)
        if not DIGEST_PATTERN.fullmatch(result.stdout):
            # The engine may know a mirror or a credential helper. Otherwise it gives its own error.
            host.log("stderr", f"cannot look up the digest of {reference}: {result.stderr.strip()}\n")
            return _plan_download(host, engine, f"docker://{reference}", version=host.run_id or "")
        reference = reference._replace(digest=result.stdout)

    async def install(build: EnvironmentBuildContext) -> list[str]:
        # The engine's cache would keep two more copies in the user's home directory.
        await _pull_sif(build, engine, f"docker://{reference}", "--disable-cache")
        return [str(reference)]

    details = {"engine": engine, "file": SIF_NAME}
    return EnvironmentBuildPlan(f"{host.platform} SIF {reference}", install, details=details)


def _plan_download(host: EnvironmentHost, engine: str, url: str, version: str = "") -> EnvironmentBuildPlan:
    """Return the plan for an image that only its content identifies. It is pulled once for each `version`."""

    async def install(build: EnvironmentBuildContext) -> list[str]:
        await _pull_sif(build, engine, url)
        return await _hash_sif(str(build.directory / SIF_NAME), build)

    return EnvironmentBuildPlan(f"{host.platform} SIF {version}", install, details={"engine": engine, "file": SIF_NAME})


async def _plan_file(host: EnvironmentHost, engine: str, path: str) -> EnvironmentBuildPlan:
    """Return the plan for a SIF file that is used in place. It is hashed again whenever it has changed."""
    path = host.environ.get("HOME", "") + path[1:] if path.startswith("~") else path
    advice = "Check the path of the image. It must be a SIF file on the target's host."
    path = (await host.run(["realpath", "-e", path], advice=advice)).stdout.removesuffix("\n")
    version = await host.run(["stat", "-c", "%i %s %y %n", path], {"TZ": "UTC"}, advice=advice)
    return EnvironmentBuildPlan(version.stdout, partial(_hash_sif, path), details={"engine": engine, "file": path})


async def _pull_sif(build: EnvironmentBuildContext, engine: str, url: str, *options: str) -> None:
    if url.startswith("docker://") and ImageReference.parse(url).is_loopback:
        options += ("--no-https",)
    command = [engine, "pull", *options, str(build.directory / SIF_NAME), url]
    await build.run(command, {f"{engine.upper()}_PULLDIR": None}, advice=_PULL_ADVICE.format(f"{engine} registry"))
    await build.write_file(get_engine_marker(engine), "")


async def _hash_sif(path: str, build: EnvironmentBuildContext) -> list[str]:
    result = await build.run(["sha256sum", path], advice="The image must be a readable SIF file.")
    return [f"SIF file with sha256:{result.stdout.split()[0]}"]
