"""Generate the reference of the REST API from the gateway's OpenAPI document."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from generators.base import replace_section
from generators.markdown import (
    Schema,
    describe_default,
    describe_type,
    escape,
    join_blocks,
    render_fields,
    render_table,
)
from warrener_services.gateway.app import build_openapi_document

FILE = "reference/rest-api.md"


def render_page(current: str) -> str:
    """Return the page with a section for each group of endpoints, followed by the schemas of their bodies."""
    return replace_section(current, "rest-api", join_blocks(_iter_blocks(build_openapi_document())))


def _iter_blocks(document: Schema) -> Iterator[str]:
    groups = defaultdict(list)
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            groups[operation.get("tags", ["other"])[0]].append((f"{method.upper()} {path}", operation))
    responses = document["paths"]["/api/v1/runs"]["get"]["responses"]  # It has only the errors of all endpoints.
    errors = {status: response for status, response in responses.items() if not status.startswith("2")}
    yield escape(document["info"]["description"].partition("\n\n")[2])  # The page has its own first paragraph.
    yield from ("## Errors", "Any endpoint can respond with one of these errors.", _render_responses(errors))
    titles = {tag: f"{tag[0].upper()}{tag[1:]}" for tag in groups}
    links = (f"[{title}](#{title.lower().replace(' ', '-')})" for title in sorted(titles.values()))
    yield from ("## Contents", " · ".join(links))
    for tag, operations in groups.items():
        yield f"## {titles[tag]}"
        for request, operation in operations:
            yield from _iter_operation(request, operation, errors)
    yield "## Schemas"
    for name, schema in document["components"]["schemas"].items():
        summary = escape(schema.get("description", "").partition("\n\n")[0])
        yield from (f"### {name}", summary)
        yield render_fields(schema, _link) or f"Type: {describe_type(schema, _link)}"


def _iter_operation(request: str, operation: Schema, errors: Schema) -> Iterator[str]:
    yield from (f"### {operation['summary']}", f"```\n{request}\n```", escape(operation.get("description", "")))
    if operation.get("security") == []:
        yield "This endpoint needs no bearer token."
    rows = [
        (
            f"`{parameter['name']}`",
            parameter["in"],
            describe_type(parameter["schema"], _link),
            describe_default(parameter["schema"], is_required=parameter.get("required", False)),
            escape(parameter.get("description", "")),
        )
        for parameter in operation.get("parameters", ())
    ]
    yield render_table(("parameter", "in", "type", "default", "meaning"), rows)
    if body := operation.get("requestBody"):
        yield f"Request body: {_describe_body(body)}"
    for status, response in operation["responses"].items():
        if response != errors.get(status):
            yield f"Response {status}: {_describe_body(response) or escape(response['description'])}"


def _render_responses(responses: Schema) -> str:
    rows = [(status, _describe_body(one), escape(one["description"])) for status, one in responses.items()]
    return render_table(("status", "body", "meaning"), rows)


def _describe_body(body: Schema) -> str:
    return " or ".join(
        describe_type(content.get("schema", {}), _link) if media_type == "application/json" else f"`{media_type}`"
        for media_type, content in body.get("content", {}).items()
    )


def _link(name: str) -> str:
    return f"[{name}](#{name.lower()})"
