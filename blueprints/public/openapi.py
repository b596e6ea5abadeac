"""Generate the OpenAPI 3.1 document that is served at /api/v1/openapi.json.

Most operations come from `Endpoint` declarations. The others are in `openapi_static.json`.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from collections.abc import Set as AbstractSet
from itertools import chain
from pathlib import Path
from typing import Any

from flask import Blueprint, Flask, Response, current_app
from orjson import dumps, loads
from pydantic import BaseModel
from pydantic.json_schema import JsonSchemaMode, models_json_schema

from blueprints.api_common import problems
from blueprints.api_common.auth import public, requires
from blueprints.api_common.endpoint import Endpoint, find_endpoint
from blueprints.api_common.schemas import (
    AGENT_ID,
    CALLBACK_ID,
    EVENT_ID,
    KEY_ID,
    SERVICE_ID,
    SOURCE_ID,
    Problem,
)
from blueprints.public.caching import require_revalidation
from blueprints.public.openapi_webhooks import WEBHOOK_MODELS, build_webhooks
from restante import __version__, errors
from restante.auth.signatures import errors as signature_errors
from restante.auth.signatures.verify import accept_signature
from restante.permissions.principal import ProtocolDisabled
from restante.permissions.scopes import ScopeAction, TenantScope
from restante_server.extensions import app_state

PROBLEM = {"$ref": "#/components/schemas/Problem"}
SERVER_ERRORS = (problems.InternalError, errors.Overloaded, errors.OutcomeUnknown)
COMMON_ERRORS = (
    errors.AmbiguousCredentials,
    # Only the most common signature and digest errors are listed. /problems has them all.
    signature_errors.DigestMismatch,
    errors.Unauthenticated,
    signature_errors.SignatureMissing,
    signature_errors.SignatureUnknownKey,
    signature_errors.SignatureInvalid,
    errors.InsufficientScope,
    errors.NotFound,
    errors.ValidationFailed,
    errors.RateLimited,
    *SERVER_ERRORS,
)
IDEMPOTENCY_ERRORS = (errors.IdempotencyKeyReused, errors.IdempotencyInFlight)
BODY_ERRORS = (problems.MalformedJson, problems.BodyTooLarge, problems.UnsupportedMediaType)

COMPONENT_HEADERS: dict[str, Any] = {
    "X-Request-Id": {
        "description": "The ID of the request in the server's logs. The server generates one if "
        "you send none.",
        "schema": {"type": "string"},
    },
    "Restante-Version": {"description": "The version of the server.", "schema": {"type": "string"}},
    "ETag": {
        "description": "The version of a memory key in quotes, a weak validator for an inbox "
        "page, or the hash of an agent card.",
        "schema": {"type": "string", "pattern": '^(W/)?"'},
    },
    "Retry-After": {
        "description": "How long to wait before you retry, in seconds.",
        "schema": {"type": "integer", "minimum": 0},
    },
    "WWW-Authenticate": {
        "description": "The authentication challenge (RFC 6750).",
        "schema": {"type": "string"},
    },
    "Accept-Signature": {
        "description": "The components that a signature must cover (RFC 9421, section 5.1). Sent "
        "with signature errors.",
        "schema": {"type": "string"},
    },
    "Idempotency-Replayed": {
        "description": "Present if the response is a replay of an earlier request with the same "
        "`Idempotency-Key`.",
        "schema": {"type": "string", "enum": ["true"]},
    },
    "Allow": {
        "description": "The HTTP methods that this URL supports.",
        "schema": {"type": "string"},
    },
}

blueprint = Blueprint("openapi", __name__)
SCHEMA_REF_TEMPLATE = "#/components/schemas/{model}"
_CACHE_KEY = "restante_openapi"
_URL_VARIABLE = re.compile(r"<(?:\w+:)?(\w+)>")


def build_responses(endpoint: Endpoint, content: dict[str, Any]) -> dict[str, Any]:
    """Return an endpoint's responses by status. `content` has the success schema and examples."""
    other_examples = {name for _, *names in endpoint.other_statuses.values() for name in names}
    responses: dict[str, Any] = {
        str(endpoint.status): {
            "description": endpoint.handler.response.__doc__ or "",
            "headers": header_refs(
                *(["ETag"] if endpoint.supports_etag or endpoint.conditional else []),
                *(["Idempotency-Replayed"] if endpoint.idempotent else []),
            ),
            "content": _json_content(content, content["examples"].keys() - other_examples),
        }
    }
    for status, (description, *names) in endpoint.other_statuses.items():
        responses[str(status)] = {
            "description": description,
            "headers": header_refs(),
            "content": _json_content(content, set(names)),
        }
    if endpoint.supports_etag:
        responses["304"] = {
            "description": "The resource has not changed since the ETag in `If-None-Match`.",
            "headers": header_refs("ETag"),
        }
    body_errors = BODY_ERRORS if endpoint.body is not None else ()
    is_paged = "page_token" in endpoint.handler.query.model_fields
    page_errors = (errors.PageTokenInvalid,) if is_paged else ()
    key_errors = IDEMPOTENCY_ERRORS if endpoint.idempotent else ()
    extra_errors = (*body_errors, *page_errors, *endpoint.problems, *key_errors)
    return responses | problem_responses(*COMMON_ERRORS, *extra_errors)


