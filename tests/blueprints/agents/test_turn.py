"""Tests for turns: validation, scopes, atomicity and idempotency."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.world import Caller, World, unknown_id, verbs

KEY = {"Idempotency-Key": "turn-1"}


def turn(caller: Caller, body: Any, **kwargs: Any) -> Any:
    return caller.post("A/inbox/turn", body, **kwargs)


def claim_ref(event: dict[str, Any], **more: Any) -> dict[str, Any]:
    return {"event_id": event["event_id"], "claim_generation": event["claim_generation"], **more}


def message(*recipients: Caller, **fields: Any) -> dict[str, Any]:
    ids = [recipient.id for recipient in recipients]
    return {"recipients": ids, "project": "main", "payload": {"type": "next", "n": 1}, **fields}


def publish_and_claim(alice: Caller, events: int = 1) -> list[dict[str, Any]]:
    for _ in range(events):
        alice.publish(alice)
    return alice.claim(limit=events)


def test_turn_settles_writes_memory_and_publishes(alice: Caller, bob: Caller) -> None:
    one, two, three = publish_and_claim(alice, 3)
    value = '{ "n" : 1.50 }'
    body = (
        f'{{"ack":[{{"event_id":"{one["event_id"]}","claim_generation":1,"result":{{"ok":true}}}}],'
        f'"release":[{{"event_id":"{two["event_id"]}","claim_generation":1,"delay_seconds":30}}],'
        f'"reject":[{{"event_id":"{three["event_id"]}","claim_generation":1,"reason":"no"}}],'
        f'"memory":[{{"project":"main","key":"a","value":{value}}},'
        '{"project":"main","key":"b","value":null}],'
        f'"publish":[{{"recipients":["{bob.id}"],"project":"main","payload":{{"type":"t","n":1}}}},'
        f'{{"recipients":["{bob.id}"],"project":"main","payload":{{"type":"t","n":2}}}}]}}'
    )
    response = turn(alice, None, data=body, content_type="application/json", headers=KEY)
    assert response.status_code == 200, response.text
    reported = response.json
    assert [[a["status"] for a in reported[part]] for part in ("ack", "release", "reject")] == [
        ["completed"],
        ["pending"],
        ["quarantined"],
    ]
    assert [(e["key"], e["version"], e["deleted"]) for e in reported["memory"]] == [
        ("a", 1, False),
        ("b", 2, True),
    ]
    assert all("value" not in entry for entry in reported["memory"])
    assert [e["sequence_number"] for e in reported["publish"]] == [1, 2]
    assert f'"value":{value}' in alice.get("A/memory/main/a").text
    assert [e["payload"]["n"] for e in bob.get("A/inbox").json["events"]] == [1, 2]


def test_single_item_is_accepted_instead_of_a_list(alice: Caller) -> None:
    one, two, three = publish_and_claim(alice, 3)
    response = turn(
        alice,
        {"ack": claim_ref(one), "release": claim_ref(two), "reject": claim_ref(three, reason="no")},
    )
    assert response.status_code == 200
    reported = response.json
    assert [len(reported[part]) for part in ("ack", "release", "reject")] == [1, 1, 1]
    assert turn(alice, {}).json == {part: [] for part in reported}


def test_repeated_turn_replays_the_first_response(world: World, alice: Caller, bob: Caller) -> None:
    (event,) = publish_and_claim(alice)
    body = {
        "ack": [claim_ref(event, result={"n": 1})],
        "memory": [{"project": "main", "key": "k", "value": 1}],
        "publish": [message(bob)],
    }
    first = turn(alice, body, headers=KEY)
    world.pass_time(3600)  # well past the lease
    again = turn(alice, body, headers=KEY)
    assert (again.status_code, again.json) == (200, first.json)
    assert again.headers["Idempotency-Replayed"] == "true"
    assert "Idempotency-Replayed" not in first.headers
    assert bob.get("A/inbox/stats").json["head"] == 1
    assert alice.get("A/memory/main/k").json["version"] == 1
    other = turn(alice, {**body, "memory": []}, headers=KEY)
    assert (other.status_code, other.json["type"]) == (422, "/problems/idempotency-key-reused")
    # A different key does not repeat the follow-up writes.
    fresh = turn(alice, body, headers={"Idempotency-Key": "turn-2"})
    assert (fresh.status_code, fresh.json["type"]) == (409, "/problems/turn-conflict")
    assert fresh.json["failures"][0]["problem"]["reason"] == "completed"


def test_failed_turn_does_not_consume_its_idempotency_key(alice: Caller, bob: Caller) -> None:
    (event,) = publish_and_claim(alice)
    body = {"ack": [claim_ref(event)], "publish": [message(bob)]}
    stale = {**body, "ack": [{**claim_ref(event), "claim_generation": 7}]}
    assert turn(alice, stale, headers=KEY).status_code == 409
    assert turn(alice, body, headers=KEY).status_code == 200


@pytest.mark.parametrize("part", ["memory", "publish"])
def test_memory_and_publish_need_an_idempotency_key(alice: Caller, part: str) -> None:
    reported = {
        "memory": [{"project": "main", "key": "k", "value": 1}],
        "publish": [message(alice)],
    }
    response = turn(alice, {part: reported[part]})
    assert (response.status_code, response.json["errors"][0]["pointer"]) == (422, "Idempotency-Key")
    assert turn(alice, {part: []}).status_code == 200


def test_conflict_lists_each_failure_and_changes_nothing(
    world: World, alice: Caller, bob: Caller
) -> None:
    one, two = publish_and_claim(alice, 2)
    alice.call("PUT", "A/memory/main/k", json={"value": 1})
    world.tenant("rival", "main")
    rival = world.agent("rival", "bob", verbs("main"))
    response = turn(
        alice,
        {
            "ack": [claim_ref(one), {**claim_ref(two), "claim_generation": 2}],
            "memory": [{"project": "main", "key": "k", "value": 2, "if_version": 3}],
            "publish": [message(bob), message(rival)],
        },
        headers=KEY,
    )
    assert (response.status_code, response.json["type"]) == (409, "/problems/turn-conflict")
    reported = [
        (f["part"], f["index"], f["problem"]["type"], f["problem"]["status"])
        for f in response.json["failures"]
    ]
    assert reported == [
        ("ack", 1, "/problems/stale-claim", 409),
        ("memory", 0, "/problems/version-conflict", 412),
        ("publish", 1, "/problems/recipient-refused", 422),
    ]
    problems = [failure["problem"] for failure in response.json["failures"]]
    assert (problems[0]["reason"], problems[0]["current_generation"]) == ("never_claimed", 1)
    assert problems[1]["current_version"] == 1
    assert problems[2]["recipients"] == [rival.id]
    # The whole turn was rolled back.
    assert alice.get("A/memory/main/k").json["value"] == 1
    assert bob.get("A/inbox/stats").json["head"] == 0
    assert turn(alice, {"ack": [claim_ref(one), claim_ref(two)]}).status_code == 200


def test_malformed_ids_fail_like_unknown_ids(alice: Caller, bob: Caller) -> None:
    nobody = {"recipients": [bob.id, "agt_nonsense"], "project": "main", "payload": {"type": "t"}}
    for body, part, index, slug in (
        ({"ack": [{"event_id": "evt_x", "claim_generation": 1}]}, "ack", 0, "not-found"),
        ({"publish": [message(bob), nobody]}, "publish", 1, "recipient-refused"),
        ({"publish": [message(bob, reply_to="agt_x")]}, "publish", 0, "recipient-refused"),
        (
            {"ack": [{"event_id": unknown_id("evt"), "claim_generation": 1}]},
            "ack",
            0,
            "not-found",
        ),
    ):
        response = turn(alice, body, headers=KEY)
        assert response.status_code == 409, response.text
        (failure,) = response.json["failures"]
        assert (failure["part"], failure["index"]) == (part, index)
        assert failure["problem"]["type"] == f"/problems/{slug}"


def test_missing_scope_returns_403_before_other_checks(world: World) -> None:
    every = world.agent("acme", "every", verbs("main"))
    (event,) = publish_and_claim(every)
    parts: dict[str, Any] = {
        "ack": [claim_ref(event)],
        "memory": [{"project": "main", "key": "k", "value": 1}],
        "publish": [message(every)],
    }
    for without, part in (("claim", "ack"), ("memory", "memory"), ("publish", "publish")):
        left = [verb for verb in ("claim", "memory", "publish") if verb != without]
        narrow = world.narrowed(every, verbs("main", *left))
        for headers in (KEY, {}):  # the scope is checked before the key
            response = turn(narrow, parts, headers=headers)
            assert response.status_code == 403, without
            assert response.json["required_scope"].endswith(f":{without}")
        rest = {name: fields for name, fields in parts.items() if name != part}
        assert (
            turn(narrow, {**rest, "ack": []}, headers={"Idempotency-Key": part}).status_code == 200
        )
    response = turn(world.narrowed(every, verbs("main", "claim")), parts)
    wanting = ["agent:main:memory", "agent:main:publish"]
    assert (response.status_code, response.json["required_scope"]) == (403, wanting[0])
    assert f'scope="{" ".join(wanting)}"' in response.headers["WWW-Authenticate"]
    assert response.json["detail"].startswith(
        f"The token lacks the scopes {' and '.join(wanting)}."
    )
    for project in ("other", "nowhere"):
        for body in (
            {"memory": [{"project": project, "key": "k", "value": 1}]},
            {"publish": [{**message(every), "project": project}]},
        ):
            assert turn(every, body, headers=KEY).status_code == 403


@pytest.mark.parametrize(
    ("body", "pointer"),
    [
        ({"renew": []}, "/renew"),
        ({"ack": [{"event_id": "e", "claim_generation": 1}] * 2}, "/ack/1/event_id"),
        (
            {
                "ack": {"event_id": "e", "claim_generation": 1},
                "reject": {"event_id": "e", "claim_generation": 1, "reason": "no"},
            },
            "/reject/0/event_id",
        ),
        ({"memory": [{"project": "main", "key": "k"}]}, "/memory/0/value"),
        ({"memory": [{"project": "main", "key": "a\n", "value": 1}]}, "/memory/0/key"),
        ({"memory": [{"project": "main", "key": "k", "value": 1}] * 2}, "/memory/1/key"),
        (
            {"memory": [{"project": "main", "key": "k", "value": 1, "if_version": -1}]},
            "/memory/0/if_version",
        ),
        ({"publish": [{"project": "main", "payload": {}}]}, "/publish/0/recipients"),
        (
            {"publish": [{"recipients": ["a", "a"], "project": "main", "payload": {}}]},
            "/publish/0/recipients",
        ),
        (
            {
                "publish": [
                    {"recipients": ["agt_" + "0" * 32], "project": "main", "payload": {"type": ""}}
                ]
            },
            "/publish/0/type",
        ),
        (
            {
                "publish": [
                    {
                        "recipients": ["agt_" + "0" * 32],
                        "project": "main",
                        "payload": {"type": "t"},
                        "available_at": "2031-05-01T09:30:00Z",
                        "expires_at": "2031-05-01T09:30:00Z",
                    }
                ]
            },
            None,
        ),
    ],
)
def test_invalid_turn_body_is_rejected(alice: Caller, body: Any, pointer: str | None) -> None:
    response = turn(alice, body, headers=KEY)
    if pointer is None:  # recipients are checked first
        assert response.status_code == 409
        return
    assert (response.status_code, response.json["type"]) == (422, "/problems/validation-error")
    assert pointer in [fault["pointer"] for fault in response.json["errors"]]


def test_invalid_expiry_error_points_at_its_item(alice: Caller) -> None:
    instant = "2031-05-01T09:30:00Z"
    fields = message(alice, available_at=instant, expires_at=instant)
    response = turn(alice, {"publish": [message(alice), fields]}, headers=KEY)
    assert response.status_code == 422
    assert response.json["errors"][0]["pointer"] == "/publish/1/expires_at"


def test_oversized_value_or_payload_returns_413(alice: Caller) -> None:
    large = "x" * (256 * 1024)
    for body in (
        {"memory": [{"project": "main", "key": "k", "value": large}]},
        {"publish": [message(alice, payload={"type": "t", "x": large})]},
    ):
        response = turn(alice, body, headers=KEY)
        assert (response.status_code, response.json["type"]) == (413, "/problems/payload-too-large")
    assert response.json["pointer"] == "/publish/0/payload"


def test_only_the_agent_itself_can_take_a_turn(world: World, alice: Caller, bob: Caller) -> None:
    service = world.service("acme", "svc", ["tenant:memory:write", "tenant:events:publish"])
    for caller in (bob, service):
        assert caller.post(f"agents/{alice.id}/inbox/turn", {}).status_code == 404
