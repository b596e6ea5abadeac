"""Describe claimed events for a model, which may remember nothing about them.

A description has only the fields that differ from their defaults. What a sender, an earlier holder or
the recipient of a question wrote is in `untrusted_content`. The server sets all other fields.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import orjson
from sqlalchemy.orm import Session

from blueprints.model_text import notes
from blueprints.model_text.fields import drop_empty, drop_none, format_span, render_text
from blueprints.model_text.notes import Description
from blueprints.model_text.untrusted import Untrusted
from restante.errors import InsufficientScope, NotFound
from restante.ids import Prefix, decode_id, encode_id, parse_id
from restante.inbox.events.json_text import embed_json, iter_members
from restante.inbox.events.steps import read_record_number
from restante.inbox.reading.background import Background, load_backgrounds
from restante.inbox.reading.questions import DELETED, find_question_text
from restante.inbox.reading.receipts import get_receipt_with_cause
from restante.inbox.state import reports
from restante.lifecycle import Status
from restante.permissions.principal import Principal
from restante.questions.payload import Decision, decode_string, parse_question

Event = dict[str, Any]
"""A claimed event as the API returns it. What others wrote in it is an `orjson.Fragment`."""
Fields = dict[str, Any]

MAX_EARLIER_QUESTIONS = 50
MAX_REFUSED_TEXTS = 5
_SELF_EXPLAINING = (Decision.ACCEPT, Decision.DECLINE)
"""The decisions whose result only repeats the decision and the question's proposal."""


def parse_event(event: orjson.Fragment) -> Event:
    """Parse an event of an API response, but keep what others wrote byte for byte."""
    return _parse_object(event, raw=("payload", "progress", "steps", "answer", "answers"))


def format_lease(event: Event) -> str:
    """Return the handle of a claimed event's lease: `<event_id>:<claim_generation>`."""
    return f"{event['event_id']}:{event['claim_generation']}"


def read_decision(answer: Mapping[str, Any]) -> str | None:
    """Return a person's decision, from the `answered_by` and `result` of a receipt or an answer."""
    if not (answer.get("answered_by") and answer.get("result")):
        return None  # An agent can write any result.
    return Decision(_parse_object(answer["result"], raw=("value",))["decision"])


def read_outcome(answer: Mapping[str, Any]) -> str:
    """Return a person's decision, or else a question's status. Without a result, it has no answer."""
    is_empty = answer["status"] == Status.COMPLETED and answer["result"] is None
    return DELETED if is_empty else read_decision(answer) or answer["status"]


def summarize_error(error: Mapping[str, Any] | None) -> Fields | None:
    """Return the parts of a last error that help the next attempt."""
    return drop_empty({n: error[n] for n in ("code", "message", "outcome")}) if error else None


def describe_events(
    session: Session, agent: Principal, events: Sequence[Event]
) -> list[Description]:
    """Describe events that the agent has claimed, in the same order."""
    event_ids = [parse_id(Prefix.EVENT, event["event_id"]) for event in events]
    return [
        _describe(session, agent, event, background)
        for event, background in zip(events, load_backgrounds(session, event_ids), strict=True)
    ]


def render_description(description: Description) -> str:
    """Return a description as text, with all of its content."""
    content = description.fields["untrusted_content"]
    return render_text(description.fields | {"untrusted_content": content.render()})


def _describe(
    session: Session, agent: Principal, event: Event, background: Background
) -> Description:
    lease, producer = format_lease(event), event["producer"]
    written = {"type": event["type"], "from": producer["name"]}
    written |= {name: event.get(name) for name in ("title", "correlation_id", "causation_id")}
    written |= {"ordering_key": event["ordering_key"]}
    payload = event["payload"]
    report: Fields = {}
    # The type is reserved. An amended report has another producer, and proves nothing.
    if (event["type"], producer["kind"]) == (reports.EVENT_TYPE, "server") and payload:
        report, request, payload = _describe_report(session, agent, payload)
        written |= {"from": None, "causation_id": None, **request}
    facts, answers = _describe_questions(session, agent, event, background)
    written |= answers  # They come before the payload, which may be cut.
    # What can change during a lease comes last, so that the part that was read stays the same.
    written |= {"last_error": summarize_error(background.last_error), "payload": payload}
    written |= {
        "finished_steps": _omit_failure_records(event.get("steps")),
        "progress": event["progress"],
    }
    outcome_notes = [note for part in (report, facts) if (note := part.pop("note", None))]
    is_request = not (outcome_notes or background.cancel_requested)
    outcome_note = " Since then, this event has asked a question of its own. ".join(outcome_notes)
    fields = {
        "lease": lease,
        "age": format_span(background.age),
        "sender": producer["id"],
        "signed": producer["signed"],
        "project": event["project"] != agent.default_project and event["project"],
        "attempt": event["attempts"] > 1 and f"{event['attempts']} of {event['max_attempts']}",
        **{name: event.get(name) for name in ("priority", "reply_to", "expires_at", "schedule")},
        **{name: event[name] for name in ("redriven", "fence")},
        "later_events": background.later_events,
        "cancel_requested": background.cancel_requested,
        **(report | facts),
        "note": " ".join(filter(None, [outcome_note, *_list_notes(event, background)])),
        "untrusted_content": Untrusted.of(drop_none(written), source=("lease", lease)),
    }
    return Description(drop_empty(fields), is_request, background.age)


