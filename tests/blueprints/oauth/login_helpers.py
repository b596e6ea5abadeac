"""Helpers that drive a device login for one agent and its approving member."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from sqlalchemy import func, select

from restante.audit.entries import IN_PROCESS
from restante.auth.oauth.device_approval import approve
from restante.auth.oauth.device_flow import (
    DeviceAuthorization,
    DevicePollError,
    poll_device_login,
    start_device_login,
)
from restante.auth.oauth.refresh_tokens import LoginGrant, RefreshTokens, rotate_refresh_token
from restante.ids import Prefix, new_id, parse_id
from restante.models.audit import AuditEntry
from restante.models.members import Member, MemberStatus, Role
from tests.support.factories import pass_time
from tests.support.world import Caller, World

TOKENS = RefreshTokens(["k" * 40])


def make_approver(tenant_id: bytes) -> Member:
    """Return an admin of the tenant, without storing it."""
    return Member(
        member_id=new_id(),
        tenant_id=tenant_id,
        email="admin@example.com",
        role=Role.TENANT_ADMIN,
        status=MemberStatus.ACTIVE,
    )


@dataclass
class Login:
    world: World
    bob: Caller
    member: Member

    @property
    def principal_id(self) -> bytes:
        return parse_id(Prefix.AGENT, self.bob.id)

    def run(self, work: Any) -> Any:
        return self.world.state.database.run(work)

    def pass_time(self, seconds: float) -> None:
        pass_time(self.world.state.database, seconds)

    def start(self, client: str | None = None, asked: str | None = None) -> DeviceAuthorization:
        named = client or self.bob.id
        return self.run(
            lambda s: start_device_login(
                s, named, requested_scope=asked, host="shed", address="192.0.2.1"
            )
        )

    def poll(self, code: str, client: str | None = None) -> LoginGrant | DevicePollError:
        named = client or self.bob.id
        return self.run(lambda s: poll_device_login(s, code, client=named, audit=IN_PROCESS))

    def approve(self, code: str, **kwargs: Any) -> Any:
        member = kwargs.pop("member", self.member)
        return self.run(lambda s: approve(s, member, user_code=code, **kwargs))

    def log_in(self, asked: str | None = None) -> LoginGrant:
        started = self.start(asked=asked)
        assert self.approve(started.user_code)
        found = self.poll(started.device_code)
        assert isinstance(found, LoginGrant)
        return found

    def refresh(
        self, token: str, asked: str | None = None, client: str | None = None
    ) -> LoginGrant | None:
        named = client or self.bob.id
        return self.run(
            lambda s: rotate_refresh_token(
                s, token, client=named, requested_scope=asked, tokens=TOKENS, audit=IN_PROCESS
            )
        )

    def child(self, token: str) -> str:
        found = self.refresh(token)
        assert found
        return found.refresh_token

    def audited(self, action: str) -> int:
        query = select(func.count()).where(AuditEntry.action == action)
        return self.run(lambda s: s.execute(query).scalar_one())