def problem_responses(*possible: type[errors.RestanteError]) -> dict[str, Any]:
    """Return the error responses by status."""
    by_status: dict[int, list[problems.ProblemType]] = defaultdict(list)
    for kind in dict.fromkeys(problems.PROBLEM_TYPES[error] for error in possible):
        by_status[kind.status].append(kind)
    return {str(status): describe_problems(by_status[status]) for status in sorted(by_status)}


def _json_content(content: dict[str, Any], names: AbstractSet[str]) -> dict[str, Any]:
    examples = {name: example for name, example in content["examples"].items() if name in names}
    return {"application/json": {**content, "examples": examples}}


def describe_problems(kinds: list[problems.ProblemType]) -> dict[str, Any]:
    """Describe an error response that is one of these problem types, all with the same status."""
    examples = {kind.slug: {"$ref": f"#/components/examples/{kind.slug}"} for kind in kinds}
    headers_by_status = {
        401: ["WWW-Authenticate", "Accept-Signature"],
        403: ["WWW-Authenticate"],
        429: ["Retry-After"],
        503: ["Retry-After"],
    }
    return {
        "description": "; ".join(f"[{kind.slug}]({kind.type}): {kind.title}" for kind in kinds),
        "headers": header_refs(*headers_by_status.get(kinds[0].status, [])),
        "content": {problems.MEDIA_TYPE: {"schema": PROBLEM, "examples": examples}},
    }


def header_refs(*names: str) -> dict[str, Any]:
    """Return references to the standard response headers and to those in `names`."""
    return {
        name: {"$ref": f"#/components/headers/{name}"}
        for name in ("X-Request-Id", "Restante-Version", *names)
    }


def component_examples() -> dict[str, Any]:
    """Return an example of each problem type, by slug."""
    return {
        problem_type.slug: {
            "summary": problem_type.title,
            "value": problems.problem_example(problem_type),
        }
        for problem_type in problems.PROBLEM_TYPES.values()
    }


_ACTION_DESCRIPTIONS = {
    ScopeAction.READ: "Read the agent's inbox, memory and receipts, and subscribe to notifications.",
    ScopeAction.CLAIM: "Claim and settle the agent's events.",
    ScopeAction.PUBLISH: "Publish events to agents in the project.",
    ScopeAction.MEMORY: "Write the agent's own memory.",
    ScopeAction.CALLBACK: "Manage the agent's callbacks.",
    ScopeAction.PEER_MEMORY: "Write, but not read, the memory of other agents in the project.",
}
_TENANT_SCOPE_DESCRIPTIONS = {
    TenantScope.AGENTS_READ: "Read agents, services and projects.",
    TenantScope.AGENTS_WRITE: "Create and update agents, services, projects and credentials.",
    TenantScope.GRANTS_READ: "Read grants.",
    TenantScope.GRANTS_WRITE: "Change grants.",
    TenantScope.CALLBACKS_READ: "Read the callbacks of all agents.",
    TenantScope.CALLBACKS_WRITE: "Approve, reject, suspend and resume callbacks.",
    TenantScope.SOURCES_READ: "Read sources and their delivery counts.",
    TenantScope.SOURCES_WRITE: "Create, change and delete sources.",
    TenantScope.QUARANTINE_READ: "Read quarantined events.",
    TenantScope.QUARANTINE_WRITE: "Redrive and discard quarantined events.",
    TenantScope.EVENTS_READ: "Read the receipts of all events in the tenant.",
    TenantScope.EVENTS_PUBLISH: "Publish events in any project.",
    TenantScope.EVENTS_CANCEL: "Cancel any event in the tenant.",
    TenantScope.MEMORY_WRITE: "Write the memory of any agent.",
    TenantScope.DATA_ERASE: "Permanently erase events and the data of removed agents.",
    TenantScope.AUDIT_READ: "Read the audit log.",
}

