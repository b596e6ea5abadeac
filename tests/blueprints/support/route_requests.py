"""A valid baseline request for every route. Add each new route to CALLS."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import MISSING, dataclass, field, fields, replace
from typing import Any

from flask import Flask
from werkzeug.routing import Rule

from blueprints.api_common.auth import Access, find_access
from restante.permissions.scopes import ScopeAction, TenantScope
from tests.blueprints.support.a2a import HEADERS, build_message, build_request
from tests.blueprints.support.callbacks import SECRET
from tests.support.approvals import build_approval
from tests.support.world import Caller, unknown_id

ALL_VERBS = [verb.value for verb in ScopeAction]
ALL_TENANT = [scope.value for scope in TenantScope]
A, ADMIN = "/api/v1/agents/<agent_id>", "/api/v1/admin"
A2A = "/a2a/<agent_id>"
PROTOCOL_RULES = {"/mcp": "mcp", A2A: "a2a"}
"""The routes that have a token audience of their own, with its name."""
ONE = f"{A}/inbox/<event_id>"
MEMORY = f"{A}/memory/<project>/<key:key>"
CALLBACK = f"{A}/callbacks/<callback_id>"
ROOM = "/api/v1/rooms/<room_id>"
SCHEDULE = "/api/v1/schedules/<key:schedule_id>"
AGENT, SERVICE = f"{ADMIN}/agents/<agent_id>", f"{ADMIN}/services/<service_id>"
PATH_IDS = (
    "schedule_id",
    *("agent_id", "event_id", "room_id", "job_id", "assignment_id", "service_id"),
    "callback_id",
    "source_id",
)
JWK = {"kty": "OKP", "crv": "Ed25519", "x": "oVr7WXWFMGYqOGAIQsD4XbBIp3nNtbCRY3LzLcBYY9Q"}


@dataclass(frozen=True)
class Ids:
    """Resource ids by URL variable name. The defaults are ids that do not exist."""

    agent_id: str = field(default_factory=lambda: unknown_id("agt"))
    other: str = field(default_factory=lambda: unknown_id("agt"))
    removed: str = field(default_factory=lambda: unknown_id("agt"))
    event_id: str = field(default_factory=lambda: unknown_id("evt"))
    claimed: str = field(default_factory=lambda: unknown_id("evt"))
    rejected: str = field(default_factory=lambda: unknown_id("evt"))
    expired: str = field(default_factory=lambda: unknown_id("evt"))
    room_id: str = field(default_factory=lambda: unknown_id("room"))
    schedule_id: str = field(default_factory=lambda: unknown_id("sch"))
    job_id: str = field(default_factory=lambda: unknown_id("job"))
    assignment_id: str = field(default_factory=lambda: unknown_id("asg"))
    service_id: str = field(default_factory=lambda: unknown_id("svc"))
    callback_id: str = field(default_factory=lambda: unknown_id("cb"))
    source_id: str = field(default_factory=lambda: unknown_id("src"))
    active: str = field(default_factory=lambda: unknown_id("cb"))
    suspended: str = field(default_factory=lambda: unknown_id("cb"))
    agent_credential: str = field(default_factory=lambda: unknown_id("key"))
    service_credential: str = field(default_factory=lambda: unknown_id("key"))
    callback_host: str = "hooks.example.com"
    project: str = "main"
    slug: str = "main"
    key: str = "some/key"


@dataclass(frozen=True)
class ValidRequest:
    """A valid request. `named` maps URL variables to other fields of `Ids`."""

    body: Callable[[Ids], Any] | None = None
    query: Callable[[Ids], str] = lambda _: ""
    named: Mapping[str, str] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)

    def path(self, rule: str, ids: Ids) -> str:
        """Return the path and query with the ids filled in."""
        for name in PATH_IDS:
            found = str(getattr(ids, self.named.get(name, name)))
            for written in (f"<{name}>", f"<event:{name}>", f"<key:{name}>"):
                rule = rule.replace(written, found)
        if "<credential_id>" in rule:
            rule = rule.replace("<credential_id>", getattr(ids, self.named["credential_id"]))
        rule = rule.replace("<project>", ids.project).replace("<slug>", ids.slug)
        return rule.replace("<key:key>", ids.key) + self.query(ids)

    def names(self, rule: str) -> list[str]:
        """Return the names of the ids in the path."""
        known = [one.name for one in fields(Ids) if one.default_factory is not MISSING]
        names = dict.fromkeys(self.named.get(name, name) for name in (*known, "credential_id"))
        probe = replace(Ids(), **{name: f"<{name}>" for name in known})
        path = self.path(rule, probe).partition("?")[0]
        return [name for name in names if f"<{name}>" in path]


def with_body(**members: Any) -> ValidRequest:
    """Return a request with a fixed body."""
    return ValidRequest(lambda _: dict(members))


def approval_of(which: str, path: str) -> ValidRequest:
    """Return a request that activates the callback with this field of `Ids` and this URL path."""
    return ValidRequest(
        lambda ids: build_approval(
            {"url": f"https://{ids.callback_host}{path}", "mode": "notify", "projects": None}
        ),
        named={"callback_id": which},
    )


def settled(**members: Any) -> ValidRequest:
    """Return a request that settles the claimed event."""
    return ValidRequest(lambda _: {"claim_generation": 1, **members}, named={"event_id": "claimed"})


def job_of(reason: str) -> ValidRequest:
    return ValidRequest(lambda ids: {"event_ids": [ids.rejected], "reason": reason})


NO_BODY = ValidRequest()
PUBLICATION = {"project": "main", "type": "t", "payload": {"n": 1}}
SOURCE = {"project": "main", "scheme": "github", "secret": SECRET}
LEAP_DAY = "0 0 29 2 */7"
"""A cron expression that does not fire during a test: February 29, if it is a Sunday."""
A2A_REQUEST = build_request(
    "SendMessage", message=build_message(), configuration={"returnImmediately": True}
)
CALLS: dict[tuple[str, str], ValidRequest] = {
    ("POST", f"{A}/events"): with_body(**PUBLICATION),
    ("POST", "/mcp"): with_body(jsonrpc="2.0", id=1, method="tools/list", params={}),
    ("POST", A2A): replace(with_body(**A2A_REQUEST), headers=HEADERS),
    ("GET", "/api/v1/agents"): NO_BODY,
    ("POST", "/api/v1/outbox-reports"): with_body(outbox="shop", unsent=0, poison=0),
    ("POST", "/api/v1/question-inbox"): NO_BODY,
    ("GET", f"{A}/inbox"): NO_BODY,
    ("GET", f"{A}/inbox/<event:event_id>"): NO_BODY,
    ("POST", f"{ONE}/ack"): settled(result={}),
    ("POST", f"{ONE}/release"): settled(),
    ("POST", f"{ONE}/reject"): settled(reason="no"),
    ("POST", f"{ONE}/renew"): settled(),
    ("POST", f"{A}/inbox/claim"): with_body(limit=1),
    ("GET", f"{A}/inbox/claims"): ValidRequest(query=lambda _: "?consumer=c"),
    ("POST", f"{A}/inbox/commit"): with_body(through_cursor=1),
    ("POST", f"{A}/inbox/release"): with_body(consumer="c"),
    ("POST", f"{A}/inbox/settle"): ValidRequest(
        lambda ids: {"ack": [{"event_id": ids.claimed, "claim_generation": 1}]}
    ),
    ("GET", f"{A}/inbox/stats"): NO_BODY,
    ("POST", f"{A}/inbox/turn"): ValidRequest(
        lambda ids: {
            "ack": [{"event_id": ids.claimed, "claim_generation": 1}],
            "memory": [{"project": "main", "key": "k", "value": 1}],
            "publish": [{**PUBLICATION, "recipients": [ids.other]}],
        },
        headers={"Idempotency-Key": "once"},
    ),
    ("GET", f"{A}/memory"): NO_BODY,
    ("PUT", MEMORY): with_body(value=1),
    ("PATCH", MEMORY): with_body(merge={"a": 1}),
    ("DELETE", MEMORY): NO_BODY,
    ("GET", MEMORY): NO_BODY,
    ("POST", f"{A}/callbacks/check"): with_body(url="https://new.example.com/"),
    ("POST", f"{A}/callbacks"): with_body(
        url="https://new.example.com/", secret=SECRET, mode="notify"
    ),
    ("GET", f"{A}/callbacks"): NO_BODY,
    ("GET", CALLBACK): NO_BODY,
    ("GET", f"{CALLBACK}/attempts"): NO_BODY,
    ("PATCH", CALLBACK): with_body(max_in_flight=2),
    ("DELETE", CALLBACK): NO_BODY,
    ("POST", f"{CALLBACK}/challenge"): NO_BODY,
    ("POST", f"{CALLBACK}/secret"): with_body(secret=SECRET),
    ("GET", f"{A}/state"): NO_BODY,
    ("GET", f"{A}/subscribe"): NO_BODY,
    ("POST", f"{A}/subscribe-tickets"): with_body(),
    ("POST", "/api/v1/events"): ValidRequest(
        lambda ids: {**PUBLICATION, "recipients": [ids.other]}
    ),
    ("GET", "/api/v1/events"): ValidRequest(query=lambda ids: f"?recipient={ids.other}"),
    ("GET", "/api/v1/events/<event_id>"): NO_BODY,
    ("POST", "/api/v1/events/<event_id>/cancel"): with_body(reason="no"),
    ("GET", "/api/v1/publishable-projects"): NO_BODY,
    ("POST", "/api/v1/rooms"): ValidRequest(
        lambda ids: {"project": "main", "name": "new", "members": [ids.other]}
    ),
    ("GET", "/api/v1/rooms"): NO_BODY,
    ("GET", ROOM): NO_BODY,
    ("PUT", f"{ROOM}/members/<agent_id>"): ValidRequest(named={"agent_id": "other"}),
    ("DELETE", f"{ROOM}/members/<agent_id>"): NO_BODY,
    ("POST", f"{ROOM}/posts"): with_body(content="hello"),
    ("GET", f"{ROOM}/posts"): NO_BODY,
    ("POST", "/api/v1/schedules"): ValidRequest(
        lambda ids: {
            "name": "new",
            "cron": LEAP_DAY,
            "event": {**PUBLICATION, "recipients": [ids.other]},
        }
    ),
    ("GET", "/api/v1/schedules"): NO_BODY,
    ("GET", SCHEDULE): NO_BODY,
    ("PUT", SCHEDULE): ValidRequest(
        lambda ids: {"cron": "30 12 29 2 *", "event": {**PUBLICATION, "recipients": [ids.other]}}
    ),
    ("PATCH", SCHEDULE): with_body(paused=True),
    ("DELETE", SCHEDULE): NO_BODY,
    ("POST", "/api/v1/assignments"): ValidRequest(
        lambda ids: {"project": "main", "candidates": [ids.other], "payload": {}}
    ),
    ("GET", "/api/v1/assignments/<assignment_id>"): NO_BODY,
    ("POST", "/api/v1/assignments/<assignment_id>/cancel"): with_body(reason="no"),
    ("POST", f"{ADMIN}/agents"): with_body(name="new"),
    ("GET", f"{ADMIN}/agents"): NO_BODY,
    ("GET", AGENT): NO_BODY,
    ("PATCH", AGENT): with_body(max_pending=9),
    ("GET", f"{AGENT}/credentials"): NO_BODY,
    ("POST", f"{AGENT}/credentials"): with_body(type="public_jwk", public_jwk=JWK),
    ("DELETE", f"{AGENT}/credentials/<credential_id>"): ValidRequest(
        named={"credential_id": "agent_credential"}
    ),
    ("GET", f"{AGENT}/grants"): NO_BODY,
    ("PUT", f"{AGENT}/grants"): with_body(grants=["agent:main:read"]),
    ("GET", f"{SERVICE}/grants"): NO_BODY,
    ("PUT", f"{SERVICE}/grants"): with_body(grants=["tenant:agents:read"]),
    **{
        ("POST", f"{AGENT}/{step}"): NO_BODY
        for step in ("disable", "enable", "pause", "remove", "resume")
    },
    ("GET", f"{ADMIN}/audit"): NO_BODY,
    ("GET", f"{ADMIN}/callbacks"): NO_BODY,
    ("GET", f"{ADMIN}/callbacks/<callback_id>"): NO_BODY,
    ("GET", f"{ADMIN}/callbacks/<callback_id>/attempts"): NO_BODY,
    ("POST", f"{ADMIN}/callbacks/<callback_id>/approve"): approval_of("callback_id", "/0"),
    ("POST", f"{ADMIN}/callbacks/<callback_id>/resume"): approval_of("suspended", "/2"),
    ("POST", f"{ADMIN}/callbacks/<callback_id>/reject"): with_body(reason="agreed"),
    ("POST", f"{ADMIN}/callbacks/<callback_id>/suspend"): ValidRequest(
        lambda _: {"reason": "agreed"}, named={"callback_id": "active"}
    ),
    ("POST", f"{ADMIN}/events/<event_id>/republish"): ValidRequest(
        lambda _: {"reason": "again"}, named={"event_id": "expired"}
    ),
    ("POST", f"{ADMIN}/events/<event_id>/erase"): with_body(reason="asked"),
    ("POST", f"{ADMIN}/events/cancel"): with_body(filter={"type": "note"}, reason="obsolete"),
    ("POST", f"{AGENT}/erase"): ValidRequest(
        lambda _: {"reason": "asked"}, named={"agent_id": "removed"}
    ),
    ("GET", f"{ADMIN}/jobs/<job_id>"): NO_BODY,
    ("POST", f"{ADMIN}/jobs/<job_id>/cancel"): NO_BODY,
    ("GET", f"{ADMIN}/projects"): NO_BODY,
    ("POST", f"{ADMIN}/projects"): with_body(slug="new"),
    ("PATCH", f"{ADMIN}/projects/<slug>"): with_body(on_quarantine="hold"),
    ("GET", f"{ADMIN}/quarantine"): NO_BODY,
    ("POST", f"{ADMIN}/quarantine/discard"): job_of("no"),
    ("POST", f"{ADMIN}/quarantine/redrive"): job_of("fixed"),
    ("GET", f"{ADMIN}/services"): NO_BODY,
    ("POST", f"{ADMIN}/services"): with_body(name="new-service", scopes=["tenant:agents:read"]),
    ("GET", SERVICE): NO_BODY,
    ("GET", f"{SERVICE}/credentials"): NO_BODY,
    ("POST", f"{SERVICE}/credentials"): with_body(type="public_jwk", public_jwk=JWK),
    ("DELETE", f"{SERVICE}/credentials/<credential_id>"): ValidRequest(
        named={"credential_id": "service_credential"}
    ),
    **{("POST", f"{SERVICE}/{step}"): NO_BODY for step in ("disable", "enable", "remove")},
    ("GET", f"{ADMIN}/sources"): NO_BODY,
    ("POST", f"{ADMIN}/sources"): ValidRequest(
        lambda ids: {**SOURCE, "name": "new", "recipients": [ids.agent_id]}
    ),
    ("GET", f"{ADMIN}/sources/<source_id>"): NO_BODY,
    ("PATCH", f"{ADMIN}/sources/<source_id>"): with_body(types=["github.push"]),
    ("DELETE", f"{ADMIN}/sources/<source_id>"): NO_BODY,
    ("GET", f"{ADMIN}/tenant"): NO_BODY,
    ("PATCH", f"{ADMIN}/tenant"): with_body(max_pending=100_000),
}


@dataclass(frozen=True)
class Route:
    """An authenticated route and its baseline request."""

    method: str
    rule: str
    access: Access
    good: ValidRequest

    def __str__(self) -> str:
        return f"{self.method} {self.rule}"

    @property
    def administers(self) -> bool:
        """Whether the route is for services only."""
        return not any(isinstance(scope, ScopeAction) for scope in self.access.scopes)

    def given(self, ids: Ids) -> dict[str, Any]:
        """Return the body as test client arguments."""
        return {} if self.good.body is None else {"json": self.good.body(ids)}

    def call(self, who: Caller, ids: Ids, **given: Any) -> Any:
        """Send the baseline request as the caller, with optional overrides."""
        path = self.good.path(self.rule, ids)
        headers = {**self.good.headers, **given.pop("headers", {})}
        answer = who.call(self.method, path, headers=headers, **{**self.given(ids), **given})
        answer.close()  # a stream would stay open
        return answer


def token_rules(app: Flask) -> list[tuple[Rule, str, Access]]:
    """(rule, method, access) of every route with a token; HEAD goes with GET."""
    found = []
    for rule in app.url_map.iter_rules():
        access = find_access(app.view_functions[rule.endpoint])
        assert access is not None, f"{rule.rule} does not state who may call it"
        if not access.public_reason and not access.session:
            found += [
                (rule, method, access) for method in sorted((rule.methods or set()) - {"HEAD"})
            ]
    return found


def routes(app: Flask) -> list[Route]:
    """Return the routes that have an entry in CALLS."""
    return [
        Route(method, rule.rule, access, CALLS[method, rule.rule])
        for rule, method, access in token_rules(app)
        if (method, rule.rule) in CALLS
    ]
