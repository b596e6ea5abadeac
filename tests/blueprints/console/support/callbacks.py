"""Set up an agent that may register callbacks and an admin who reviews them."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from sqlalchemy import select

from restante.permissions.roles import Role
from restante.storage.ids import Prefix, decode_id
from restante.storage.tables.webhooks import callback
from tests.blueprints.console.support.browser import Browser, signed_in
from tests.blueprints.console.support.html_checks import check_markup, check_style_size
from tests.blueprints.support.callbacks import Outside, call_out_to
from tests.blueprints.support.world import Caller, World, verbs


@dataclass
class CallbackSetup:
    """An agent, an admin's browser and a fake callback receiver."""

    world: World
    agent: Caller
    admin: Browser
    outside: Outside

    def page(self, callback_id: str) -> str:
        assert self.admin.get(f"/callbacks/{callback_id}").status_code == 200
        check_markup(self.admin.page)
        check_style_size(self.admin.page)
        return str(self.admin.page.text)

    def does(self, callback_id: str, step: str, why: str = "agreed") -> Any:
        """Submit a callback action as the admin and return the response."""
        form = {"csrf": self.admin.token(), "why": why}
        return self.admin.post(f"/callbacks/{callback_id}/{step}", form)

    def row(self, callback_id: str) -> Any:
        raw = decode_id(Prefix.CALLBACK, callback_id)
        query = select(callback).where(callback.c.callback_id == raw)
        return self.world.state.database.run(lambda s: s.connection().execute(query).one())


def make_callback_setup(world: World) -> CallbackSetup:
    """Create the setup in the tenant acme, with no callback registered."""
    agent = world.agent("acme", "classifier", verbs("main", "read", "claim", "callback"))
    outside = call_out_to(world)
    return CallbackSetup(world, agent, signed_in(world, role=Role.TENANT_ADMIN), outside)
