"""Routes for the users of applications, who may be launchers or the users of a portal.

An application's run gets a copy of the deployed definition that has the user's files and the field `launch`. See
`warrener.workflows.planning.user_data` for the rules that this field turns on.
"""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Annotated, NamedTuple

from cachetools import LRUCache
from fastapi import Path, Query
from pydantic import AfterValidator, Field

from warrener.api.base import MAX_PAGE_SIZE, RequestModel, ResponseList, ResponseModel
from warrener.api.runs import RunProgressView
from warrener.api.workflows import ParamFile, ParamView
from warrener.core.errors import ConflictError, ForbiddenError, InvalidWorkflowError, NotFoundError
from warrener.files.manifest import LAUNCH_FILES_DIR
from warrener.formats.field_types import Int64, LongString, SanitizeForStorage, UtcDatetime, validate_email_address
from warrener.formats.json_utils import Json, parse_json_object
from warrener.formats.validation_messages import format_name, format_path
from warrener.messages.base import KeyText, RunIdText
from warrener.model.ids import RunId
from warrener.model.run_states import RunState
from warrener.workflows.param_values import format_param_text
from warrener.workflows.spec.application import ApplicationSpec, LaunchSpec, is_free_text
from warrener.workflows.spec.base import APPLICATION_FIELD
from warrener.workflows.spec.params import ParamSpec, parse_workflow_params, resolve_params
from warrener.workflows.spec.task_kinds import LAUNCH_FIELD
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.schedules import ScheduleRow, build_schedule_name
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.oidc.email_addresses import store_email_address
from warrener_services.gateway.permissions import current_access
from warrener_services.gateway.queries.runs import find_latest_run, format_run_not_found
from warrener_services.gateway.routes import runs
from warrener_services.gateway.routes.dependencies import CallerDep, GatewayDep, ProjectDep, RunIdParam, create_router
from warrener_services.gateway.routes.uploads import attach_param_files
from warrener_services.gateway.runs.application_files import list_uploaded_params, load_given_files, load_upload
from warrener_services.gateway.runs.submission_admission import DEPLOY_AGAIN, admit_submission, validate_submission
from warrener_services.gateway.runs.unused_input import load_unused_input
from warrener_services.gateway.storage.run_reader import open_run
from warrener_services.gateway.storage.transfers import Receiver
from warrener_services.gateway.workflows.catalog import check_version, parse_param_texts
from warrener_services.gateway.workflows.statuses import MAX_WORKFLOWS

router = create_router(tags=["applications"])

ApplicationNameParam = Annotated[
    str, Path(max_length=200, description="The name of the application's workflow."), SanitizeForStorage
]


MAX_ATTACHMENTS = 1_000
_NOT_STORED = "is not among the stored files of the earlier run; choose it again"


class ApplicationView(ResponseModel):
    """An application, with what a form needs to start it."""

    name: LongString = Field(description="The name of its workflow.")
    project: LongString
    version: Int64 = Field(description="The version of its deployment.")
    title: LongString
    description: LongString = ""
    params: ResponseList[ParamView] = Field(description="The parameters that it exposes, in the order of its form.")
    attachments: LongString = Field(default="", description="What it takes as further files. Empty if it takes none.")
    attachments_required: bool = Field(default=False, description="Whether a run needs at least one further file.")


class StartApplicationRequest(RequestModel):
    """A request to start a run of an application. It can set only the parameters that the application exposes."""

    params: dict[str, Json] = Field(default={}, max_length=100, description="Values of parameters other than files.")
    param_texts: dict[str, Annotated[str, Field(max_length=100_000)]] = Field(
        default={}, max_length=100, description="Further values as text, as a form has them."
    )
    param_files: dict[str, ParamFile] = Field(
        default={}, max_length=100, description="The uploaded files for the parameters of the type `file`."
    )
    attachments: list[ParamFile] = Field(
        default=[], max_length=MAX_ATTACHMENTS, description="Further uploaded files, which a sheet can name."
    )
    version: Int64 | None = Field(
        default=None, description="The version that the user has seen. If another one is deployed, nothing starts."
    )
    source_run: RunIdText | None = Field(
        default=None, description="An earlier run of the same user and application, whose files can be kept."
    )
    kept_param_files: list[Annotated[str, Field(max_length=200)]] = Field(
        default=[],
        max_length=100,
        description="The parameters that keep their file from `source_run`, unless `param_files` has another.",
    )
    kept_attachments: list[Annotated[str, Field(max_length=200)]] = Field(
        default=[],
        max_length=MAX_ATTACHMENTS,
        description="The names of the attachments of `source_run` to keep. A new attachment replaces one of its name.",
    )
    key: KeyText | None = Field(
        default=None, description="An idempotency key. For one user, the same key always returns the same run."
    )
    email: Annotated[str, AfterValidator(validate_email_address)] | None = Field(
        default=None, description="Only for a portal: its user's address, which is told when their runs have ended."
    )
    results_url: Annotated[str, Field(max_length=2_000, pattern=r"^https?://[!-~]+$")] | None = Field(
        default=None, description="Only for a portal: the page to which that email links. `{run}` becomes the run's ID."
    )


