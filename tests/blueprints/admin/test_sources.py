"""Manage sources through the admin API, on each database."""

from __future__ import annotations

from typing import Any

import pytest
from sqlalchemy import select

from restante.models.sources import Source, SourceCount, SourceSecret
from restante.operations.reencrypt import ENCRYPTED_COLUMNS, reencrypt_batch
from restante.storage.rotation import MAX_OLD_SECRETS
from restante_server.cli import doctor
from tests.blueprints.support.administration import audited
from tests.blueprints.support.problems import pointers, problem
from tests.blueprints.support.sources import (
    ADMIN_SCOPES,
    OTHER_SECRET,
    SECRET,
    SourceSender,
    build_body,
    build_source,
    create_sender,
)
from tests.support.databases.per_worker import TestDatabase
from tests.support.jobs import make_job
from tests.support.serving import SECRET_KEY
from tests.support.world import Caller, World, open_world, verbs

pytestmark = [
    pytest.mark.quick,
    pytest.mark.usefixtures("alice"),
    pytest.mark.usefixtures("database"),
]
NEW_KEY = "a-new-secret-key-that-is-long-enough"
INVALID_FIELDS: dict[str, list[Any]] = {
    "name": ["", " x", "a\x00", "x" * 191, None, "src_" + "0" * 32],
    "project": ["nowhere", ""],
    "recipients": [[], ["alice"] * 101, "alice"],
    "secret": ["", "  ", f"{SECRET}\n", SECRET * 20, "whsec_", "whsec_not base64!", 7, None],
    "types": [[], [""], ["a*b"], ["push,star"], ["a\x00"], ["x" * 129], ["x"] * 101, "push", [7]],
    "ordering_key_pointer": ["", "repository/id", "/a~2", "/\x00", "/" + "x" * 500, 7],
    "scheme": ["nobody", None],
}


def read_rows(world: World, table: Any) -> list[Any]:
    return world.state.database.run(lambda s: list(s.execute(select(table))))


def test_create_update_and_delete_are_audited(world: World, alice: Caller, bob: Caller) -> None:
    sender = create_sender(world, recipients=["alice", alice.id, "bob"], types=["push"])
    created, source_id = sender.call("GET").json, sender.source_id
    assert created["url"] == f"{world.state.settings.public_url}/in/{source_id}"
    assert (created["recipients"], created["types"]) == ([alice.id, bob.id], ["push"])
    updated = sender.update(name="ci", secret=OTHER_SECRET, types=None, ordering_key_pointer="/id")
    changed = {name for name in created if created[name] != updated[name]} - {"updated_at"}
    assert changed == {"name", "types", "ordering_key_pointer", "old_secret_expires_at"}
    assert sender.deliver(build_body()) == "accepted"
    assert sender.call("DELETE").json == {"source_id": source_id, "status": "deleted"}
    for response in (sender.call("GET"), sender.call("DELETE"), sender.send(build_body(2))):
        assert problem(response) == (404, "not-found")
    assert [
        read_rows(world, table)
        for table in (Source.__table__, SourceSecret.__table__, SourceCount.__table__)
    ] == [[]] * 3
    assert [entry for entry in audited(world, by=sender.admin) if entry[1] == source_id] == [
        ("source.create", source_id, "hooks, github, project main"),
        ("source.update", source_id, "name, ordering_key_pointer, types, secret"),
        ("source.delete", source_id, "ci"),
    ]


def test_list_is_paged_by_name_and_names_are_unique(world: World) -> None:
    sender = create_sender(world, name="b")
    admin, key = sender.admin, {"Idempotency-Key": "k"}
    first, retry = (admin.post("admin/sources", build_source(name="a"), headers=key) for _ in "12")
    assert (retry.status_code, retry.json) == (201, first.json)
    assert pointers(admin.post("admin/sources", build_source(name="a"))) == ["/name"]
    assert pointers(sender.call("PATCH", name="a")) == ["/name"]
    assert sender.update(name="b")["name"] == "b"
    page = admin.get("admin/sources?limit=1").json
    rest = admin.get(f"admin/sources?limit=1&page_token={page['next_page_token']}").json
    assert [one["name"] for one in page["sources"] + rest["sources"]] == ["a", "b"]
    assert rest["next_page_token"] is None