SCOPES: dict[str, str] = {
    **{f"agent:<project>:{action}": text for action, text in _ACTION_DESCRIPTIONS.items()},
    **{scope.value: text for scope, text in _TENANT_SCOPE_DESCRIPTIONS.items()},
}


TAGS = {
    "Publishing": "Send events to agents. An event waits in the inbox while its agent is offline.",
    "Claims": "Claim events under a lease, then acknowledge, release or reject them.",
    "Inbox": "Read an agent's events and statistics without claiming anything.",
    "Notifications": "Get notified over server-sent events (SSE) when events are available.",
    "Receipts": "Track the status and result of the events that you published.",
    "OAuth": "Get, inspect and revoke access tokens.",
    "Memory": "Read and write an agent's key-value store, which is separate for each project.",
    "Callbacks": "Receive an agent's events or notifications over HTTPS.",
    "Sources": "Receive webhooks from GitHub, Linear, Sentry and other senders as events.",
    "Rooms": "Post messages to a group of agents.",
    "Assignments": "Route a task to a suitable agent, and to another agent if the first one fails.",
    "Schedules": "Publish an event again and again, at the times that a cron expression gives.",
    "A2A": "Call an agent through the Agent2Agent (A2A) protocol.",
    "MCP": "Give a model the inbox as tools, through the Model Context Protocol (MCP).",
    "Agents": "Manage agents and their grants. An agent is a client that has an inbox.",
    "Services": "Manage services. A service is a client without an inbox, such as a sender.",
    "Credentials": "Manage the client secrets and public keys of agents and services.",
    "Projects": "Manage projects. Every event belongs to a project, and scopes are granted per "
    "project.",
    "Quarantine": "Inspect, redrive and discard the failed events in quarantine (dead-letter "
    "queue).",
    "Bulk jobs": "Track and stop the jobs that redrive, discard, cancel or erase many events.",
    "Callback administration": "Review, approve and suspend the callbacks of all agents.",
    "Tenant": "Manage the settings that apply to the whole tenant.",
    "Audit log": "Read the record of administrative actions and denied requests.",
    "Monitoring": "Check the server's health and collect metrics.",
}
"""The description of each tag, in the order in which the tags are displayed."""

API_DESCRIPTION = f"""\
Restante is a durable inbox for AI agents that are often offline. A sender publishes an event to an
agent's inbox. The agent claims the event, processes it and acknowledges it.

Requests and responses are JSON. The server rejects unknown fields and out-of-range values. Ignore
response fields that you do not recognize, because new versions may add fields.

## Authentication

Get an access token from `POST /oauth/token` with your client ID and secret. Send it in the
`Authorization: Bearer` header. Tokens expire after at most 10 minutes.

## Errors

Errors use the `application/problem+json` format (RFC 9457), except at the OAuth endpoints. The `type`
field identifies the error and links to [a page that explains it](/problems). After a 429 or 503
response, wait for the time in the `Retry-After` header before you retry.

## Idempotency

To retry a publish request safely, send an `Idempotency-Key` header with a unique value. A retry with
the same key returns the original result. Reusing the key for a different request returns 422. Most
other endpoints that create a resource also accept the header.

## Pagination

Most lists accept `limit` and return `next_page_token`. Pass that value as `page_token` until it is
null. The inbox, memory changes and room posts use a numeric cursor and `has_more` instead.

## Request signatures

A tenant can require its agents to sign write requests (RFC 9421). The server verifies every signature
that it receives, even if signing is optional.

- Send one signature of the form `{accept_signature(has_query=True)}`.
  Omit `@query` if the URL has no query string.
- Sign with `hmac-sha256`. The secret is the token response's `signing_key`, as UTF-8 bytes.
- Set `keyid` to the token response's `signing_key_id`.
- Add a unique `nonce` of 16 to 128 characters. Sign each retry with a new nonce.
- Set `expires` to at most 300 seconds after `created`.
- Send `Content-Digest` (RFC 9530), even if the body is empty.
"""


@blueprint.get("/api/v1/openapi.json")
@requires(public("documentation"))
def openapi() -> Response:
    """Serve the OpenAPI document."""
    response = Response(dumps(get_document(current_app)), mimetype="application/json")
    return require_revalidation(response)


