"""Describe the start of a proposal on one line, so that a list can tell similar questions apart.

A preview is not redacted, and has nothing that the question's page does not show.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Sequence
from itertools import islice

import orjson
from sqlalchemy.orm import Session

from restante.accounts.redaction import iter_token_paths
from restante.ids import Prefix, encode_id, parse_id
from restante.inbox.events import lookup
from restante.inbox.events.answered_by import load_answers
from restante.inbox.events.kept_payloads import load_kept_payloads
from restante.inbox.events.lookup import RowWithPayload
from restante.questions.payload import Decision, QuestionContent, parse_question, read_answer_value

MAX_LENGTH = 200
_MAX_FIELD_LENGTH = 80
_MAX_VALUES = 50


def preview_question(content: QuestionContent) -> str:
    """Return the start of the proposal, or else of the other fields. It is empty without either."""
    in_heading = [content.call.sentence.field] if content.call else []
    return _preview_value(content.proposal or content.other_fields or b"null", omit=in_heading)


def load_previews(session: Session, public_ids: Sequence[str]) -> dict[str, str]:
    """Return the previews of questions in any state, by public id. The caller checks the access.

    An edit takes the place of its proposal. After the payload is deleted, only the answer is left.
    """
    ids = [parse_id(Prefix.EVENT, public_id) for public_id in public_ids]
    if not ids:
        return {}
    answers, kept, previews = load_answers(session, ids), load_kept_payloads(session, ids), {}
    for event_id, event in lookup.load_events(session, ids, RowWithPayload).items():
        answer, payload = answers.get(event_id), event.row.payload or kept.get(event_id)
        if answer and event.row.result and (answer.decision == Decision.EDIT or not payload):
            preview = _preview_value(read_answer_value(event.row.result))
        elif payload and payload != b"null":
            preview = preview_question(parse_question(payload, orjson.loads(event.row.envelope)))
        else:
            continue
        previews[encode_id(Prefix.EVENT, event_id)] = preview
    return previews


def _preview_value(value: bytes, omit: Collection[str] = ()) -> str:
    fields = list(_iter_fields(value, omit)) if value != b"null" else []
    length = _MAX_FIELD_LENGTH if len(fields) > 1 else MAX_LENGTH
    texts = (f"{label}{_shorten(text, length)}" for label, text in fields)
    return _shorten(" · ".join(texts), MAX_LENGTH)


def _iter_fields(value: bytes, omit: Collection[str]) -> Iterator[tuple[str, str]]:
    for token, path in islice(iter_token_paths(value.decode()), _MAX_VALUES):
        if token not in "[{" and not (path and path[0] in omit):
            label = " / ".join(str(part + 1) if isinstance(part, int) else part for part in path)
            text = json.loads(token) if token.startswith('"') else token
            yield f"{label[:MAX_LENGTH]}: " if label else "", text


def _shorten(text: str, length: int) -> str:
    line = " ".join(text.split(maxsplit=length)[:length])
    return line if len(line) <= length else f"{line[:length]}…"
