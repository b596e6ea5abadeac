"""Discover valid requests for every endpoint, from the URL map, OpenAPI and the console's forms."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from functools import cached_property
from itertools import count
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from werkzeug.routing import Rule

from blueprints.api_common.auth import find_access
from blueprints.mcp.tools import list_tools
from blueprints.mcp.tools.context import Options
from blueprints.public.openapi import get_document
from restante.models.members import Role
from tests.blueprints.console.support.browser import SESSION, signed_in
from tests.blueprints.console.support.html import Element, parse
from tests.blueprints.console.support.resources import seed_resources
from tests.blueprints.support.a2a import HEADERS as A2A_HEADERS
from tests.blueprints.support.a2a import A2AClient, build_message
from tests.blueprints.support.route_requests import A2A, Ids, Route
from tests.simulations.fuzz.mutations import FuzzedRequest, Target, schema_paths, value_paths
from tests.support.world import World

_numbers = count()
SIGN_OUT_FORMS = {"/sign-out", "/account/sessions/revoke-others"}
"""Skipped, because they would end the session that the fuzzer uses."""


class Targets:
    """Builds valid requests for a test tenant, which is replaced whenever the fuzzer breaks it."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.reset()

    def reset(self) -> None:
        """Create a new tenant with one of every resource, and sign in its members."""
        name = f"f{next(_numbers)}"
        tenant = self.tenant = f"fuzz-{name}"
        self.world.tenant(tenant, "main", "alone")
        self.home, self.ids = seed_resources(self.world, tenant, name, slug="alone")
        self.browsers = {
            role: signed_in(
                self.world,
                tenant=None if role is Role.PLATFORM_ADMIN else tenant,
                role=role,
                email=f"{name}-{role.value}@example.com",
            )
            for role in (Role.TENANT_ADMIN, Role.PLATFORM_ADMIN)
        }

    def is_usable(self) -> bool:
        """Return whether the agent, the service and the members still have access."""
        responses = [
            self.home.agent.get("A/inbox/stats"),
            self.home.admin_service.get("admin/tenant"),
        ]
        responses += [browser.get("/account") for browser in self.browsers.values()]
        return all(response.status_code == 200 for response in responses)

    @cached_property
    def document(self) -> dict[str, Any]:
        """The OpenAPI document."""
        with self.world.app.test_request_context():
            return get_document(self.world.app)

    def api(self, route: Route) -> Target:
        """Build the target for an endpoint that takes an access token."""
        ids, operation = self.home.ids, self._operation(route.method, route.rule)
        schema: dict[str, Any] = {}
        if "requestBody" in operation:
            schema = operation["requestBody"]["content"]["application/json"]["schema"]
        body = route.good.body(ids) if route.good.body else ({} if schema else None)
        body_paths = dict.fromkeys(value_paths(body)) if schema else {}
        body_paths |= dict.fromkeys(schema_paths(schema, self.document))
        token = self.home.caller(route).token
        request = FuzzedRequest(
            route.method,
            route.good.path(route.rule, ids),
            {**route.good.headers, "Authorization": f"Bearer {token}"},
        )
        return Target(
            request,
            segments=tuple(_segments(route, ids)),
            body=body,
            body_paths=tuple(body_paths),
            parameters=_parameters(operation),
            statuses=frozenset(map(int, operation["responses"])),
        )

    def mcp_tools(self) -> Iterator[Target]:
        """Yield a target for each MCP tool, with valid values for the arguments that it needs."""
        ids = self.home.ids
        values = {
            **{name: getattr(ids, name) for name in ("event_id", "key", "project", "room_id")},
            "lease": f"{ids.claimed}:1",
            "to": [ids.other],
            "payload": {"type": "t"},
            "value": 1,
            "seconds": 0,
        }
        request = FuzzedRequest(
            "POST", "/mcp", {"Authorization": f"Bearer {self.home.agent.token}"}
        )
        for tool in list_tools():
            schema = tool["inputSchema"]
            arguments = {name: values[name] for name in schema["properties"] if name in values}
            arguments = dict.fromkeys(schema.get("required", ()), "x") | arguments
            params = {"name": tool["name"], "arguments": arguments}
            # Many values of `seconds` are valid, and would only make the fuzzer wait.
            paths = [path for path in schema_paths(schema, schema) if path[:1] != ("seconds",)]
            yield Target(
                request,
                body={"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params},
                body_paths=tuple(("params", "arguments", *path) for path in paths if path),
                parameters=tuple(Options.model_fields) if tool["name"] == "claim" else (),
                statuses=frozenset(map(int, self._operation("POST", "/mcp")["responses"])),
            )

    def a2a_methods(self) -> Iterator[Target]:
        """Yield a target for each form of A2A parameters. None of the requests waits."""
        agent = self.home.agent
        task = A2AClient(agent, agent.id).send()
        headers = {"Authorization": f"Bearer {agent.token}"}
        message = build_message(
            taskId=task["id"],
            contextId=task["contextId"],
            metadata={"project": "main", "causation_id": self.home.ids.claimed},
            parts=[{"raw": "eA==", "mediaType": "text/plain"}, {"data": {"n": 1}}],
        )
        old_message = build_message(
            role="user", parts=[{"kind": "file", "file": {"bytes": "eA=="}}]
        )
        filters = {"contextId": "c", "status": 1, "statusTimestampAfter": "2030-01-01T00:00:00Z"}
        for method, params in {
            "SendMessage": {"message": message, "configuration": {"returnImmediately": True}},
            "message/send": {"message": old_message, "configuration": {"blocking": False}},
            "GetTask": {"id": task["id"], "historyLength": 1},
            "ListTasks": {**filters, "pageSize": 1, "pageToken": "", "includeArtifacts": True},
            "CancelTask": {"id": task["id"]},
        }.items():
            paths = [path for path in value_paths(params) if path and path[0] != "configuration"]
            yield Target(
                FuzzedRequest(
                    "POST", f"/a2a/{agent.id}", headers | ({} if "/" in method else A2A_HEADERS)
                ),
                body={"jsonrpc": "2.0", "id": 1, "method": method, "params": params},
                body_paths=tuple(("params", *path) for path in paths),
                statuses=frozenset(map(int, self._operation("POST", A2A)["responses"])),
            )

    def oauth(self) -> Iterator[Target]:
        """Yield a target for each OAuth endpoint that takes a body."""
        agent = self.home.agent
        credentials = {"client_id": agent.id, "client_secret": agent.secret}
        forms = {
            "/oauth/token": {
                "grant_type": "client_credentials",
                "scope": "agent:main:read",
                **credentials,
                **dict.fromkeys(("client_assertion", "client_assertion_type"), ""),
                **dict.fromkeys(("refresh_token", "device_code", "resource", "audience"), ""),
            },
            "/oauth/device_authorization": {"client_id": agent.id, "scope": "", "host": "shed"},
            "/oauth/introspect": {"token": agent.token, "token_type_hint": "", **credentials},
            "/oauth/revoke": {"token": "x", "token_type_hint": "refresh_token", **credentials},
        }
        for rule, form in forms.items():
            statuses = frozenset(map(int, self._operation("POST", rule)["responses"]))
            yield Target(FuzzedRequest("POST", rule), form=form, statuses=statuses)
        registration = self._operation("POST", "/oauth/register")
        schema = registration["requestBody"]["content"]["application/json"]["schema"]
        yield Target(
            FuzzedRequest("POST", "/oauth/register"),
            body={"redirect_uris": ["http://localhost/callback"]},
            body_paths=tuple(schema_paths(schema, schema)),
            statuses=frozenset(map(int, registration["responses"])),
        )

    def public(self) -> Iterator[Target]:
        """Yield a target for each page that needs no authentication."""
        for rule in self.world.app.url_map.iter_rules():
            access = find_access(self.world.app.view_functions[rule.endpoint])
            if access is None or not access.public_reason or "GET" not in (rule.methods or ()):
                continue
            names = {"slug": "overloaded", "filename": "css/base.css", "secret": "x" * 43}
            names |= {"name": "agents", "agent_id": self.home.ids.agent_id}
            path = _build_path(rule, names)
            segments = tuple(names[name] for name in rule.arguments)
            parameters = ("next", "code", "state", "iss", "user_code", "q", "client_id")
            yield Target(FuzzedRequest("GET", path), segments=segments, parameters=parameters)

    def console(self) -> Iterator[Target]:
        """Yield a target for each console page, and for each form on those pages."""
        for role, browser in self.browsers.items():
            cookie = {"Cookie": f"{SESSION}={browser.cookie()}"}
            queries: dict[str, set[str]] = defaultdict(set)
            forms: dict[str, dict[str, str]] = {}
            for rule in self._pages():
                response = browser.get(_build_path(rule, self.ids))
                if response.status_code == 200 and response.mimetype == "text/html":
                    _collect_inputs(parse(response.text), rule.rule, queries, forms)
            for rule in self._pages():
                path = _build_path(rule, self.ids)
                if role is Role.TENANT_ADMIN or path.startswith("/platform"):
                    yield Target(
                        FuzzedRequest("GET", path, cookie),
                        segments=tuple(self.ids[name] for name in sorted(rule.arguments)),
                        parameters=tuple(sorted(queries[path] | {"page_token"})),
                    )
            for action, form in sorted(forms.items()):
                segments = [item for item in self.ids.values() if item in action.split("/")]
                yield Target(
                    FuzzedRequest("POST", action, cookie), segments=tuple(segments), form=form
                )

    def _pages(self) -> Iterator[Rule]:
        for rule in self.world.app.url_map.iter_rules():
            access = find_access(self.world.app.view_functions[rule.endpoint])
            if access is not None and access.session and "GET" in (rule.methods or ()):
                yield rule

    def _operation(self, method: str, rule: str) -> dict[str, Any]:
        path = re.sub(r"<(?:\w+:)?(\w+)>", r"{\1}", rule)
        return self.document["paths"][path][method.lower()]


def _segments(route: Route, ids: Ids) -> Iterator[str]:
    """Yield the values of the path parameters in a route's valid request."""
    path = route.good.path(route.rule, ids)
    rule_parts = [item for item in route.rule.split("/") if item]
    parts = [item for item in path.partition("?")[0].split("/") if item]
    if "<key:key>" in route.rule:
        yield ids.key
    for name, part in zip(rule_parts, parts, strict=False):
        if name.startswith("<") and name != "<key:key>":
            yield part


def _parameters(operation: dict[str, Any]) -> tuple[str, ...]:
    return tuple(item["name"] for item in operation.get("parameters", ()) if item["in"] == "query")


def _build_path(rule: Rule, ids: dict[str, str]) -> str:
    return re.sub(r"<(?:\w+:)?(\w+)>", lambda match: ids[match[1]], rule.rule)


def _collect_inputs(
    page: Element, path: str, queries: dict[str, set[str]], forms: dict[str, dict[str, str]]
) -> None:
    """Add the page's query parameter names to `queries`, and its POST forms to `forms`."""
    for link in page.all("a"):
        parts = urlsplit(link.attributes.get("href", ""))
        queries[parts.path or path] |= {name for name, _ in parse_qsl(parts.query, True)}
    for form in page.all("form"):
        action = urlsplit(form.attributes.get("action") or path).path
        form_id = form.attributes.get("id")
        controls = [
            *form,
            *(item for item in page if form_id and item.attributes.get("form") == form_id),
        ]
        inputs = {
            item.attributes["name"]: item.attributes.get("value", "")
            for item in controls
            if item.tag in ("input", "select", "textarea", "button") and item.attributes.get("name")
        }
        if form.attributes.get("method", "get").lower() != "post":
            queries[action] |= set(inputs)
        elif action not in SIGN_OUT_FORMS:
            forms.setdefault(action, inputs)
