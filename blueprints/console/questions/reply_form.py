"""The form that answers a question.

All boxes and buttons are in one form, so the server sees everything that was typed. A button sends
at most one box. Text in another box holds up the answer until the member gives that text up.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from itertools import count, takewhile
from urllib.parse import quote_plus

from flask import request

from blueprints.api_common.body_limits import SMALL_BODY_BYTES, BodyLimit
from blueprints.console.common.json_viewer import format_json
from restante.errors import ValidationFailed
from restante.questions.answering import Reply
from restante.questions.payload import Decision, QuestionContent
from restante_server.extensions import app_state

_EDIT_JSON = "edit_json"
"""The `decision` of the button for the JSON, if the form also has a box for each field."""
_LINE_BREAK = re.compile(r"\r\n?|\n")
_REPLACED_BY_BROWSERS = re.compile(r"[\0\ud800-\udfff]")


@dataclass(frozen=True, slots=True)
class Editor:
    """The texts with which the boxes for editing a proposal start.

    Attributes:
        proposal: The whole proposal, as text if it is a string, and otherwise as JSON.
        fields: The values of a flat proposal, in the order of its `plain_fields`.
    """

    proposal: str
    fields: tuple[str, ...] = ()


def build_editor(content: QuestionContent | None) -> Editor | None:
    """Return the most convenient editor that fits the form's size limit, or None.

    Every button submits the editor, so one that is too large would prevent any answer.
    """
    if content is None or content.proposal is None or Decision.EDIT not in content.offered:
        return None
    if (text := content.proposed_text) is not None:
        editors = [Editor(_REPLACED_BY_BROWSERS.sub("\ufffd", text))]
    else:
        fields = tuple(
            (value or "") if isinstance(value, str | None) else raw.decode()
            for _, value, raw in content.plain_fields
        )
        indented, compact = format_json(content.proposal), content.proposal.decode(errors="replace")
        editors = [Editor(indented, fields), Editor(indented), Editor(compact)]
    room = BodyLimit.PAYLOAD_FORM.size(app_state().settings) - SMALL_BODY_BYTES
    return next((editor for editor in editors if _fits(editor, room)), None)


def _fits(editor: Editor, room: int) -> bool:
    text = _as_submitted("".join((editor.proposal, *editor.fields)))
    size = len(text.encode())
    return 3 * size <= room or (size <= room and len(quote_plus(text)) <= room)


def _as_submitted(text: str) -> str:
    return _LINE_BREAK.sub("\r\n", text)


def read_typed(editor: Editor | None) -> dict[str, str]:
    """Return the text of each submitted box that the member has changed.

    The boxes are `response`, `proposal` and `fields`. Without an editor to compare with, every
    submitted one counts as changed.
    """
    form, fields, typed = request.form, _read_fields(), {}
    if form.get("response", "").strip():
        typed["response"] = form["response"]
    if fields and not (editor and _are_equal(fields, editor.fields)):
        typed["fields"] = "\n\n".join(fields)
    if "proposal" in form and not (editor and _are_equal((form["proposal"],), (editor.proposal,))):
        typed["proposal"] = form["proposal"]
    return typed


def _are_equal(texts: tuple[str, ...], others: tuple[str, ...]) -> bool:
    return list(map(_as_submitted, texts)) == list(map(_as_submitted, others))


def list_unsent(editor: Editor | None) -> list[str]:
    """Return the changed boxes that the selected button does not send."""
    return [box for box in read_typed(editor) if box != _find_sent_box()]


def _find_sent_box() -> str | None:
    decision = request.form.get("decision")
    if decision == Decision.EDIT and _read_fields():
        return "fields"
    if decision in (Decision.EDIT, _EDIT_JSON):
        return "proposal"
    return "response" if decision == Decision.RESPOND else None


def parse_reply(content: QuestionContent | None) -> Reply:
    """Read the submitted form, or raise ValidationFailed. `content` is None for a closed question."""
    form, box = request.form, _find_sent_box()
    if len(form.getlist("decision")) + len(form.getlist("choice")) != 1:
        raise ValidationFailed.at("/decision", "Select exactly one answer")
    if content and not set(list_unsent(build_editor(content))) <= set(form.getlist("discard")):
        raise ValidationFailed.at("/discard", "This answer leaves out text that you typed")
    if (choice := form.get("choice")) is not None:
        is_index = choice.isascii() and choice.isdigit() and len(choice) < 10
        return Reply(Decision.RESPOND, choice=int(choice) if is_index else -1)
    if form["decision"] not in (*Decision, _EDIT_JSON):
        raise ValidationFailed.at("/decision", "Select Accept, Edit, Respond or Decline")
    if box == "fields":
        return Reply(Decision.EDIT, fields=_read_fields())
    if box == "proposal" and box not in form:
        raise ValidationFailed.at("/proposal", "Enter the edited proposal")
    decision = Decision.EDIT if box == "proposal" else Decision(form["decision"])
    return Reply(decision, form.get(box, "").replace("\r\n", "\n") if box else "")


def _read_fields() -> tuple[str, ...]:
    """Return the submitted values of a flat proposal, in the order of its fields."""
    names = takewhile(request.form.__contains__, (f"field-{index}" for index in count()))
    return tuple(request.form[name] for name in names)
