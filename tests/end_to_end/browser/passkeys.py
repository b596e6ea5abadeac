"""Give a page a virtual authenticator, and let time pass for the sessions of a real server."""

from __future__ import annotations

from datetime import timedelta

from playwright.sync_api import Page
from sqlalchemy import select, update
from sqlalchemy.orm import Session

from restante.models.members import MemberSession
from restante.storage.transaction import Database

_SESSION_TIMES = ("created_at", "seen_at", "expires_at", "sudo_at")


class VirtualAuthenticator:
    """A built-in authenticator that approves every request. It needs a URL with a host name."""

    def __init__(self, page: Page) -> None:
        self._devtools = page.context.new_cdp_session(page)
        self._devtools.send("WebAuthn.enable")
        options = {
            "protocol": "ctap2",
            "transport": "internal",
            "hasResidentKey": True,
            "hasUserVerification": True,
            "isUserVerified": True,
        }
        self._id = self._devtools.send("WebAuthn.addVirtualAuthenticator", {"options": options})

    def set_user_verified(self, *, verified: bool) -> None:
        """Make the fingerprint or PIN check succeed or fail."""
        self._devtools.send("WebAuthn.setUserVerified", self._id | {"isUserVerified": verified})


def age_sessions(database: Database, span: timedelta) -> None:
    """Move the times of all console sessions back, as if `span` had passed without activity."""

    def move_back(session: Session) -> None:
        connection = session.connection()
        for row in connection.execute(select(MemberSession.__table__)).mappings().all():
            times = {name: row[name] - span for name in _SESSION_TIMES if row[name]}
            connection.execute(
                update(MemberSession).filter_by(session_id=row["session_id"]).values(times)
            )

    database.run(move_back)