def get_document(app: Flask) -> dict[str, Any]:
    """Return the application's OpenAPI document, building it on first use."""
    if _CACHE_KEY not in app.extensions:
        app.extensions[_CACHE_KEY] = _build_document(app)
    spec: dict[str, Any] = app.extensions[_CACHE_KEY]
    return spec


def list_endpoints(app: Flask) -> list[tuple[str, str, Endpoint]]:
    """Return the (OpenAPI path, operation id, endpoint) of each endpoint, in route order."""
    entries = []
    for rule in app.url_map.iter_rules():
        endpoint = find_endpoint(app.view_functions[rule.endpoint])
        if endpoint is not None:
            path = _URL_VARIABLE.sub(r"{\1}", rule.rule)
            entries.append((path, rule.endpoint.partition(".")[2], endpoint))
    return entries


def _build_document(app: Flask) -> dict[str, Any]:
    entries = list_endpoints(app)
    models: list[tuple[type[BaseModel], JsonSchemaMode]] = [
        (model, "serialization") for model in (Problem, *WEBHOOK_MODELS)
    ]
    for _, _, endpoint in entries:
        if endpoint.body is not None:
            models.append((endpoint.body, "validation"))
        models.append((endpoint.handler.response, "serialization"))
    references, schemas = models_json_schema(
        list(dict.fromkeys(models)), ref_template=SCHEMA_REF_TEMPLATE
    )
    by_model: dict[Any, Any] = {model: reference for (model, _), reference in references.items()}
    paths: dict[str, dict[str, Any]] = defaultdict(dict)
    for path, name, endpoint in entries:
        paths[path][endpoint.method.lower()] = _build_operation(path, name, endpoint, by_model)
    for path, operations in _load_static_paths().items():
        paths[path].update(operations)
    _adapt_for_generators(paths, schemas["$defs"])
    shared_responses = _share_error_responses(paths)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "Restante",
            "version": __version__,
            "summary": "A durable inbox for AI agents that are often offline",
            "description": API_DESCRIPTION,
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "servers": [{"url": app_state().settings.public_url}],
        "tags": [{"name": name, "description": text} for name, text in TAGS.items()],
        "paths": dict(paths),
        "webhooks": build_webhooks(),
        "components": {
            "schemas": schemas["$defs"],
            "responses": shared_responses,
            "headers": COMPONENT_HEADERS,
            "examples": component_examples(),
            "securitySchemes": {
                "token": {
                    "type": "oauth2",
                    "description": "An access token from `/oauth/token`, sent as `Authorization: "
                    "Bearer`. It is a JWT (RFC 9068) that expires after at most 10 minutes. In a "
                    "scope, replace `<project>` with a project's slug.",
                    "flows": {"clientCredentials": {"tokenUrl": "/oauth/token", "scopes": SCOPES}},
                },
                "client": {
                    "type": "http",
                    "scheme": "basic",
                    "description": "The client ID and client secret. Only the `/oauth` endpoints "
                    "accept them.",
                },
            },
        },
    }


def _share_error_responses(paths: dict[str, Any]) -> dict[str, Any]:
    """Replace problem responses with references, and return them by the names of their problems."""
    shared: dict[str, Any] = {}
    for operations in paths.values():
        for operation in operations.values():
            for status, response in operation["responses"].items():
                if response.get("content", {}).keys() == {problems.MEDIA_TYPE}:
                    name = ".".join(response["content"][problems.MEDIA_TYPE]["examples"])
                    if shared.setdefault(name, response) == response:
                        operation["responses"][status] = {"$ref": f"#/components/responses/{name}"}
    return shared


def _adapt_for_generators(paths: dict[str, Any], schemas: dict[str, Any]) -> None:
    """Rewrite, in place, the schemas that client generators misread. Validation is unchanged.

    openapi-typescript reads an object without properties as an empty object, and a field with a
    `default` as required. openapi-python-client sends every `default`, even in a PATCH request.
    OpenAPI Generator gives a number without a `format` only 32 bits, and writes invalid Java for
    a constant boolean.
    """
    roots = list(schemas.values())
    for operations in paths.values():
        for method, operation in operations.items():
            request_schemas = _content_schemas(operation.get("requestBody", {}))
            roots += request_schemas
            for parameter in operation.get("parameters", ()):
                _widen_scalar(parameter["schema"])
            roots += chain(*map(_content_schemas, operation["responses"].values()))
            if method == "patch":
                # A field that a PATCH request omits stays unchanged, so it has no real default.
                for reference in request_schemas:
                    body = schemas[reference["$ref"].rpartition("/")[2]]
                    for field in body.get("properties", {}).values():
                        field.pop("default", None)
    for root in roots:
        for schema in _walk_schema(root):
            if schema.get("type") == "object" and not schema.get("properties"):
                schema.setdefault("additionalProperties", True)
            _move_default_to_description(schema)
            _widen_scalar(schema)