class ResultFileView(ResponseModel):
    """A file that a run has published. `GET /runs/{run}/files/{path}` downloads it."""

    path: LongString
    size_bytes: Int64


class ApplicationRunView(ResponseModel):
    """What the user of an application may know about a run."""

    id: LongString
    application: LongString = Field(description="The name of the application's workflow.")
    project: LongString
    owner: LongString
    state: LongString
    accepted_at: UtcDatetime
    finished_at: UtcDatetime | None = None
    params: dict[str, Json] = Field(description="The values that the user has given. A file is shown by its name.")
    attachments: ResponseList[LongString] = Field(description="The names of the further files.")
    progress: RunProgressView
    error: LongString = Field(default="", description="Why the run has failed, in one line.")


class ApplicationRunDetailView(ApplicationRunView):
    """A run of an application, with its results."""

    errors: ResponseList[LongString] = Field(description="One line for each failure, up to 20 of them.")
    results: ResponseList[ResultFileView] = Field(description="The files that it has published.")
    unused_attachments: ResponseList[LongString] = Field(
        default=[], description="The further files that no task of a successful run was given."
    )
    sheet_notes: ResponseList[LongString] = Field(
        default=[], description="What was left out of the uploaded sheets, as in `sheet.csv: skipped line 3`."
    )


class ApplicationRunPage(ResponseModel):
    """A page of a user's runs of applications, newest first."""

    runs: ResponseList[ApplicationRunView]
    next: LongString | None = Field(default=None, description="Pass this value as `before` to get the next page.")


class _Application(NamedTuple):
    """What a definition offers. `params` has only the exposed parameters."""

    spec: ApplicationSpec
    description: str
    params: Mapping[str, ParamSpec]

    @property
    def needs_attachments(self) -> bool:
        return bool(self.spec.attachments) and self.spec.attachments_required


_applications: LRUCache[str, _Application | None] = LRUCache(MAX_WORKFLOWS)
"""What each definition offers, by its digest."""


@router.get("/applications", summary="List applications")
async def list_applications(caller: CallerDep, gateway: GatewayDep) -> list[ApplicationView]:
    """List the applications of the selected project, or else of all of the caller's projects."""
    selected = current_access.get().selected_project

    def read(tx: Transaction) -> list[ScheduleRow]:
        projects = [selected] if selected else [row.name for row in tx.projects.list_all() if caller.get_role(row.name)]
        return [row for project in projects for row in tx.schedules.list_by_project(project, "", MAX_WORKFLOWS)]

    rows = await gateway.read(read)
    return [_build_view(row, found) for row in rows if (found := await _load_application(gateway, row))]


@router.get("/applications/{name}", summary="Get an application and its parameters")
async def get_application(name: ApplicationNameParam, project: ProjectDep, gateway: GatewayDep) -> ApplicationView:
    """Return an application with the parameters that it exposes."""
    return _build_view(*await _find_application(gateway, project, name))


@router.post("/applications/{name}/runs", status_code=202, summary="Start an application")
async def start_application(
    name: ApplicationNameParam,
    request: StartApplicationRequest,
    project: ProjectDep,
    caller: CallerDep,
    gateway: GatewayDep,
) -> ApplicationRunView:
    """Start a run that belongs to the caller. Each problem with a parameter starts with `params.NAME`."""
    if caller.portal is None and (request.email or request.results_url):
        raise ForbiddenError("only a portal can set email and results_url; an administrator sets a user's address")
    row, application = await _find_application(gateway, project, name)
    if started := await check_version(gateway, application.spec.title, row.deployed, request.version, request.key):
        return await _load_run_view(gateway, started.id)
    problems = list[str]()
    request = await _add_kept_files(gateway, request, row, problems)
    problems += _find_unoffered_values(request, application)
    params = await asyncio.to_thread(_read_params, request, application, problems)
    if application.needs_attachments and not (request.attachments or request.kept_attachments):
        problems.append("attachments: choose at least one file")
    if problems:
        raise InvalidWorkflowError(problems)
    definition, params = await _build_definition(gateway, row, application, request, params)
    body = json.dumps({"workflow": definition, "params": params, "key": request.key})
    submission = await validate_submission(gateway, project, body.encode())
    submission.rows[0].submitted_by = caller.portal
    submission.rows[0].results_url = request.results_url
    if (email := request.email) is not None:
        await gateway.write(lambda tx: store_email_address(tx, caller.user, email, gateway.clock.now()))
    (submitted,) = (await admit_submission(gateway, submission, upload_advice=DEPLOY_AGAIN)).runs
    return await _load_run_view(gateway, submitted.id)


