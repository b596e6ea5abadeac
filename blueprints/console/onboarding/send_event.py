"""The form that sends a test event to an agent."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import partial

from flask import Response, request, url_for

from blueprints.api.body_limits import BodyLimit
from blueprints.api.call import Affects
from blueprints.console.forms import FormError, create_once
from blueprints.console.guard import permission_required
from blueprints.console.layout import SectionBlueprint, render_page
from blueprints.console.lookups import load_live_agent, load_slugs
from blueprints.console.quarantine.amend import validate_json
from blueprints.console.responses import redirect
from blueprints.console.user import current_user
from restante.accounts.clients import Client, list_clients, read_client
from restante.accounts.grants import list_granted_projects
from restante.accounts.names import MAX_NAME_LENGTH, resolve_agent_id
from restante.errors import InboxFull, NotFound, QuotaExceeded, RecipientRefused, ValidationFailed
from restante.inbox.publishing.operators import publish_as_operator
from restante.permissions.principal import PrincipalKind
from restante.permissions.roles import Permission
from restante.permissions.scopes import ScopeAction
from restante.storage.ids import Prefix, encode_id
from restante.storage.transaction import Session
from restante_server.extensions import app_state

blueprint = SectionBlueprint("test_event", __name__, section="events")

MAX_SUGGESTIONS = 100
DEFAULTS = {
    "recipient": "",
    "project": "",
    "type": "test.hello",
    "payload": '{\n  "text": "Hello from the console"\n}',
    "correlation_id": "",
    "ordering_key": "",
    "delay_seconds": "",
}
"""The fields of the form, with their initial values."""
_DELAY = re.compile(r"[0-9]{1,12}(\.[0-9]{1,6})?")


@blueprint.get("/events/new")
@permission_required(Permission.EVENTS_SEND)
def new(session: Session) -> Response:
    """Show the form. `agent_id` or `recipient` (a name), and `project`, preselect its fields."""
    values = DEFAULTS | {name: request.args.get(name, "") for name in ("recipient", "project")}
    if agent_id := request.args.get("agent_id"):
        agent = read_client(session, current_user.admin, PrincipalKind.AGENT, agent_id)
        values["recipient"] = agent.name
    return _render_form(session, values)


@blueprint.post("/events/new")
@permission_required(
    Permission.EVENTS_SEND, max_bytes=BodyLimit.PAYLOAD_FORM, changes=Affects.EVENTS
)
def create(session: Session) -> Response:
    """Publish the event once, and open its page."""
    values = {name: request.form.get(name, "").strip() for name in DEFAULTS}
    values["payload"] = request.form.get("payload", "").replace("\r\n", "\n")
    agent = _find_recipient(session, values["recipient"])
    errors = _validate(values, agent)
    if errors or agent is None:
        return _render_form(session, values, FormError(errors=errors))
    try:
        event_id = create_once(session, lambda: _publish(session, agent, values))
    except ValidationFailed as error:
        return _render_form(session, values, FormError(errors=_describe_errors(error)))
    except RecipientRefused:
        problem = "The agent cannot receive events in this project. Choose another project."
        return _render_form(session, values, FormError(errors={"project": problem}))
    except InboxFull:
        problem = (
            "The inbox or the tenant has reached its limit of pending events. Cancel some events, "
            "or raise the limit."
        )
        return _render_form(session, values, FormError(errors={"recipient": problem}, status=429))
    except QuotaExceeded as error:
        return _render_form(
            session, values, FormError(errors={"recipient": error.detail}, status=429)
        )
    return redirect(url_for("console.events.show", event_id=encode_id(Prefix.EVENT, event_id)))


def _find_recipient(session: Session, address: str) -> Client | None:
    """Return the agent with this name or id, or None if it is unknown or removed."""
    if not (0 < len(address) <= MAX_NAME_LENGTH and address.isprintable()):
        return None
    admin = current_user.admin
    agent_id = encode_id(Prefix.AGENT, resolve_agent_id(session, admin.tenant_id, address))
    try:
        return load_live_agent(session, agent_id)
    except NotFound:
        return None


def _validate(values: Mapping[str, str], agent: Client | None) -> dict[str, str]:
    """Return the errors, by field, that the engine cannot describe in terms of the form."""
    errors = {}
    if agent is None:
        errors["recipient"] = "No agent has this name or ID. Choose an agent from the list."
    elif not values["project"]:
        errors["project"] = "Choose a project."
    max_bytes = app_state().settings.payload_limit_bytes
    if problem := validate_json(values["payload"], max_bytes=max_bytes):
        errors["payload"] = problem
    if values["delay_seconds"] and not _DELAY.fullmatch(values["delay_seconds"]):
        errors["delay_seconds"] = "Enter a number of seconds, such as 60, or leave this empty."
    return errors


def _publish(session: Session, agent: Client, values: Mapping[str, str]) -> bytes:
    return publish_as_operator(
        session,
        current_user.admin,
        agent.id,
        project=values["project"],
        type=values["type"],
        payload=values["payload"].strip().encode(),
        correlation_id=values["correlation_id"] or None,
        ordering_key=values["ordering_key"] or None,
        delay_seconds=float(values["delay_seconds"] or 0) or None,
    ).event_id


def _describe_errors(error: ValidationFailed) -> dict[str, str]:
    """Map pointers such as `/events/0/type` or `/events/0/payload/type` to sentences by field."""
    errors = {}
    for item in error.members["errors"]:
        field, *inner = item["pointer"].removeprefix("/events/0").strip("/").split("/")
        subject = f'The field "{inner[0]}"' if inner else "This value"
        errors[field] = f"{subject} {item['detail']}"
    return errors


def _render_form(
    session: Session, values: Mapping[str, str], error: FormError | None = None
) -> Response:
    admin = current_user.admin
    agents = list_clients(session, admin, PrincipalKind.AGENT, limit=MAX_SUGGESTIONS).items
    if len(agents) == 1 and not values["recipient"]:
        values = {**values, "recipient": agents[0].name}
    agent = _find_recipient(session, values["recipient"])
    if agent is None:
        claimable = projects = load_slugs(session)
    else:
        list_projects = partial(list_granted_projects, session, admin.tenant_id, agent.id)
        claimable = list_projects(ScopeAction.CLAIM)
        projects = claimable or list_projects(ScopeAction.READ)
    return render_page(
        "onboarding/send_event.html",
        session,
        error=error,
        values=values,
        agents=agents,
        agent=agent,
        can_claim=bool(claimable),
        projects=projects,
    )