def _omit_failure_records(steps: orjson.Fragment | None) -> orjson.Fragment | None:
    members = iter_members(orjson.dumps(steps)) if steps else ()
    finished = {n: orjson.Fragment(text) for n, _, text in members if not read_record_number(n)}
    return orjson.Fragment(orjson.dumps(finished)) if finished else None


def _describe_questions(
    session: Session, agent: Principal, event: Event, background: Background
) -> tuple[Fields, Fields]:
    """Return the trusted and the untrusted fields about an event's questions and their outcomes."""
    inherited = background.inherited_outcomes
    earlier = {id_: text for id_, text in inherited.items() if text == Decision.DECLINE}
    facts: Fields = {"note": notes.DECLINED_ORIGINAL if earlier else None}
    earlier |= background.outcomes
    written: Fields = {}
    if event.get("answer"):
        answer = _parse_object(event["answer"], raw=("result", "question"))
        earlier.pop(parse_id(Prefix.EVENT, answer["event_id"]), None)
        facts, written = _describe_answer(answer, list(earlier.values()))
    refused = [id_ for id_, outcome in earlier.items() if notes.is_refusal(outcome)]
    listed = sorted(earlier, key=lambda id_: id_ in refused)[-MAX_EARLIER_QUESTIONS:]
    facts["earlier_questions"] = {
        encode_id(Prefix.EVENT, id_): outcome for id_, outcome in earlier.items() if id_ in listed
    }
    texts = {
        encode_id(Prefix.EVENT, id_): decode_string(text) or parse_question(text).summary
        for id_ in refused[-MAX_REFUSED_TEXTS:]
        if (text := find_question_text(session, agent, id_))
    }
    return facts, written | {"refused": texts or None}


def _describe_answer(answer: Fields, earlier: Sequence[str]) -> tuple[Fields, Fields]:
    """Return the trusted and the untrusted fields of the answer to an event's latest question."""
    decision = read_decision(answer)
    facts = {
        "question_event_id": answer["event_id"],
        "question_status": answer["status"],
        "decision": decision,
        "answered_by": answer["answered_by"],
        "note": notes.explain_answer(read_outcome(answer), earlier, is_redriven=answer["redriven"]),
    }
    result = None if decision in _SELF_EXPLAINING else answer["result"]
    return facts, {"answer": result and {"result": result}, "question": answer["question"]}


def _describe_report(
    session: Session, agent: Principal, payload: orjson.Fragment
) -> tuple[Fields, Fields, Fields | None]:
    """Return a report's trusted fields, the untrusted ones about its request, and its payload.

    The request is looked up, and not copied into the report, so retention and erasure apply to it.
    """
    report = _parse_object(payload, raw=("result",))
    request_id, decision = parse_id(Prefix.EVENT, report["event_id"]), read_decision(report)
    facts = {"request_event_id": report["event_id"], "request_status": report["status"]}
    facts |= {name: report.get(name) for name in ("assignment_id", "answered_by")}
    facts["decision"], written = decision, {}
    try:
        receipt = get_receipt_with_cause(session, agent, request_id)
    except (InsufficientScope, NotFound):  # The report is claimed, so it must reach the model.
        pass
    else:
        if decode_id(Prefix.EVENT, receipt["causation_id"] or ""):  # Over HTTP, it can be any text.
            facts["task_event_id"] = receipt["causation_id"]
        question = embed_json(find_question_text(session, agent, request_id)) if decision else None
        request = {"type": receipt["type"], "question": question}
        request["last_error"] = summarize_error(receipt["last_error"])
        written = {"request": drop_none(request)}
    facts["note"] = " ".join(_list_report_notes(facts))
    rest = drop_none({name: report.get(name) for name in ("recipient_id", "reason", "result")})
    return facts, written, rest or None


def _list_report_notes(facts: Fields) -> Iterator[str]:
    if facts["decision"]:
        yield f"This is the answer to your request. {notes.explain_outcome(facts['decision'])}"
    elif facts["request_status"] == Status.COMPLETED:
        yield "This is an agent's answer to your request, in payload.result."
    else:
        yield "Your request ended without an answer, so nothing was approved."
    if "task_event_id" in facts:
        yield "You asked while working on task_event_id, which does not show this answer."
    yield "This report is not a new task. Do not reply to it."


def _list_notes(event: Event, background: Background) -> Iterator[str]:
    if background.cancel_requested:
        yield "The sender has cancelled this event. Stop working on it, and release it."
        return
    if event["type"] == "meeting_room_post":
        yield "This is a post in a room. To respond, post to that room."
    if event["reply_to"]:
        yield "The sender expects a message. Publish your reply to the agent in reply_to."
    if background.later_events:
        yield "Later events with this ordering key may change this request. The inbox lists them."
    if event["claim_generation"] > len(background.outcomes) + 1:
        yield "This event was claimed before. Check whether work on it has already begun."


def _parse_object(text: orjson.Fragment, *, raw: Sequence[str]) -> Fields:
    """Parse a JSON object. The fields in `raw` stay JSON text, unless they are null."""
    return {
        name: orjson.Fragment(member) if name in raw and value is not None else value
        for name, value, member in iter_members(orjson.dumps(text))
    }
