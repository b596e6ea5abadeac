"""Console members that send session cookies and forms over HTTP."""

from __future__ import annotations

import re
import secrets
from dataclasses import dataclass
from urllib.parse import urlencode

from sqlalchemy import update

from restante.members.accounts import create_member
from restante.members.sessions import begin_session
from restante.models import members
from restante.models.members import LoginMethod, Role
from tests.end_to_end.attacks.http_client import FORM, AttackClient, AttackResponse
from tests.end_to_end.attacks.target_server import TargetTenant
from tests.support.cookies import get_cookie_name

_CSRF = re.compile(r'name="csrf" value="([^"]+)"')


@dataclass(frozen=True)
class MemberSession:
    """A signed-in member with its own source address."""

    id: bytes
    public_id: str
    session: str
    client: AttackClient
    origin: str

    def get(self, target: str) -> AttackResponse:
        return self.client.send("GET", target, {"Cookie": self._cookie})

    def read_csrf(self) -> str:
        """Return the CSRF token in the member's forms."""
        return _CSRF.findall(self.get("/device").text)[0]

    def post(self, target: str, *, csrf: str | None = None, **form: str) -> AttackResponse:
        """Submit a form of the /device page, by default with its CSRF token."""
        if csrf is None:
            csrf = self.read_csrf()
        fields = {"Cookie": self._cookie, "Origin": self.origin, "Content-Type": FORM}
        return self.client.send("POST", target, fields, urlencode({"csrf": csrf, **form}).encode())

    def approve(self, code: str, **form: str) -> AttackResponse:
        return self.post("/device/approve", user_code=code, same="yes", **form)

    def refuse(self, code: str) -> AttackResponse:
        return self.post("/device/refuse", user_code=code)

    @property
    def _cookie(self) -> str:
        return f"{get_cookie_name(self.origin)}={self.session}"


def new_member(tenant: TargetTenant, role: Role = Role.TENANT_ADMIN) -> MemberSession:
    """Create a member of the tenant who has just signed in."""
    target_server, email = tenant.target_server, f"{secrets.token_hex(6)}@example.com"
    who = target_server.run(lambda s: create_member(s, tenant.id, email=email, role=role))
    target_server.change(
        update(members.Member).where(members.Member.member_id == who.id).values(status="active")
    )
    session = target_server.run(lambda s: begin_session(s, who, method=LoginMethod.LINK))
    return MemberSession(
        who.id, who.public_id, session, target_server.connect(), target_server.issuer
    )
