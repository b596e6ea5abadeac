"""Test the `list` commands for tenants, projects, agents, services, members and OAuth clients."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.serving import RestanteCommand


@pytest.fixture
def sqlite_command(tmp_path: Path) -> RestanteCommand:
    settings = {"RESTANTE_INSTANCE": str(tmp_path / "instance")}
    command = RestanteCommand(f"sqlite:///{tmp_path / 'mail.db'}", settings=settings)
    command.upgrade()
    return command


def test_lists_are_sorted_by_name_and_omit_secrets(sqlite_command: RestanteCommand) -> None:
    assert sqlite_command.json("tenant", "list") == {"tenants": [], "next_page_token": None}
    tenant_id = sqlite_command.create_tenant("acme")
    sqlite_command.create_tenant("other")
    project_id = sqlite_command.create_project("acme", "mail")
    bob = sqlite_command.create_agent("acme", "bob", grants=("agent:mail:read",))
    options = ("--tenant", tenant_id, "--name", "ann", "--description", "Sorts mail.")
    ann = sqlite_command.json("agent", "create", *options)
    sqlite_command.create_agent("other", "foreign")
    ci = sqlite_command.create_service("acme", "ci", scopes=("tenant:events:publish",))
    acme, other = sqlite_command.json("tenant", "list")["tenants"]
    assert (acme["tenant_id"], acme["name"], acme["require_signatures"]) == (
        tenant_id,
        "acme",
        False,
    )
    assert [(t["projects"], t["agents"], t["services"]) for t in (acme, other)] == [
        (1, 2, 1),
        (0, 1, 0),
    ]
    (project,) = sqlite_command.json("project", "list", "--tenant", "acme")["projects"]
    assert (project["project_id"], project["slug"]) == (project_id, "mail")
    agents = sqlite_command.json("agent", "list", "--tenant", tenant_id)["agents"]
    assert [a["agent_id"] for a in agents] == [ann["agent_id"], bob["agent_id"]]
    assert agents[0].keys() == {
        *("agent_id", "name", "status", "created_at"),
        *("description", "paused", "capabilities", "a2a", "last_seen_at"),
    }
    assert [a["description"] for a in agents] == ["Sorts mail.", None]
    (service,) = sqlite_command.json("service", "list", "--tenant", "acme")["services"]
    assert (service["service_id"], service["name"]) == (ci["service_id"], "ci")
    removed = sqlite_command.json("agent", "list", "--tenant", "acme", "--status", "removed")
    assert removed == {"agents": [], "next_page_token": None}
    output = sqlite_command.text("agent", "list", "--tenant", "acme").splitlines()
    assert [line.split() for line in output] == [
        ["agent_id", "name", "status", "last_seen_at"],
        [ann["agent_id"], "ann", "active", "-"],
        [bob["agent_id"], "bob", "active", "-"],
    ]
    assert sqlite_command.text("project", "list", "--tenant", "other") == "No projects.\n"


def test_member_list_is_per_tenant_and_omits_sign_in_links(
    sqlite_command: RestanteCommand,
) -> None:
    sqlite_command.create_tenant("acme")
    sqlite_command.create_tenant("other")

    def invited(email: str, role: str, *words: str) -> str:
        return str(
            sqlite_command.json("member", "invite", "--email", email, "--role", role, *words)[
                "member_id"
            ]
        )

    ann = invited("ann@example.com", "tenant_admin", "--tenant", "acme")
    bob = invited("bob@example.com", "operator", "--tenant", "acme")
    above = invited("root@example.com", "platform_admin")
    sqlite_command.run("member", "disable", "--email", "bob@example.com", "--json")
    found = sqlite_command.json("member", "list", "--tenant", "acme")
    assert [(o["member_id"], o["role"], o["status"]) for o in found["members"]] == [
        (ann, "tenant_admin", "invited"),
        (bob, "operator", "disabled"),
    ]
    assert found["members"][0].keys() == {
        *("member_id", "email", "role", "status"),
        *("created_at", "signed_in_at", "sessions"),
    }
    (platform,) = sqlite_command.json("member", "list", "--platform")["members"]
    assert (platform["member_id"], platform["role"]) == (above, "platform_admin")
    assert sqlite_command.text("member", "list", "--tenant", "other") == "No members.\n"
    first = sqlite_command.json("member", "list", "--tenant", "acme", "--limit", "1")
    rest = sqlite_command.json(
        *("member", "list", "--tenant", "acme", "--page-token", first["next_page_token"])
    )
    assert [o["member_id"] for o in rest["members"]] == [bob]
    assert (
        "page_token"
        in sqlite_command.run(
            "member", "list", "--platform", "--page-token", first["next_page_token"]
        ).stderr
    )


def test_lists_paginate_and_validate_options(sqlite_command: RestanteCommand) -> None:
    for name in ("a", "b", "c"):
        sqlite_command.create_tenant(name)
    first = sqlite_command.json("tenant", "list", "--limit", "2")
    assert [t["name"] for t in first["tenants"]] == ["a", "b"]
    token = first["next_page_token"]
    rest = sqlite_command.json("tenant", "list", "--limit", "2", "--page-token", token)
    assert [t["name"] for t in rest["tenants"]] == ["c"]
    assert rest["next_page_token"] is None
    output = sqlite_command.run("tenant", "list", "--limit", "1")
    assert len(output.stdout.splitlines()) == 2  # Includes the header row.
    assert "--page-token" in output.stderr
    for words, code, expected in (
        (("tenant", "list", "--limit", "0"), 2, "--limit"),
        (("tenant", "list", "--limit", "1001"), 2, "--limit"),
        (("tenant", "list", "--page-token", "x"), 1, "page_token"),
        (("project", "list", "--tenant", "a", "--page-token", token), 1, "page_token"),
        (("agent", "list", "--tenant", "nobody"), 1, "No tenant"),
        (("agent", "list"), 2, "--tenant"),
        (("member", "list", "--tenant", "nobody"), 1, "No tenant"),
        (("service", "list", "--tenant", "a", "--status", "gone"), 2, "--status"),
    ):
        result = sqlite_command.run(*words, "--json")
        assert (result.returncode, result.stdout) == (code, ""), words
        assert expected in result.stderr
        assert "Traceback" not in result.stderr


def test_oauth_clients_are_created_listed_and_deleted(sqlite_command: RestanteCommand) -> None:
    uris = ["https://app.example.com/callback", "http://[::1]/callback"]
    client = sqlite_command.json(
        "client", "create", "--name", "A", *(f"--redirect-uri={uri}" for uri in uris)
    )
    assert (client["name"], client["redirect_uris"]) == ("A", uris)
    for uri in ("http://app.example.com/a", "javascript:alert(1)", "https://app.example.com/a#b"):
        refused = sqlite_command.run("client", "create", "--name", "B", "--redirect-uri", uri)
        assert (refused.returncode, "--redirect-uri: the URL" in refused.stderr) == (1, True)
    assert sqlite_command.json("client", "list") == {"clients": [client], "next_page_token": None}
    assert " ".join(uris) in sqlite_command.text("client", "list")
    assert sqlite_command.json("client", "delete", client["client_id"])["revoked_logins"] == 0
    assert sqlite_command.run("client", "delete", client["client_id"]).returncode == 1
