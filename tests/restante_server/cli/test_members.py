"""Test the `restante member` commands."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from restante.members.links import consume_link
from restante.models.members import Member
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from tests.blueprints.console.support.rogue_provider import RogueProvider
from tests.support.serving import RestanteCommand

pytestmark = pytest.mark.slow


@pytest.fixture
def command(tmp_path: Path, restante_command: Callable[[str], RestanteCommand]) -> RestanteCommand:
    created = restante_command(f"sqlite:///{tmp_path / 'mail.db'}")
    created.environment["RESTANTE_INSTANCE"] = str(tmp_path / "instance")
    created.environment["RESTANTE_PUBLIC_URL"] = "https://inbox.example.com"
    created.upgrade()
    created.create_tenant("acme")
    return created


def invited(command: RestanteCommand, *words: str) -> dict[str, str]:
    return command.json("member", "invite", "--email", "ops@example.com", *words)


def test_invite_and_link_create_valid_sign_in_links(
    command: RestanteCommand, tmp_path: Path
) -> None:
    created = invited(command, "--tenant", "acme", "--role", "tenant_admin")
    again = command.json("member", "link", "--email", "OPS@example.com")
    assert created.keys() == again.keys() == {"member_id", "url"}
    assert created["member_id"] == again["member_id"]
    assert created["member_id"].startswith("opr_")
    engine = make_engine(f"sqlite:///{tmp_path / 'mail.db'}")
    for reported in (created, again):
        start, secret = reported["url"].rsplit("/", 1)
        assert start == "https://inbox.example.com/sign-in"
        found = Database(engine).run(lambda s, x=secret: consume_link(s, x))
        assert isinstance(found, Member)
        assert (found.email, found.tenant_name) == ("ops@example.com", "acme")
    engine.dispose()


def test_errors_exit_1_with_a_message_and_no_traceback(command: RestanteCommand) -> None:
    invite = ("member", "invite", "--email")
    assert invited(command, "--role", "platform_admin")["member_id"]
    invited(command, "--tenant", "acme", "--role", "operator")
    for words, expected in (
        ((*invite, "ops@example.com", "--tenant", "acme", "--role", "operator"), "already"),
        ((*invite, "nonsense", "--tenant", "acme", "--role", "operator"), "valid email address"),
        ((*invite, "a@example.com", "--tenant", "nobody", "--role", "operator"), "No tenant"),
        (("member", "link", "--email", "b@example.com"), "No member"),
        (("member", "link", "--email", "ops@example.com"), "several tenants"),
    ):
        done = command.run(*words)
        assert (done.returncode, done.stdout) == (1, ""), words
        assert expected in done.stderr
        assert "Traceback" not in done.stderr


def test_unbind_disable_and_doctor_oidc_checks(command: RestanteCommand, tmp_path: Path) -> None:
    invited(command, "--tenant", "acme", "--role", "operator")
    assert command.json("member", "unbind", "--email", "ops@example.com")["member_id"]
    assert "No member" in command.run("member", "unbind", "--email", "x@example.com").stderr
    for act in ("disable", "enable"):
        assert command.json("member", act, "--email", "ops@example.com")["member_id"]
        refused = command.run("member", "link", "--email", "ops@example.com").stderr
        assert ("disabled" in refused) is (act == "disable"), act
    provider = RogueProvider()
    try:
        command.environment |= {
            "RESTANTE_OIDC_ISSUER": provider.issuer,
            "RESTANTE_OIDC_CLIENT_ID": "restante",
            "RESTANTE_OIDC_CLIENT_SECRET": "not-to-be-shown",
            "RESTANTE_OIDC_GROUPS_CLAIM": "groups",
            "RESTANTE_OIDC_GROUPS": '{"a": ["acme:operator", "nowhere:operator"]}',
        }
        reported = command.run("doctor").stdout
        assert "cannot sign in through the identity provider" not in reported
        assert "'nowhere'" in reported
        assert "identity_provider" in reported
        assert "'acme'" not in reported
        provider.discovery["issuer"] = "https://evil.example"
        done = command.run("doctor")
        assert "reports the issuer 'https://evil.example'" in done.stdout
        assert "not-to-be-shown" not in done.stdout + done.stderr
        assert done.returncode == 0, "links still let in, so it serves"
    finally:
        provider.close()
