"""The signed-in member, as Flask-Login's `current_user`.

The user comes from the session row that the session cookie names. Flask's own cookie session and
Flask-Login's "remember me" cookie are not used, so deleting the row signs the member out at once.
"""

from __future__ import annotations

from dataclasses import fields, replace

import flask_login
from flask import current_app, request

from blueprints.api_common.admission import forget_client, remember_client
from blueprints.api_common.call import request_id
from blueprints.console.common.cookies import SESSION_COOKIE, read_cookie
from restante.accounts.admin import AdminCaller
from restante.audit.entries import Actor, ActorKind, AuditContext
from restante.members.sessions import SignedIn, resume_session
from restante.permissions.roles import Permission, role_allows
from restante_server.demo.ports import is_local_only
from restante_server.extensions import app_state, db, login_manager

PLATFORM_ID = b"\0" * 16
"""The stand-in tenant id for platform admins, who belong to no tenant."""
_PROXY_HEADERS = ("forwarded", "via", "x-forwarded-", "x-real-ip")
"""The beginnings of the names of the headers that proxies add."""


class ConsoleUser(SignedIn):
    """A member's session, with the attributes that Flask-Login expects of a user."""

    __slots__ = ()

    is_authenticated = True
    is_active = True
    is_anonymous = False

    def get_id(self) -> str:
        """Return the member's id, as Flask-Login's user protocol requires."""
        return self.member.id.hex()

    def can(self, permission: Permission) -> bool:
        """Return whether the member's role includes the permission."""
        return role_allows(self.member.role, permission)

    @property
    def origin(self) -> AuditContext:
        """The member, IP address and request id, for the audit log."""
        return AuditContext(
            Actor.from_member(self.member), request.remote_addr, request_id(request)
        )

    @property
    def admin(self) -> AdminCaller:
        """The member in the form that the engine's administrative functions take."""
        return AdminCaller.from_member(self.member, self.origin, sudo=self.in_sudo_mode)


current_user: ConsoleUser = flask_login.current_user
"""Flask-Login's proxy. Outside a view that requires a login, only `is_authenticated` may be read."""


def anonymous_origin() -> AuditContext:
    """Return the audit context of a request from a visitor who is not signed in."""
    return AuditContext(Actor(ActorKind.CLIENT), request.remote_addr, request_id(request))


def is_local_demo() -> bool:
    """Return whether this is a demo that only this machine uses, which needs no re-authentication.

    A reverse proxy also connects from loopback, so any sign of one rules this out.
    """
    return (
        current_app.config["LOCAL_DEMO"]
        and is_local_only(app_state().settings, request.remote_addr or "")
        and not any(name.lower().startswith(_PROXY_HEADERS) for name, _ in request.headers)
    )


def reload_user(*, extend_session: bool) -> None:
    """Load `current_user` from the session row, in the current transaction.

    Args:
        extend_session: Count the request as activity, which postpones the idle timeout.

    """
    token = read_cookie(SESSION_COOKIE)
    login = resume_session(db.session(), token, extend=extend_session)
    if login is None:
        flask_login.logout_user()  # An earlier attempt at the transaction may have found the row.
        forget_client()
        return
    remember_client(login.member.tenant_id or PLATFORM_ID, login.member.id)
    if is_local_demo():
        login = replace(login, in_sudo_mode=True)
    user = ConsoleUser(**{field.name: getattr(login, field.name) for field in fields(login)})
    flask_login.login_user(user, fresh=user.in_sudo_mode)


# Flask-Login calls a loader only once per request, but a retried transaction must check the session
# row again. So only `reload_user` signs a member in, and public pages and error pages are anonymous.
login_manager.user_loader(lambda _member_id: None)
