"""Fill a tenant with the largest and most awkward values that the API accepts, and use every route."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import cycle
from typing import Any

from orjson import Fragment, dumps
from sqlalchemy.orm import Session
from werkzeug.test import TestResponse

from restante.accounts.agents import create_agent
from restante.accounts.projects import create_project
from restante.ids import Prefix, encode_id
from restante.models.members import Role
from restante.permissions.roles import role_allows
from tests.blueprints.console.support.browser import Browser, signed_in
from tests.blueprints.console.support.publishing import deliver, make_source
from tests.blueprints.console.support.resources import seed_resources
from tests.blueprints.support import a2a, mcp
from tests.blueprints.support.all_routes import RouteCase, iter_routes
from tests.blueprints.support.route_requests import CALLS, LEAP_DAY, Route
from tests.support.world import Caller, World, verbs

SIZE_BYTES = 250_000
ROWS = 25
"""The rows of one console page."""
WIDTH = 1_000
"""The most events in a batch, members in a room and projects in a tenant."""


def _repeat(item: str) -> str:
    return item * (SIZE_BYTES // len(item.encode()))


def build_marks(count: int) -> str:
    """Return combining marks in the order that takes the longest to normalize."""
    return "a" + "\u0301" * (count // 2 - 1) + "\u0316" * (count // 2)


SHAPES = {
    "numbers": '{"a":[' + _repeat("0,") + "0]}",
    "combining marks": '{"text":"' + build_marks(SIZE_BYTES // 2) + '"}',
    "escapes": '{"text":"' + _repeat("a\\n") + '"}',
    "invisible characters": '{"text":"' + _repeat("\x7f<") + '"}',
    "white space": '{"a":[' + _repeat("0\n,\n") + "0]}",
    "nested arrays": '{"a":[' + _repeat("[" * 50 + "]" * 50 + ",") + "0]}",
    "deep numbers": '{"a":' + "[" * 50 + _repeat("0,") + "0" + "]" * 50 + "}",
    "redacted values": '{"a":[' + _repeat('{"iban":0},') + "0]}",
    "one redacted value": '{"a":[{"iban":[' + _repeat("[],") + "0]}]}",
    "fields": "{" + ",".join(f'"{n:x}":0' for n in range(SIZE_BYTES // 9)) + "}",
    "choices": '{"text":"?","choices":[' + _repeat('"a",') + '"b"]}',
}
"""Payloads that are costly to parse, redact, search or display."""

ERROR = "/a/1 " * 100 + "\x7f\n" * 740
CONTENT_FIELDS = ("payload", "result", "value", "merge", "content")
SEARCHES = ("", "absent", "a", "a[*].b = 0")
LAST_ACTIONS = ("cancel", "discard", "erase", "delete", "revoke", "disable", "suspend", "remove")
"""These end a resource, so they follow the other requests, in this order."""

Request = Callable[[], TestResponse]


class AwkwardTenant:
    """The tenant `acme`, with a full page of each kind of content. The payloads take turns."""

    def __init__(self, world: World, payloads: Sequence[str]) -> None:
        self._world, self._payloads = world, cycle(payloads)
        self._home, self._values = seed_resources(world, "acme", "anna", slug="main")
        self._browsers = {
            role: signed_in(
                world,
                tenant=None if role is Role.PLATFORM_ADMIN else "acme",
                role=role,
                email=f"{role.value}@example.com",
            )
            for role in Role
        }
        self._csrf = {role: browser.token() for role, browser in self._browsers.items()}
        rules = ["/a/*/iban", "/content/a/*/iban", *(f"/a/{'*/' * n}x" for n in range(48))]
        self._store("admin/tenant", {"redacted_paths": rules}, "PATCH")
        self._values["source_id"] = make_source(world, self._home.agent)
        self._crowd = self._add_crowd()
        self._add_events()
        self._questions = self._add_questions()[: len(payloads)]
        self._add_other_content()

    def iter_requests(self) -> Iterator[tuple[str, Request]]:
        """Yield named requests for all routes. Send each one before taking the next."""
        yield from self._iter_content_pages()
        yield from self._iter_protocol_calls()
        yield from self._iter_batches()
        routes = iter_routes(self._world.app, self._home.ids, self._values)
        for route in sorted(routes, key=_rank_by_damage):
            if route.access.session:
                yield from self._iter_console_requests(route)
            elif route.access.public_reason:
                query = {"q": "lease " + build_marks(200)}
                ask = Browser(self._world).ask
                yield str(route), partial(ask, route.method, route.url, query_string=query)
            else:
                yield str(route), self._build_api_request(route)

    def _next_payload(self) -> Fragment:
        return Fragment(next(self._payloads))

    def _store(self, path: str, body: Any, method: str = "POST") -> Any:
        caller = self._home.admin_service if path.startswith("admin/") else self._home.agent
        response = _build_request(caller, method, path, body)()
        assert response.status_code < 300, (path, response.text[:500])
        return response.json

    def _build_event(self, recipient: str, **fields: Any) -> dict[str, Any]:
        event = {"recipients": [recipient], "project": "main", "type": "awkward"}
        return event | {"payload": self._next_payload()} | fields

    def _publish_page(self, recipient: str, **fields: Any) -> list[str]:
        events = [
            self._build_event(recipient, ordering_key=f"{n}{build_marks(190)}", **fields)
            for n in range(ROWS)
        ]
        return [event["event_id"] for event in self._store("events", {"events": events})["events"]]

    def _add_crowd(self) -> list[str]:
        """Add many projects and agents, of which one page has the most grants. Return the agents."""
        tenant_id = self._world.tenants["acme"]
        slugs = [f"{number:p>60}" for number in range(WIDTH - 5)]
        largest = {
            "grants": (*verbs("main"), *(f"agent:{slug}:read" for slug in slugs[:196])),
            "description": build_marks(1_000),
            "capabilities": tuple(slugs[:100]),
        }

        def create(session: Session) -> list[bytes]:
            fields = [{"grants": tuple(verbs("main"))}] * (WIDTH - ROWS - 1)
            made = [
                create_agent(session, tenant_id, name=f"z{n}", **f) for n, f in enumerate(fields)
            ]
            for slug in slugs:
                create_project(session, tenant_id, slug)
            made += [create_agent(session, tenant_id, name=f"a{n}", **largest) for n in range(ROWS)]
            return [agent.id for agent in made]

        return [
            encode_id(Prefix.AGENT, raw_id) for raw_id in self._world.state.database.run(create)
        ]

    def _add_events(self) -> None:
        """Add a page each of completed, quarantined and pending events."""
        agent = self._home.agent
        self._store("admin/projects/main", {"keep_payload_seconds": 3_600}, "PATCH")
        for action in ("ack", "reject"):
            event_ids = self._publish_page(agent.id, correlation_id=action)
            while self._store("A/inbox/claim", {"limit": ROWS, "lease_seconds": 3_600})["events"]:
                pass
            for event_id in event_ids:
                outcome = {"result": self._next_payload()} if action == "ack" else {"reason": ERROR}
                self._store(f"A/inbox/{event_id}/{action}", {"claim_generation": 1, **outcome})
        signature = agent.get(f"A/inbox/{event_id}").json["failure_signature"]
        self._values |= {"event_id": event_id, "signature": signature}
        self._set_ids(rejected=event_id, event_id=self._publish_page(agent.id)[0])

    def _add_questions(self) -> list[str]:
        inbox = self._world.agent("acme", "approvals", verbs("main"))
        self._store(f"admin/agents/{inbox.id}", {"answered_by": ["operator@example.com"]}, "PATCH")
        return self._publish_page(inbox.id)

    def _add_other_content(self) -> None:
        ids = self._home.ids
        for number in range(ROWS):
            key = ids.key + str(number or "")
            self._store(f"A/memory/main/{key}", {"value": self._next_payload()}, "PUT")
            self._store(f"rooms/{ids.room_id}/posts", {"content": self._next_payload()})
            timing = {"name": f"awkward-{number}", "cron": LEAP_DAY}
            schedule = self._store("schedules", timing | {"event": self._build_event(ids.other)})
            work = {"project": "main", "candidates": [ids.other], "payload": self._next_payload()}
            assignment = self._store("assignments", work)
        made = {
            "schedule_id": schedule["schedule_id"],
            "assignment_id": assignment["assignment_id"],
        }
        self._values |= made
        self._set_ids(**made)

    def _set_ids(self, **ids: str) -> None:
        self._home = replace(self._home, ids=replace(self._home.ids, **ids))

    def _submit(self, role: Role, url: str, **fields: str) -> TestResponse:
        return self._browsers[role].post(url, {"csrf": self._csrf[role], **fields})

    def _iter_content_pages(self) -> Iterator[tuple[str, Request]]:
        """Yield the pages that show content only at the URL to which a form redirects."""
        event_id = self._values["event_id"]
        forms = [("/events/payloads", {"text": text}) for text in SEARCHES]
        forms += [("/conversations", {"correlation_id": name}) for name in ("ack", "reject")]
        forms += [(f"/events/selected?selected={event_id}", {})]
        forms += [(f"/events/{event_id}/payload", {})]
        for role in (Role.OPERATOR, Role.TENANT_ADMIN):
            for url, fields in forms:
                target = self._submit(role, url, **fields).headers["Location"]
                yield f"GET {url} {fields} as {role}", partial(self._browsers[role].get, target)
        for form in ("again", "amend"):
            opened = self._submit(Role.TENANT_ADMIN, f"/events/{event_id}/{form}")
            yield f"{form} form", partial(self._browsers[Role.TENANT_ADMIN].get, opened.location)
        editor = partial(self._submit, Role.TENANT_ADMIN, f"/events/{event_id}/amend")
        yield "amend diff", partial(editor, step="check", payload=next(self._payloads))
        for url in (f"/questions/{question}" for question in self._questions):
            yield f"GET {url}", partial(self._browsers[Role.OPERATOR].get, url)
        yield f"POST {url}", partial(self._submit, Role.OPERATOR, url, decision="accept")

    def _iter_protocol_calls(self) -> Iterator[tuple[str, Request]]:
        """Yield the requests to routes at which the body selects the operation."""
        agent, ids = self._home.agent, self._home.ids
        for label, arguments in {
            "claim": {"limit": 10},
            "held": {},
            "memory_get without a key": {},
            "memory_get": {"key": ids.key},
            "room_read": {"room_id": ids.room_id},
            "publish": {"to": ids.other, "payload": self._next_payload()},
        }.items():
            name = label.split()[0]
            body, headers = mcp.build_request("tools/call", {"name": name, "arguments": arguments})
            yield f"MCP {label}", _build_request(agent, "POST", "/mcp", body, headers)
        options = {"configuration": {"returnImmediately": True}}
        messages = [a2a.build_message(parts=[{"data": self._next_payload()}]) for _ in range(10)]
        messages.append(a2a.build_message(parts=[{"text": ""}] * (SIZE_BYTES // 12)))
        calls = [a2a.build_request("SendMessage", message=m, **options) for m in messages]
        for call in (*calls, a2a.build_request("ListTasks")):
            url = f"/a2a/{agent.id}"
            yield f"A2A {call['method']}", _build_request(agent, "POST", url, call, a2a.HEADERS)
        delivery = next(self._payloads).encode()
        yield "delivery", partial(deliver, self._world, self._values["source_id"], delivery)

    def _iter_batches(self) -> Iterator[tuple[str, Request]]:
        """Yield the requests that handle the most events at once."""
        worker = self._world.agent("acme", "worker", verbs("main"))
        post = partial(_build_request, worker, "POST")
        large = [self._build_event(self._home.ids.other) for _ in range(ROWS)]
        yield "batch of large events", post("events", {"events": large})
        small = self._build_event(worker.id, payload={})
        yield "batch of recipients", post("events", small | {"recipients": self._crowd})
        keyed = [small | {"ordering_key": f"{n}", "correlation_id": f"{n}"} for n in range(WIDTH)]
        yield "batch of keys", post("events", {"events": keyed})
        yield "batch of claims", post("A/inbox/claim", {"limit": WIDTH, "lease_seconds": 3_600})
        held = worker.get(f"A/inbox?limit={WIDTH}").json["events"]
        rejects = [
            {"event_id": e["event_id"], "claim_generation": 1, "reason": ERROR} for e in held
        ]
        yield "batch of rejections", post("A/inbox/settle", {"reject": rejects})
        room = {"project": "main", "name": "crowd", "members": [worker.id, *self._crowd]}
        yield "batch of members", post("rooms", room)

    def _iter_console_requests(self, route: RouteCase) -> Iterator[tuple[str, Request]]:
        """Yield the request of the lowest role that may send it, for which values are redacted."""
        permission = route.access.permission
        roles = (Role.OPERATOR, Role.TENANT_ADMIN, Role.PLATFORM_ADMIN)
        role = next(role for role in roles if permission is None or role_allows(role, permission))
        if route.method == "GET":
            get = partial(self._browsers[role].get, route.url)
            yield str(route), partial(get, query_string={"all": "yes"})
            if "search" in route.rule:
                yield f"{route} for marks", partial(get, query_string={"q": build_marks(190)})
            return
        fields = {
            "all": "yes",
            "audit_reason": "a test",
            "project": "main",
            "key": self._home.ids.key,
        }
        yield str(route), partial(self._submit, role, route.url, **fields)

    def _build_api_request(self, route: RouteCase) -> Request:
        """Return the route's baseline request, with awkward content in its body."""
        valid = CALLS[route.method, route.rule]
        caller = self._home.caller(Route(route.method, route.rule, route.access, valid))
        if valid.body is None:
            return partial(caller.call, route.method, route.url)
        body = valid.body(self._home.ids)
        body |= {name: self._next_payload() for name in CONTENT_FIELDS if name in body}
        return _build_request(caller, route.method, route.url, body, valid.headers)


def _build_request(caller: Caller, method: str, url: str, body: Any, headers: Any = ()) -> Request:
    headers = {"Content-Type": "application/json", **dict(headers)}
    return partial(caller.call, method, url, data=dumps(body), headers=headers)


def _rank_by_damage(route: RouteCase) -> int:
    action = "delete" if route.method == "DELETE" else route.rule.rpartition("/")[2]
    if route.method == "GET":
        return 0
    if action in ("sign-out", "grants", "settings"):
        return len(LAST_ACTIONS) + 2
    return LAST_ACTIONS.index(action) + 2 if action in LAST_ACTIONS else 1


def read_response(request: Request) -> tuple[int, int, int]:
    """Send a request. Return the status, and the sizes of the request's and the response's body."""
    with request() as response:
        size = 0 if response.mimetype == "text/event-stream" else len(response.data)
        return response.status_code, response.request.content_length or 0, size
