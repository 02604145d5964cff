"""Builds the REST routes of a kind from its entry in the registry.

Each kind and verb gets a route of its own, so that it has typed OpenAPI schemas and a row in the table of permissions.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from functools import cache, partial
from inspect import Parameter, Signature, getdoc
from typing import Annotated, Any

from fastapi import APIRouter, Body, Depends, Path, Query, Request
from pydantic import BaseModel, create_model

from warrener.api.admin import ApplyRequest
from warrener.api.kinds import KINDS, ObjectKind, Verb, load_model
from warrener.formats.field_types import SanitizeForStorage
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.kinds.apply import apply_file
from warrener_services.gateway.kinds.base import (
    HANDLERS,
    KindRequest,
)
from warrener_services.gateway.routes.dependencies import ActorDep, GatewayDep, ProjectDep, create_router

_SUMMARIES = {
    "ack": "Acknowledge",
    "apply": "Create or replace",
    "discard": "Discard the dead letters of",
    "history": "List the events of",
    "rotate": "Rotate the broker user of",
    "test": "Test the delivery of",
}
_MAX_NAME_LENGTH = 1_300  # The name of a circuit can include those of several worker pools.


@cache
def build_kind_router(name: str) -> APIRouter:
    """Return the routes for all verbs of a kind."""
    kind = KINDS[name]
    router = create_router(tags=[kind.plural.replace("-", " ")])
    for verb, operation in kind.operations.items():
        method, segments = kind.get_route(verb)
        noun = kind.plural if verb == "list" else kind.name
        router.add_api_route(
            "/" + "/".join(segments).replace("}", ":path}" if kind.has_path_names else "}"),
            _build_endpoint(kind, verb),
            methods=[method],
            name=f"{verb}_{noun}".replace("-", "_"),
            summary=f"{_SUMMARIES.get(verb, verb.capitalize())} the {noun.replace('-', ' ')}",
            description=getdoc(HANDLERS[name, verb]),
            response_model=load_model(operation.response),
            status_code=operation.status,
        )
    return router


def _build_endpoint(kind: ObjectKind, verb: Verb) -> Callable[..., Awaitable[Any]]:
    model_name = kind.operations[verb].request
    model = None if model_name is None else load_model(model_name)
    if isinstance(model, type) and issubclass(model, BaseModel) and model.model_config.get("defer_build"):
        # FastAPI warns about a body whose model has this option.
        model = create_model(
            model.__name__, __base__=model, __doc__=model.__doc__, __cls_kwargs__={"defer_build": False}
        )

    async def endpoint(http: Request, gateway: GatewayContext, fields: Any = None, **given: Any) -> Any:
        request = KindRequest(gateway, given.pop(kind.path_parameter, ""), kind.name, **given)
        if verb == "apply":
            definition = await http.json()  # It is stored as it was written, without the model's defaults.
            file = {kind.plural: definition if kind.is_singleton else {request.name: definition}}
            return await apply_file(gateway, ApplyRequest(file=file, by=request.by))
        handler = HANDLERS[kind.name, verb]
        return await (handler(request) if model is None else handler(request, fields or model()))

    # FastAPI reads the parameters of a route from this signature.
    endpoint.__signature__ = Signature([*_list_parameters(kind, verb, model)])  # type: ignore[attr-defined]
    return endpoint


def _list_parameters(kind: ObjectKind, verb: Verb, model: Any) -> Iterator[Parameter]:
    declare = partial(Parameter, kind=Parameter.KEYWORD_ONLY)
    method, _ = kind.get_route(verb)
    yield declare("http", annotation=Request)
    yield declare("gateway", annotation=GatewayDep)
    if kind.takes_name(verb):
        yield declare(
            kind.path_parameter, annotation=Annotated[str, Path(max_length=_MAX_NAME_LENGTH), SanitizeForStorage]
        )
    if kind.scope == "project":
        yield declare("project", annotation=ProjectDep)
    if verb in ("apply", "delete"):
        yield declare("by", annotation=ActorDep)
    if model is None:
        return
    if method == "GET":
        model.model_rebuild()  # FastAPI reads the signature, which a model does not have until it is built.
        # `Query` gives the whole query to the model, which would reject `project`.
        yield declare("fields", annotation=Annotated[model, Depends(model) if kind.scope == "project" else Query()])
    elif verb == "apply" or any(field.is_required() for field in model.model_fields.values()):
        yield declare("fields", annotation=Annotated[model, Body()])
    else:
        yield declare("fields", annotation=model, default=None)