@router.get("/application-runs", summary="List the caller's runs of applications")
async def list_application_runs(
    caller: CallerDep,
    gateway: GatewayDep,
    before: Annotated[RunIdText | None, Query(description="Pass `next` from the previous page.")] = None,
    limit: Annotated[int, Query(ge=1, le=MAX_PAGE_SIZE)] = 50,
) -> ApplicationRunPage:
    """List the runs that the caller has started as applications, newest first."""
    cursor = None if before is None else RunId(before)
    rows = await gateway.read(lambda tx: tx.runs.list_launched(caller.user, cursor, limit + 1))
    views = await _build_run_views(gateway, rows[:limit])
    return ApplicationRunPage(runs=views, next=views[-1].id if len(rows) > limit else None)


@router.get("/application-runs/{run}", summary="Get a run of an application, with its results")
async def get_application_run(run: RunIdParam, gateway: GatewayDep) -> ApplicationRunDetailView:
    """Return a run's state and results. If a maintainer has continued the run, the latest run is described."""
    row = await gateway.read(lambda tx: _find_launched_run(tx, run))
    (view,) = await _build_run_views(gateway, [row])
    unused = await load_unused_input(gateway, row)
    errors = await gateway.read(lambda tx: tx.monitoring.describe_failures(RunId(view.id))) if view.error else []
    files = await (await open_run(gateway, view.id)).list_published() if view.finished_at else []
    return ApplicationRunDetailView(
        **dict(view),
        errors=errors,
        results=[*map(ResultFileView.from_row, files)],
        unused_attachments=unused.attachments,
        sheet_notes=unused.sheet_notes,
    )


@router.post("/application-runs/{run}/cancel", status_code=202, summary="Cancel a run of an application")
async def cancel_application_run(run: RunIdParam, gateway: GatewayDep) -> ApplicationRunView:
    """Cancel a run. Its `finally` tasks still run, also if the request is repeated."""
    view = await _load_run_view(gateway, run)
    if view.finished_at is not None:
        raise ConflictError(f"run {view.id} has already finished ({view.state})")
    await runs.cancel(view.id, gateway, keep_finally=True)
    return view


class EarlierInput(NamedTuple):
    """What a run was given, for a form that starts a corrected one.

    Attributes:
        run: The ID of the run.
        texts: The values of the parameters other than uploads, as a form has them.
        param_files: The name of the file of each parameter, if it is still stored.
        attachments: The names of the further files that are still stored.
        lost_files: The names of the other files.
    """

    run: str
    texts: Mapping[str, str]
    param_files: Mapping[str, str]
    attachments: Sequence[str]
    lost_files: Sequence[str]


async def load_earlier_input(gateway: GatewayContext, project: str, name: str, run: str) -> EarlierInput:
    """Return the input of one of the caller's own runs of an application, or raise `NotFoundError`."""
    row, application = await _find_application(gateway, project, name)
    source = await _find_source_run(gateway, row, run)
    uploaded = list_uploaded_params(source)
    texts = {
        param: format_param_text(application.params[param], value)
        for param, value in parse_json_object(source.params).items()
        if param in application.params and param not in uploaded
    }
    stored = await load_given_files(gateway, source)
    param_files = {param: file.name for param, file in stored.params.items()}
    names = {*uploaded.values(), *(await load_upload(gateway, source)).attachments}
    lost = sorted(names.difference(param_files.values(), stored.attachments))
    return EarlierInput(source.id, texts, param_files, [*stored.attachments], lost)


