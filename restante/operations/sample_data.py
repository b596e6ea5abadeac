"""Fill the demo with agents whose events wait or have failed, each for a different reason.

The data comes from the real operations. Only the results of callback challenges are made up, so that
no request is sent. All of it is in the demo's own project, because a second project would make the
quickstart's commands ambiguous.
"""

from __future__ import annotations

from typing import Any

import orjson
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.agents import add_agent, pause_agent
from restante.accounts.grants import replace_grants
from restante.accounts.names import find_agent_id_by_name
from restante.accounts.projects import load_projects
from restante.callbacks.approval import ChallengeResult, record_challenge
from restante.callbacks.challenge import ChallengeFailure
from restante.callbacks.registration import CallbackConfig, register
from restante.callbacks.secrets import CallbackSecrets
from restante.egress.url import parse_url
from restante.ids import Prefix, decode_id, encode_id
from restante.inbox.failures import Failure
from restante.inbox.leasing.ask import ask_and_wait
from restante.inbox.leasing.claim import ClaimOptions, claim
from restante.inbox.leasing.settle import Ack, Release, settle_one
from restante.inbox.publishing.publication import Publication
from restante.inbox.publishing.publish import publish, write_events
from restante.models.accounts import PrincipalKind
from restante.models.callbacks import AddressClass, CallbackMode, VerifiedEndpoint
from restante.models.members import Member
from restante.models.types import not_null
from restante.notifications.presence import write_presence
from restante.permissions.principal import Principal
from restante.permissions.scopes import parse_scopes
from restante.questions.inboxes import create_question_inbox
from restante.tokens import new_secret

TENANT = PROJECT = "demo"
_PRODUCER = "shop"
_GRANTS = [f"agent:{PROJECT}:{action}" for action in ("read", "claim", "publish", "callback")]
_BACKLOGS: dict[str, tuple[int, str, str, dict[str, Any]]] = {
    # Agent: the number of events, their type, their title and other fields.
    "translator": (24, "ticket.translate", "Translate ticket", {}),
    "mailer": (15, "email.send", "Confirm order", {}),
    "ledger": (12, "payment.book", "Book payment", {"ordering_key": "account-7"}),
    "indexer": (8, "page.index", "Index page", {}),
    "reporter": (3, "report.write", "Write report", {"delay_seconds": 86_400}),
    "billing": (14, "invoice.check", "Check invoice", {"max_attempts": 1}),
    "reviewer": (1, "change.review", "Review change", {}),
    "shipping": (6, "order.ship", "Ship order", {}),
    "crm": (4, "contact.update", "Update contact", {}),
}
_TIMEOUT = Failure("TimeoutError", "The bank did not respond within 30 seconds")
_FAILURES = [
    *[Failure("KeyError", "'currency'")] * 6,
    *[_TIMEOUT] * 3,
    Failure("BadRequestError", "prompt is too long: 214031 tokens > 200000 maximum"),
]
_CHALLENGES = {
    "shipping": ChallengeResult(
        None, VerifiedEndpoint(AddressClass.PUBLIC_IPV4, ("shipping.example",), None, 80)
    ),
    "crm": ChallengeResult(ChallengeFailure.UNREACHABLE),
}
_REVIEW = """## Review

The change looks good, with **two problems**:

| File | Problem |
|---|---|
| `prices.py` | An empty list causes a division by zero. |
| `README.md` | The new option is missing. |
"""


def can_load_sample_data(session: Session, member: Member) -> bool:
    """Return whether the member's tenant is the demo, and has no sample data yet."""
    return (
        member.tenant_name == TENANT
        and PROJECT in load_projects(session, tenant_id := not_null(member.tenant_id))
        and find_agent_id_by_name(session, tenant_id, f"sample-{_PRODUCER}") is None
    )


def load_sample_data(
    session: Session, admin: AdminCaller, member: Member, secrets: CallbackSecrets
) -> None:
    """Create the sample data, with a question for `member`. A second call does nothing."""
    if not can_load_sample_data(session, member):
        return
    agents = {name: _add_agent(session, admin, name) for name in (_PRODUCER, *_BACKLOGS)}
    events = [
        Publication(
            recipients=(agents[name].id,),
            project=PROJECT,
            type=event_type,
            title=f"{title} {number}",
            payload=orjson.dumps({"id": number}),
            **fields,
        )
        for name, (count, event_type, title, fields) in _BACKLOGS.items()
        for number in range(101, 101 + count)
    ]
    publish(session, agents[_PRODUCER], events)
    write_events(session)  # Otherwise they could be claimed only after the commit.

    pause_agent(session, admin, encode_id(Prefix.AGENT, agents["mailer"].id))
    replace_grants(session, admin, encode_id(Prefix.AGENT, agents["indexer"].id), _GRANTS[:1])
    ledger, billing = agents["ledger"], agents["billing"]
    retry = Release(_claim(session, ledger), 1, delay_seconds=43_200, error=_TIMEOUT)
    settle_one(session, ledger, retry)
    for failure in _FAILURES:
        settle_one(session, billing, Release(_claim(session, billing), 1, error=failure))
    for _ in range(4):
        settle_one(session, billing, Ack(_claim(session, billing), 1, b'"The invoice is correct."'))
    _ask_member(session, admin, agents["reviewer"], member)
    for name, result in _CHALLENGES.items():
        target = parse_url(f"https://{name}.example/events")  # RFC 2606: it never resolves.
        config = CallbackConfig(target, CallbackMode.DELIVER, projects=None, max_in_flight=1)
        secret, audit = new_secret(""), admin.audit
        challenge = register(session, agents[name], secrets, config, secret=secret, audit=audit)
        record_challenge(session, admin.tenant_id, challenge, result, audit=audit)


def _add_agent(session: Session, admin: AdminCaller, name: str) -> Principal:
    name = f"sample-{name}"
    return Principal(
        tenant_id=admin.tenant_id,
        kind=PrincipalKind.AGENT,
        id=add_agent(session, admin, name=name, grants=_GRANTS).id,
        name=name,
        scopes=parse_scopes(_GRANTS),
        projects=load_projects(session, admin.tenant_id),
    )


def _claim(session: Session, agent: Principal) -> bytes:
    """Claim the agent's next event, and return its id."""
    write_presence(session, [agent.id])
    (event,) = claim(
        session, agent, ClaimOptions(projects=(agent.projects[PROJECT],), limit=1)
    ).events
    return not_null(decode_id(Prefix.EVENT, orjson.loads(event)["event_id"]))


def _ask_member(session: Session, admin: AdminCaller, agent: Principal, member: Member) -> None:
    inbox = create_question_inbox(
        session,
        admin,
        name="sample-questions",
        description=None,
        project=PROJECT,
        emails=[member.email],
    )
    payload = orjson.dumps({"text": "Post this review?", "proposal": _REVIEW})
    question = Publication(
        recipients=(inbox.id,), project=PROJECT, type="question", payload=payload
    )
    ask_and_wait(session, agent, Release(_claim(session, agent), 1, ask=question))