def test_creating_and_changing_also_need_the_publish_scope(world: World) -> None:
    sender = create_sender(world)
    sender.admin = world.narrowed(sender.admin, ADMIN_SCOPES[:1])
    for response in (
        sender.admin.post("admin/sources", build_source(name="new")),
        sender.call("PATCH", secret=OTHER_SECRET),
    ):
        assert (response.status_code, response.json["required_scope"]) == (403, ADMIN_SCOPES[1])
    assert sender.call("DELETE").status_code == 200


def test_listing_needs_the_read_scope(world: World) -> None:
    sender = create_sender(world)
    writer = world.narrowed(sender.admin, ADMIN_SCOPES[:2])
    response = writer.get("admin/sources")
    assert (response.status_code, response.json["required_scope"]) == (403, "tenant:sources:read")
    assert writer.get(f"admin/sources/{sender.source_id}").status_code == 200


def test_setting_the_current_secret_again_does_not_end_the_old_one(world: World) -> None:
    sender = create_sender(world)
    expiries = {
        sender.update(secret=OTHER_SECRET)["old_secret_expires_at"]
        for _ in range(MAX_OLD_SECRETS + 1)
    }
    assert sender.deliver(build_body(), secret=SECRET) == "accepted"
    assert len(expiries) == 1


def test_invalid_field_is_422_and_the_secret_is_not_echoed(world: World) -> None:
    sender = create_sender(world, "standard_webhooks")
    before = sender.call("GET").json
    for name, values in INVALID_FIELDS.items():
        for value in values:
            body = build_source(**{"name": "new", "scheme": "standard_webhooks", name: value})
            for response in (
                sender.admin.post("admin/sources", body),
                sender.call("PATCH", **{name: value}),
            ):
                assert [pointer.split("/")[1] for pointer in pointers(response)] == [name], value
                assert SECRET not in response.text
                assert "not base64!" not in response.text
    assert sender.admin.get("admin/sources").json["sources"] == [before]


def test_null_recipients_are_valid_only_in_an_update(world: World) -> None:
    sender = create_sender(world)
    before = sender.call("GET").json["recipients"]
    assert sender.update(recipients=None)["recipients"] == before
    body = build_source(name="new", recipients=None)
    assert pointers(sender.admin.post("admin/sources", body)) == ["/recipients"]


def test_recipients_must_have_the_project(world: World, alice: Caller) -> None:
    world.tenant("rival", "main")
    foreign = world.agent("rival", "spy", verbs("main"))
    world.agent("acme", "elsewhere", verbs("other"))
    sender, refused = create_sender(world), sorted(["nobody", "elsewhere", "spy", foreign.id])
    response = sender.call("PATCH", recipients=["alice", *refused])
    assert (problem(response), response.json["recipients"]) == ((422, "recipient-refused"), refused)
    assert sender.call("PATCH", project="other").json["recipients"] == [alice.id]
    assert sender.update(project="other", recipients=["elsewhere"])["project"] == "other"
    assert sender.deliver(build_body()) == "accepted"


def test_secrets_are_encrypted_and_pruned(world: World) -> None:
    sender = create_sender(world)
    shown = [sender.update(secret=OTHER_SECRET), sender.admin.get("admin/sources").json]
    stored = read_rows(world, Source.__table__) + read_rows(world, SourceSecret.__table__)
    assert "whsec_" not in repr([shown, [tuple(row) for row in stored]])
    world.pass_time(25 * 3600)
    assert make_job("cleanup", world.state.database).run_once()["source_secret"] == 1
    assert sender.deliver(build_body(), secret=OTHER_SECRET) == "accepted"


def test_secrets_survive_a_change_of_the_secret_key(world: World, database: TestDatabase) -> None:
    old = create_sender(world)
    (column,) = (c for c in ENCRYPTED_COLUMNS if c.column is SourceSecret.secret_encrypted)
    with open_world(database.url, {"secret_key": NEW_KEY}, populate=False) as restarted:

        def read_warnings() -> dict[str, str]:
            findings = doctor.check_stored_secrets(restarted.state.settings, database)
            return {finding.subject: finding.message for finding in findings}

        assert old.source_id in read_warnings()["source_secrets"]
        assert "server keys" in read_warnings()["stored_secrets"]
        database.run(lambda s: reencrypt_batch(s, column, secret_keys=[NEW_KEY, SECRET_KEY]))
        assert "source_secrets" not in read_warnings()
        sender = SourceSender(restarted, old.admin, old.source_id, "github")
        assert sender.deliver(build_body()) == "accepted"
    # The first application has lost the key now. Setting the secret again repairs the source.
    assert old.send(build_body(2)).status_code == 500
    old.update(secret=SECRET)
    assert old.deliver(build_body(2)) == "accepted"
