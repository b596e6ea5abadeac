"""Test the commands that change the scopes, status and secrets of agents and services."""

from __future__ import annotations

import pytest

from tests.restante_server.cli.runner import ServerCli
from tests.support.world import Caller, verbs


def accepts_secret(cli: ServerCli, client_id: str, secret: str) -> bool:
    caller = Caller(cli.world.client, client_id, secret)
    return caller.request_token("agent:main:publish").status_code == 200


def test_grant_and_revoke_apply_only_the_differences(cli: ServerCli) -> None:
    alice = cli.world.agent("acme", "alice", verbs("main", "read", "claim"))
    grant = "agent grant --tenant acme alice agent:main:read agent:other:read"
    assert cli.json(grant)["added"] == ["agent:other:read"]
    assert not cli.json(grant)["changed"]
    revoke = f"agent revoke --tenant acme {alice.id} agent:main:claim"
    assert cli.json(revoke)["grants"] == ["agent:main:read", "agent:other:read"]
    assert not cli.json(revoke)["changed"]
    shown = cli.json("agent show --tenant acme alice")
    assert (shown["status"], len(shown["grants"]), shown["max_pending"]) == ("active", 2, None)
    assert alice.post("A/inbox/claim", {}).status_code == 403
    assert cli.list_audited() == ["grant.assign"] * 2

    assert "'mian' does not exist" in cli.error("agent revoke --tenant acme alice agent:mian:read")
    cli.json("agent grant --tenant acme alice agent:*:read")
    assert "would still allow" in cli.error("agent revoke --tenant acme alice agent:main:read")


@pytest.mark.parametrize("kind", ["agent", "service"])
def test_status_and_secrets_decide_who_gets_a_token(cli: ServerCli, kind: str) -> None:
    client = getattr(cli.world, kind)("acme", "bob", verbs("main", "publish"))
    target = "--tenant acme bob"
    assert [cli.json(f"{kind} disable {target}")["changed"] for _ in range(2)] == [True, False]
    assert not accepts_secret(cli, client.id, client.secret)
    cli.json(f"{kind} enable {target}")

    second = cli.json(f"{kind} rotate-secret {target} --keep-old")["client_secret"]
    assert client.get("agents").status_code == 200
    refusal = cli.error(f"{kind} rotate-secret {target} --keep-old")
    assert "If the newer one is deployed, run" in refusal
    assert "revoke-old-secrets" in refusal
    assert "If it is lost, revoke it" in refusal
    assert len(cli.json(f"{kind} revoke-old-secrets {target}")["revoked"]) == 1
    assert client.get("agents").status_code == 401
    assert accepts_secret(cli, client.id, second)

    third = cli.json(f"{kind} rotate-secret {target} --keep-old")["client_secret"]
    fourth = cli.json(f"{kind} rotate-secret {target}")["client_secret"]
    accepted = [accepts_secret(cli, client.id, secret) for secret in (second, third, fourth)]
    assert accepted == [False, False, True]

    assert [cli.json(f"{kind} remove {target}")["changed"] for _ in range(2)] == [True, False]
    assert not accepts_secret(cli, client.id, fourth)
    assert "permanently removed" in cli.error(f"{kind} rotate-secret {target}")
    assert cli.list_audited().count(f"{kind}.remove") == 1


def test_unknown_names_and_other_tenants_are_refused(cli: ServerCli) -> None:
    cli.world.tenant("globex", "main")
    other = cli.world.agent("globex", "carol", verbs("main"))
    for reference in (other.id, "carol", "\udcff", "\x1b[2J"):
        assert "No agent in this tenant" in cli.error("agent disable --tenant acme", reference)
    cli.error("agent disable carol --tenant", "\udcff")


def test_unknown_name_error_names_the_list_command(cli: ServerCli) -> None:
    assert "`restante agent list`" in cli.error("agent show --tenant acme nobody")
    assert "`restante tenant list`" in cli.error("agent list --tenant nobody")
    assert "`restante member list`" in cli.error("member link --email nobody@example.com")