def _widen_scalar(schema: dict[str, Any]) -> None:
    if name := {"integer": "int64", "number": "double"}.get(schema.get("type", "")):
        schema["format"] = name
    if schema.get("type") == "boolean":
        schema.pop("const", None)


def _content_schemas(body: dict[str, Any]) -> list[dict[str, Any]]:
    return [content["schema"] for content in body.get("content", {}).values()]


def _walk_schema(schema: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Yield a schema and all schemas inside it, without following references."""
    yield schema
    children = [schema.get("items"), schema.get("additionalProperties")]
    children += schema.get("properties", {}).values()
    for keyword in ("allOf", "anyOf", "oneOf", "prefixItems"):
        children += schema.get(keyword, ())
    for child in children:
        if isinstance(child, dict):
            yield from _walk_schema(child)


def _move_default_to_description(schema: dict[str, Any]) -> None:
    default = schema.pop("default", None)
    description = schema.get("description", "")
    if default is not None and "Defaults to" not in description:
        schema["description"] = f"{description} Defaults to `{dumps(default).decode()}`.".lstrip()


# This is read at the start, because an upgrade may replace the file while the server runs.
_STATIC_PATHS_JSON = Path(__file__).with_name("openapi_static.json").read_bytes()


def _load_static_paths() -> dict[str, Any]:
    """Load the operations that have no `Endpoint`, such as OAuth and health checks.

    The file holds OpenAPI path items, with two abbreviations. `{"$include": name}` stands for an
    entry of `fragments`. A response's `headers` lists the names that it adds to the standard ones.
    """
    static = loads(_STATIC_PATHS_JSON)

    def expand(node: Any) -> Any:
        if not isinstance(node, dict):
            return node
        if "$include" in node:
            return expand(static["fragments"][node["$include"]])
        return {
            key: header_refs(*value) if key == "headers" else expand(value)
            for key, value in node.items()
        }

    paths: dict[str, Any] = expand(static["paths"])
    paths["/api/v1/agents/{agent_id}/subscribe"]["get"]["responses"] |= problem_responses(
        *COMMON_ERRORS
    )
    paths["/in/{source_id}"]["post"]["responses"] |= problem_responses(
        errors.NotFound,
        *SERVER_ERRORS,
        errors.SourceSignatureInvalid,
        problems.MalformedJson,
        problems.BodyTooLarge,
        errors.RecipientRefused,
        errors.InboxFull,
    )
    card = paths["/a2a/{agent_id}/.well-known/agent-card.json"]["get"]
    card["responses"] |= problem_responses(errors.NotFound, *SERVER_ERRORS, ProtocolDisabled)
    for name, path in (("base", ""), ("legacy", ".well-known/agent.json")):
        names = {
            "operationId": f"get_{name}_agent_card",
            "summary": f"Get a card at its {name} URL",
        }
        paths[f"/a2a/{{agent_id}}/{path}"] = {"get": card | names}
    _add_rpc_problems(paths["/mcp"], problems.BodyTooLarge, problems.UnsupportedMediaType)
    _add_rpc_problems(
        paths["/a2a/{agent_id}"], problems.BodyTooLarge, ProtocolDisabled, errors.InboxFull
    )
    return paths


def _add_rpc_problems(path: dict[str, Any], *extra_errors: type[errors.RestanteError]) -> None:
    """Add problem responses to a JSON-RPC endpoint. Some statuses can also have a JSON-RPC error."""
    responses = path["post"]["responses"]
    for status, response in problem_responses(*COMMON_ERRORS, *extra_errors).items():
        if rpc_error := responses.get(status):
            response["description"] = f"{rpc_error['description']} Or: {response['description']}"
            response["content"] |= rpc_error["content"]
        responses[status] = response


def _build_operation(
    path: str, name: str, endpoint: Endpoint, by_model: dict[Any, Any]
) -> dict[str, Any]:
    operation: dict[str, Any] = {
        "operationId": name,
        "tags": [endpoint.tag],
        "summary": endpoint.summary,
        "description": endpoint.description,
        "security": [{"token": [scope]} for scope in endpoint.access.scope_names()],
        "parameters": [
            *_path_parameters(path),
            *_query_parameters(endpoint.handler.query),
            *_header_parameters(endpoint),
        ],
    }

    def describe(model: type[BaseModel], examples: dict[str, Any]) -> dict[str, Any]:
        return {"schema": by_model[model], "examples": _examples(examples)}

    if endpoint.body is not None:
        content = {"application/json": describe(endpoint.body, endpoint.examples)}
        # For an optional body that is not set, generated Go and Java clients would send `null`.
        operation["requestBody"] = {"required": True, "content": content}
    model = endpoint.handler.response
    operation["responses"] = build_responses(endpoint, describe(model, endpoint.response_examples))
    return operation


def _examples(values: dict[str, Any]) -> dict[str, Any]:
    return {
        name.replace(" ", "_"): {"summary": name, "value": value} for name, value in values.items()
    }


_PATH_PARAMETERS = {
    "agent_id": ("The agent's ID, or `me` for the calling agent.", AGENT_ID),
    "event_id": ("The event's ID.", EVENT_ID),
    "project": ("The project's slug, or `~` for your default project.", "main"),
    "key": ("The memory key, percent-encoded. Slashes do not need encoding.", "repositories/acme"),
    "slug": ("The project's slug.", "main"),
    "credential_id": ("The credential's ID.", KEY_ID),
    "schedule_id": ("The schedule's name or ID.", "sch_0198c5a1f3f27b14a8c35d7e9f02b468"),
    "room_id": ("The room's ID.", "room_0198c5a1f3f17e3692a4b6c8dae1f357"),
    "assignment_id": ("The assignment's ID.", "asg_0198c5a1f3f37c5184a2b6c8dae1f358"),
    "callback_id": ("The callback's ID.", CALLBACK_ID),
    "source_id": ("The source's ID.", SOURCE_ID),
    "job_id": ("The job's ID.", "job_0198c5b27c3d7e408f1a2b3c4d5e6f71"),
    "service_id": ("The service's ID.", SERVICE_ID),
}


def _path_parameters(path: str) -> list[dict[str, Any]]:
    return [
        {
            "name": name,
            "in": "path",
            "required": True,
            "description": description,
            "schema": {"type": "string"},
            "example": example,
        }
        for name, (description, example) in _PATH_PARAMETERS.items()
        if f"{{{name}}}" in path
    ]


def _query_parameters(query: type[BaseModel]) -> list[dict[str, Any]]:
    parameters = []
    for name, schema in query.model_json_schema()["properties"].items():
        # A query parameter can be omitted but cannot be null.
        choices = [choice for choice in schema.pop("anyOf", ()) if choice != {"type": "null"}]
        schema.pop("title", None)
        if schema.get("default", ...) is None:
            del schema["default"]
        merged = {**(choices[0] if choices else {}), **schema}
        description = merged.pop("description", None)
        parameter = {"name": name, "in": "query", "required": False, "schema": merged}
        parameters.append(parameter | ({"description": description} if description else {}))
    return parameters


def _header_parameters(endpoint: Endpoint) -> Iterator[dict[str, Any]]:
    if endpoint.idempotent:
        yield _describe_header(
            "Idempotency-Key",
            "A unique key for this request. A retry with the same key and body returns the "
            "original result.",
            minLength=1,
            maxLength=128,
            pattern=r"^[!-~]([ -~]*[!-~])?$",
        )
    if endpoint.traced:
        yield _describe_header(
            "traceparent", "A W3C Trace Context header. The server stores it with the events."
        )
    if endpoint.supports_etag:
        yield _describe_header(
            "If-None-Match",
            "The ETag of an earlier response. The server returns 304 if nothing has changed.",
        )
    if endpoint.conditional:
        yield _describe_header(
            "If-Match",
            "Write only if the key has this version, given in quotes. Use `*` to write only if "
            "the key exists.",
        )
        yield _describe_header("If-None-Match", "Use `*` to write only if the key does not exist.")


def _describe_header(name: str, description: str, **constraints: Any) -> dict[str, Any]:
    return {
        "name": name,
        "in": "header",
        "required": False,
        "description": description,
        "schema": {"type": "string", **constraints},
    }
