"""Checks a cluster for `warrener admin doctor`, `warrener admin targets check` and the start of a run."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final
from urllib.parse import quote

from warrener.core.doctor_findings import DoctorFinding, fault, ok, warning
from warrener.core.errors import TaskFailedError
from warrener.model.ids import NO_ATTEMPT
from warrener.targets.base import Job
from warrener.targets.provider import HOST_SUBJECT
from warrener_plugins.kubernetes.api import ROLE_ADVICE, KubernetesApi
from warrener_plugins.kubernetes.config import KubernetesConfig
from warrener_plugins.kubernetes.errors import KubernetesError
from warrener_plugins.kubernetes.manifests import Manifest
from warrener_plugins.kubernetes.target import KubernetesTarget

PERMISSIONS: Final = {
    "jobs": ("create", "get", "list", "watch", "patch", "delete"),
    "pods": ("list", "watch", "patch"),
    "pods/log": ("get",),
    "events": ("list",),
    "secrets": ("create", "get"),
}
"""The verbs that a worker needs in its namespace, by resource."""
_REVIEW_PATH: Final = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews"


async def check_cluster(
    api: KubernetesApi, target: KubernetesTarget, config: KubernetesConfig, site_dir: Path
) -> list[DoctorFinding]:
    """Check the connection, the permissions and the settings, without creating anything."""
    needed = [(resource, verb) for resource, verbs in PERMISSIONS.items() for verb in verbs]
    try:
        version = (await api.request("GET", "/version")).get("gitVersion")
        allowed = await asyncio.gather(*(_is_allowed(api, *permission) for permission in needed))
    except KubernetesError as error:
        return [fault(HOST_SUBJECT, str(error), f"`kubectl get jobs -n {api.namespace}` must work on this host")]
    findings = [ok(HOST_SUBJECT, f"Kubernetes {version} at {api.server}, namespace {api.namespace}")]
    missing = [f"{verb} {resource}" for (resource, verb), is_ok in zip(needed, allowed, strict=True) if not is_ok]
    if missing:
        what = f"to {', '.join(missing)} in" if any(allowed) else "to use"
        message = f"these credentials are forbidden {what} the namespace {api.namespace}"
        return [*findings, fault("permissions", message, ROLE_ADVICE)]
    findings.append(ok("permissions", "the worker may manage Jobs, and read their Pods, logs and events"))
    manifest = target.build_manifest(NO_ATTEMPT, Job(("true",), site_dir))
    if config.volume is not None:
        manifest["spec"]["template"]["spec"]["volumes"].append({**config.volume, "name": "shared"})
        if not _is_inside(site_dir, target.volume_path):
            message = f"the runs are in {site_dir}, but Pods see only {target.volume_path}"
            findings.append(fault("volume", message, "set site_root to a directory on the volume"))
    if config.storage_secret:
        findings.append(await _check_storage_secret(api, config.storage_secret))
    return [*findings, await _try_manifest(api, "Job", manifest)]


async def check_options(
    api: KubernetesApi, target: KubernetesTarget, job: Job, options: Mapping[str, Sequence[str]]
) -> list[DoctorFinding]:
    """Check that the cluster accepts a job with the defaults of the targets file, and with each option there."""
    jobs = {"target defaults": job} | {
        f"{name} {value}": replace(job, options={name: value}) for name, values in options.items() for value in values
    }
    findings = []
    for subject, variant in jobs.items():
        try:
            findings.append(await _try_manifest(api, subject, target.build_manifest(NO_ATTEMPT, variant)))
        except TaskFailedError as error:
            findings.append(fault(subject, str(error), "correct the targets file"))
    return findings


async def _check_storage_secret(api: KubernetesApi, name: str) -> DoctorFinding:
    subject = "storage_secret"
    keys = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
    remedy = f"set `storage_secret` in `target_config` to a Secret with {' and '.join(keys)}"
    try:
        secret = await api.request_if_exists("GET", f"secrets/{quote(name, safe='')}")
    except KubernetesError as error:
        return warning(subject, f"cannot check the Secret {name}: {error}", remedy)
    if secret is None:
        return fault(subject, f"the namespace {api.namespace} has no Secret {name}", remedy)
    if missing := [key for key in keys if not (secret.get("data") or {}).get(key)]:
        return fault(subject, f"the Secret {name} has no {' or '.join(missing)}", remedy)
    return ok(subject, f"the Secret {name} has S3 keys")


def _is_inside(path: Path, root: Path) -> bool:
    return path.resolve().is_relative_to(root.resolve())


async def _is_allowed(api: KubernetesApi, path: str, verb: str) -> bool:
    resource, _, subresource = path.partition("/")
    attributes = {
        "namespace": api.namespace, "verb": verb, "group": "batch" if resource == "jobs" else "",
        "resource": resource, "subresource": subresource,
    }  # fmt: skip
    review = await api.request("POST", _REVIEW_PATH, {"spec": {"resourceAttributes": attributes}})
    return bool(review["status"]["allowed"])


async def _try_manifest(api: KubernetesApi, subject: str, manifest: Manifest) -> DoctorFinding:
    params = {"dryRun": "All", "fieldValidation": "Strict"}
    try:
        async with api.stream("jobs", method="POST", body=manifest, params=params) as response:
            notes = [
                text.partition(" - ")[2].strip('"').replace("\\", "") for text in response.headers.get_list("Warning")
            ]
    except KubernetesError as error:
        if "exceeded quota" in str(error):
            return warning(subject, str(error), "jobs wait until the quota allows them")
        return fault(subject, f"Kubernetes rejects it: {error}", "check the namespace and `target_config`")
    if notes:
        return warning(subject, "; ".join(notes), "if the namespace enforces this, change `target_config`")
    return ok(subject, "the cluster accepts it in a dry run")