async def _find_source_run(gateway: GatewayContext, row: ScheduleRow, name: str) -> RunRow:
    """Return a run whose files the caller may keep. Another user's run is not found, whatever the caller's role is."""
    run = await gateway.read(lambda tx: _find_launched_run(tx, name))
    wanted = (current_access.get().caller.user, row.deployed.project, row.deployed.workflow)
    if (run.owner, run.project, run.workflow) != wanted:
        raise NotFoundError(f"{name} is not one of your runs of this application")
    return run


async def _add_kept_files(
    gateway: GatewayContext, request: StartApplicationRequest, row: ScheduleRow, problems: list[str]
) -> StartApplicationRequest:
    """Return a request that also has the files which it keeps, as if they had been uploaded again."""
    if request.source_run is None:
        if request.kept_param_files or request.kept_attachments:
            problems.append("source_run: name the run whose files are to be kept")
        return request
    earlier = await load_given_files(gateway, await _find_source_run(gateway, row, request.source_run))
    params = dict[str, ParamFile]()
    for name in request.kept_param_files:
        if name in earlier.params:
            params[name] = earlier.params[name]
        elif name not in request.param_files:
            problems.append(f"{format_path(('params', name))}: the file {_NOT_STORED}")
    # People often select the sheet among the attachments too. Its new version then replaces both.
    earlier_names = {name: file.name for name, file in earlier.params.items()}
    new = {file.name: file for name, file in request.param_files.items() if file.name == earlier_names.get(name)}
    attachments = dict[str, ParamFile]()
    for name in sorted({*request.kept_attachments}.difference(file.name for file in request.attachments)):
        if name in earlier.attachments:
            attachments[name] = new.get(name, earlier.attachments[name])
        else:
            problems.append(f"attachments: {format_name(name)} {_NOT_STORED}")
    if len(attachments) + len(request.attachments) > MAX_ATTACHMENTS:
        problems.append(f"attachments: a run can have at most {MAX_ATTACHMENTS:,} files")
    # A cleanup may have deleted the record of the upload, while later runs have kept its content.
    digests = {file.digest for file in (*earlier.params.values(), *earlier.attachments.values())}
    await Receiver(gateway, row.deployed.project).record_sent(digests)
    files = {"param_files": params | request.param_files, "attachments": [*attachments.values(), *request.attachments]}
    return request.model_copy(update=files)


async def _find_application(gateway: GatewayContext, project: str, name: str) -> tuple[ScheduleRow, _Application]:
    """Return an application's deployment. A workflow that is not offered looks like one that does not exist."""
    key = build_schedule_name(project, name)
    row = (await gateway.read(lambda tx: tx.schedules.load([key]))).get(key)
    if row is None or (application := await _load_application(gateway, row)) is None:
        raise NotFoundError(f"the project {project} offers no application '{format_name(name)}'")
    return row, application


async def _load_application(gateway: GatewayContext, row: ScheduleRow) -> _Application | None:
    digest = row.deployed.digest
    if digest is None:
        return None
    if digest not in _applications:
        text = await _read_definition(gateway, row)
        _applications[digest] = await asyncio.to_thread(_parse_application, text)
    return _applications[digest]


async def _read_definition(gateway: GatewayContext, row: ScheduleRow) -> str:
    return await gateway.read(lambda tx: tx.runs.require_definition(row.deployed.digest or ""))


def _parse_application(text: str) -> _Application | None:
    fields = parse_json_object(text)
    if fields.get(APPLICATION_FIELD) is None:
        return None
    spec = ApplicationSpec.model_validate(fields[APPLICATION_FIELD])
    params = parse_workflow_params(fields, [])
    return _Application(spec, fields.get("description") or "", {name: params[name] for name in spec.params})


def _build_view(row: ScheduleRow, application: _Application) -> ApplicationView:
    params = [
        ParamView.from_row(
            param,
            name=name,
            default=None if param.default is None else format_param_text(param, param.default),
            choices=param.choices and [format_param_text(param, choice) for choice in param.choices],
        )
        for name, param in application.params.items()
    ]
    return ApplicationView(
        name=row.deployed.workflow,
        project=row.deployed.project,
        version=row.deployed.version,
        title=application.spec.title,
        description=application.description,
        params=params,
        attachments=application.spec.attachments,
        attachments_required=application.needs_attachments,
    )


