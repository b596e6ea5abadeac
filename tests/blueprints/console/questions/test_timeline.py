"""An event's timeline shows the questions that its agent asked while handling it."""

from __future__ import annotations

from tests.blueprints.console.support.browser import Browser, actions
from tests.blueprints.console.support.payloads import set_redacted_paths
from tests.blueprints.console.support.questions import ask, reply
from tests.support.world import Caller, World


def test_timeline_has_only_the_agents_own_questions_with_their_answers(
    world: World, alice: Caller, bob: Caller, approvals: Caller, person: Browser
) -> None:
    def read_timeline() -> str:
        person.get(f"/events/{event_id}")
        return person.page.one("section", id="timeline").text

    event_id = alice.publish(bob, correlation_id="order-7")[0]["event_id"]
    other_id = alice.publish(bob, correlation_id=event_id)[0]["event_id"]
    planted = {"text": "Planted?"}
    ask(bob, approvals, planted, causation_id=event_id)
    world.pass_time(1)
    bob.claim(limit=2)
    ask(alice, approvals, planted, causation_id=event_id, correlation_id=event_id)
    ask(bob, approvals, planted, causation_id=other_id, correlation_id=event_id)
    ask(bob, alice, planted, causation_id=event_id)
    first = ask(bob, approvals, {"text": "Which day?"}, causation_id=event_id)
    reply(person, first, decision="respond", response="Friday")
    ask(bob, approvals, {"text": "Post it?"}, correlation_id=event_id)

    text = read_timeline()
    for part in ("Which day?", "ops@example.com Friday", "(waiting for an answer) Post it?"):
        assert part in text
    assert "Planted" not in read_timeline()
    assert actions(world).count(("payload.read", "done")) == 2
    set_redacted_paths(world, "/n")
    assert not any(word in read_timeline() for word in ("Which", "Friday", "Post"))
