"""Create a tenant's resources, keyed by the URL variables of console routes."""

from __future__ import annotations

from sqlalchemy import select

from restante.audit.listing import list_entries
from restante.ids import Prefix, encode_id
from restante.members.drafts import Draft, save_draft
from restante.models.members import MemberSession
from tests.blueprints.console.support.browser import make_member, signed_in
from tests.blueprints.console.support.callbacks import add_attempts
from tests.blueprints.console.support.passkeys import make_passkey
from tests.blueprints.support.resources import Resources, create_resources
from tests.support.world import World

DRAFT = Draft("/members/invite", None, (("email", "new@example.com"),))


def seed_resources(
    world: World, tenant: str, name: str, *, slug: str
) -> tuple[Resources, dict[str, str]]:
    """Seed a tenant that has the project `slug`, and return an example for each URL variable."""
    home = create_resources(world, tenant, name)
    event = home.agent.get(f"A/inbox/{home.ids.rejected}").json
    who = make_member(world, tenant, email=f"{name}@example.com")
    signed_in(world, who)
    session = select(MemberSession.session_id).where(MemberSession.member_id == who.id)
    raw = world.state.database.run(lambda s: s.execute(session).scalar_one())
    return home, {
        "session_id": encode_id(Prefix.SESSION, raw),
        "passkey_id": make_passkey(world, who),
        "job_id": home.ids.job_id,
        "signature": event["failure_signature"],
        "event_id": home.ids.event_id,
        "agent_id": home.ids.agent_id,
        "assignment_id": home.ids.assignment_id,
        "callback_id": home.ids.callback_id,
        "attempt_id": add_attempts(world, home.ids.active, 502, event_id=home.ids.event_id),
        "source_id": home.ids.source_id,
        "schedule_id": home.ids.schedule_id,
        "service_id": home.ids.service_id,
        "credential_id": home.ids.service_credential,
        "member_id": who.public_id,
        "entry_id": latest_entry_id(world, tenant),
        "draft_id": world.state.database.run(lambda s: save_draft(s, who, DRAFT)),
        "slug": slug,
        "tenant_id": encode_id(Prefix.TENANT, world.tenants[tenant]),
    }


def latest_entry_id(world: World, tenant: str) -> str:
    """Return the ID of the tenant's newest audit entry."""
    page = world.state.database.run(lambda s: list_entries(s, world.tenants[tenant], limit=1))
    return page.items[0].public_id