def _find_unoffered_values(request: StartApplicationRequest, application: _Application) -> Iterator[str]:
    """Yield a problem for each value that the application does not take, or not in this way."""
    for name in (*request.params, *request.param_texts, *request.param_files):
        label = format_path(("params", name))
        param = application.params.get(name)
        if param is None:
            yield f"{label}: the application has no such parameter; it has {', '.join(application.params) or 'none'}"
        elif param.type != "file" or param.choices is not None:
            if name in request.param_files:
                yield f"{label}: this parameter takes no file; give it a value"
        elif name in request.params or name in request.param_texts:
            yield f"{label}: this parameter takes no path; upload a file"
    if request.attachments and not application.spec.attachments:
        yield "attachments: the application takes no further files"
    files = {(file.name, file.digest) for file in (*request.param_files.values(), *request.attachments)}
    counts = Counter(name for name, _ in files)
    yield from (f"two different files have the name {name}; rename one" for name in counts if counts[name] > 1)


def _read_params(request: StartApplicationRequest, application: _Application, problems: list[str]) -> dict[str, Json]:
    """Return the values other than uploads. Each parameter is checked by itself, so that no problem hides another."""
    params = dict[str, Json]()
    for name, spec in application.params.items():
        label = format_path(("params", name))
        if name in request.param_files or any(problem.startswith(f"{label}:") for problem in problems):
            continue
        try:
            params |= _read_param(request, name, spec)
        except InvalidWorkflowError as error:
            advice = f"{label}: write a list as [first, second]"
            problems += (advice if "invalid YAML" in problem else problem for problem in error.problems)
    return params


def _read_param(request: StartApplicationRequest, name: str, spec: ParamSpec) -> dict[str, Json]:
    """Return a parameter's valid value under its name, or nothing if it keeps its default."""
    values = {name: request.params[name]} if name in request.params else {}
    texts = {name: request.param_texts[name]} if name in request.param_texts else {}
    given = parse_param_texts(values, texts, {name: spec})
    items = given.get(name)
    if is_free_text(spec) and isinstance(items, list) and any(isinstance(item, (list, dict)) for item in items):
        label = format_path(("params", name))
        raise InvalidWorkflowError([f"{label}: the items of this list must be texts or numbers"])
    if given or spec.required:
        resolve_params({name: spec}, given, directory="/")
    return given


async def _build_definition(
    gateway: GatewayContext,
    row: ScheduleRow,
    application: _Application,
    request: StartApplicationRequest,
    params: dict[str, Json],
) -> tuple[dict[str, Json], dict[str, Json]]:
    """Return the definition of a run, and its parameters with the paths of the user's files."""
    project = row.deployed.project
    text = await _read_definition(gateway, row)
    deployed_names = set[str]()
    if code := json.loads(text).get("code"):
        async with gateway.manifest_check_lock:
            manifest = await gateway.contents.read_manifest(project, code["digest"])
        deployed_names = {entry.path.partition("/")[0] for entry in manifest}
    launch = LaunchSpec(
        text_params=tuple(name for name in params if is_free_text(application.params[name])),
        attachments=tuple(sorted({file.name for file in request.attachments})),
        deployed_names=tuple(sorted(deployed_names)),
    )
    if files := {file.name: file for file in (*request.param_files.values(), *request.attachments)}:
        text, paths = await attach_param_files(gateway, files, project, text, {}, directory=LAUNCH_FILES_DIR)
        params = params | {name: paths[file.name] for name, file in request.param_files.items()}
    ordered = {name: params[name] for name in application.params if name in params}
    return {**json.loads(text), LAUNCH_FIELD: launch.model_dump(mode="json")}, ordered


def _find_launched_run(tx: Transaction, name: str) -> RunRow:
    run = find_latest_run(tx, name)
    if not run.is_application:
        raise NotFoundError(format_run_not_found(name))
    return run


async def _load_run_view(gateway: GatewayContext, name: str) -> ApplicationRunView:
    (view,) = await _build_run_views(gateway, [await gateway.read(lambda tx: _find_launched_run(tx, name))])
    return view


async def _build_run_views(gateway: GatewayContext, rows: Sequence[RunRow]) -> list[ApplicationRunView]:
    failed = [run.id for run in rows if run.state == RunState.FAILED]
    progress, failures = await gateway.read(
        lambda tx: (tx.monitoring.count_progress(rows), tx.monitoring.find_failures(failed))
    )
    uploads = {run.id: await load_upload(gateway, run) for run in rows}

    def build(run: RunRow) -> ApplicationRunView:
        failure = failures.get(run.id)
        return ApplicationRunView.from_row(
            run,
            application=run.workflow,
            params=parse_json_object(run.params) | list_uploaded_params(run),
            attachments=uploads[run.id].attachments,
            progress=RunProgressView.from_row(progress[run.id]),
            error=failure.describe_for_user() if failure else "",
        )

    return [*map(build, rows)]
