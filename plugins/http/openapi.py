"""`/openapi.json`, generated from the table that answers requests."""

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from .access import Right
from .models import Problem, Readiness
from .router import BODY_TYPES, Route

ERRORS = {
    400: "The request is not valid.",
    401: "The token is invalid, or this needs a token.",
    403: "The token has too few rights, or the request comes from a foreign web page.",
    404: "The path or the member does not exist.",
    409: "The cluster refuses the command.",
    413: "The body is too long.",
    415: "The body is not JSON.",
    421: "The header Host names another server.",
    429: "Too many requests wait for a change, or too many streams are open.",
    503: "This node sees no other member.",
}
READ_ERRORS = (400, 401, 403, 404, 421, 429, 503)
WRITE_ERRORS = (400, 401, 403, 404, 409, 413, 415, 421, 429)


def describe(routes: Sequence[Route], version: str) -> Mapping[str, Any]:
    """Return the description of these routes, OpenAPI 3.1."""
    types = [
        type_ for route in routes for type_ in (route.body, route.returns) if type_ is not None
    ]
    types.append(Problem)
    schemas, components = msgspec.json.schema_components(
        types, ref_template="#/components/schemas/{name}", schema_hook=_duration
    )
    by_type = dict(zip(map(repr, types), schemas, strict=True))
    paths: dict[str, dict[str, Any]] = {}
    for route in routes:
        paths.setdefault(route.path, {})[route.method.lower()] = _operation(route, by_type)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "serfd",
            "version": version,
            "description": "A node of a Serf cluster. Its other plugins may answer at "
            "`/v1/NAME/...`; these paths are not described here.",
        },
        "servers": [{"url": "."}],
        "paths": paths,
        "components": {
            "schemas": components,
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
    }


def _duration(kind: type) -> dict[str, Any]:
    # msgspec calls this for each type that it has no schema for, which is taken to be a duration.
    return {"type": "string", "examples": ["10s"]}


def _operation(route: Route, schemas: Mapping[str, Any]) -> Mapping[str, Any]:
    error = {"application/problem+json": {"schema": schemas[repr(Problem)]}}
    parts = [part[1:-1] for part in route.path.split("/") if part.startswith("{")]
    schema = {} if route.returns is None else {"schema": schemas[repr(route.returns)]}
    content = dict.fromkeys(route.media, schema)
    described: dict[str, Any] = {
        "summary": route.summary,
        "parameters": [
            *(_parameter("path", name, "") for name in parts),
            *(_parameter("query", name, text) for name, text in route.options.items()),
        ],
        "responses": {
            str(route.code): {"description": "Success.", "content": content},
            **{
                str(code): {"description": ERRORS[code], "content": error}
                for code in (READ_ERRORS if route.method == "GET" else WRITE_ERRORS)
            },
        },
        "x-right": route.right.text,
    }
    if route.returns is Readiness:
        described["responses"]["503"] = {"description": "Not ready.", "content": content}
    if route.right is not Right.NONE:
        described["security"] = [{"token": []}]
        if route.right is Right.READ:
            described["security"].append({})  # a client on this machine may need no token
    if route.body is not None:
        described["requestBody"] = {
            "required": _has_required_fields(route.body),
            "content": {BODY_TYPES[0]: {"schema": schemas[repr(route.body)]}},
        }
    return described


def _has_required_fields(body: Any) -> bool:
    try:
        msgspec.convert({}, body)
    except msgspec.ValidationError:
        return True
    return False


def _parameter(place: str, name: str, text: str) -> Mapping[str, Any]:
    return {
        "name": name,
        "in": place,
        "required": place == "path",
        "schema": {"type": "string"},
        **({"description": text} if text else {}),
    }
