"""The pages on which a person reads and answers the questions of agents."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any

from flask import Blueprint, flash, redirect, render_template, request, url_for
from markupsafe import Markup
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.api_common import BodyLimit
from blueprints.console.common import current_user, permission_required, render_form
from blueprints.console.common.forms import FormError, field_errors
from blueprints.console.common.guard import is_background_request
from blueprints.console.common.json_viewer import format_json
from blueprints.console.questions import exact_text, proposals, reply_form
from restante.errors import ValidationFailed
from restante.ids import Prefix, decode_id
from restante.inbox.reading.background import MAX_LATER_EVENTS
from restante.models.questions import Answer
from restante.permissions.roles import Permission
from restante.questions import answering, listing, previews
from restante.reporting.events.event_detail import find_pull_request_url
from restante.reporting.events.event_questions import MAX_EARLIER, list_earlier_questions
from restante.storage.pagination import Page

blueprint = Blueprint("questions", __name__)

PAGE_SIZE = 25
MAX_SHOWN_BYTES = 256 * 1024
"""Of a larger question, such as a webhook, a page shows only the start until the member asks."""


@blueprint.get("/questions")
@permission_required(Permission.QUESTIONS_ANSWER)
def index(session: Session) -> str:
    """List the questions that the member can answer now, oldest first."""
    return _render_list(
        session,
        "console/questions/open.html",
        listing.list_open,
        lambda items: {item.public_id: previews.preview_question(item.content) for item in items},
    )


@blueprint.get("/questions/answered")
@permission_required(Permission.QUESTIONS_ANSWER)
def answered(session: Session) -> str:
    """List the answers in the member's inboxes, newest first."""
    return _render_list(
        session,
        "console/questions/answered.html",
        listing.list_answered,
        lambda items: previews.load_previews(session, [item.public_id for item in items]),
    )


@blueprint.get("/questions/<event_id>")
@permission_required(Permission.QUESTIONS_ANSWER)
def show(session: Session, event_id: str) -> Response:
    """Show a question. A member who does not answer it gets the ordinary event page."""
    try:
        return _render_question(session, _load_question(session, event_id))
    except answering.NotAnAnswerer:
        return redirect(url_for("console.events.show", event_id=event_id), 303)


def _resume_answer(session: Session, event_id: str) -> Response:
    question = _load_question(session, event_id)
    if question.answer is not None and question.answer.email == current_user.member.email:
        return redirect(url_for("console.questions.show", event_id=event_id), 303)
    if question.state is not answering.QuestionState.OPEN:
        return _render_question(session, question, FormError(status=409))
    if not is_background_request():
        flash("Your answer has not been sent yet. Check it, then send it.", "info")
    return _render_question(session, question)


@blueprint.post("/questions/<event_id>")
@permission_required(
    Permission.QUESTIONS_ANSWER, resume=_resume_answer, max_bytes=BodyLimit.PAYLOAD_FORM
)
def answer(session: Session, event_id: str) -> Response:
    """Save an answer, and go on to the next question."""
    person, raw_id = current_user.member, decode_id(Prefix.EVENT, event_id)
    try:
        reply = reply_form.parse_reply(answering.read_unfinished_content(session, person, raw_id))
        answering.answer_question(session, person, current_user.origin, raw_id, reply)
    except (ValidationFailed, answering.QuestionClosed) as error:
        question = _load_question(session, event_id)
        if isinstance(error, ValidationFailed) and question.state is answering.QuestionState.OPEN:
            return _render_question(session, question, FormError(errors=field_errors(error)))
        return _render_question(session, question, FormError(status=409))
    return redirect(url_for(".next_question", answered=event_id), 303)


@blueprint.get("/questions/next")
@permission_required(Permission.QUESTIONS_ANSWER)
def next_question(session: Session) -> Response:
    """Redirect to the oldest open question, or to the list if there is none."""
    person = current_user.member
    queue = listing.list_queue(session, person, listing.list_inboxes(session, person))
    if sent := _load_sent_answer(session):
        action = {"accept": "accepted", "decline": "declined"}.get(sent.decision, "answered")
        edit = " with an edited proposal" if sent.decision == "edit" else ""
        url = url_for(".show", event_id=sent.public_id)
        message = Markup('You {} the <a href="{}">previous question</a>{}.').format(
            action, url, edit
        )
        flash(message + _introduce(session, queue[0].public_id, sent) if queue else message)
    if not queue:
        return redirect(url_for(".index"), 303)
    return redirect(url_for(".show", event_id=queue[0].public_id), 303)


def _introduce(session: Session, next_id: str, sent: Answer) -> str:
    """Introduce the next question, which could pass for a new draft of the one just answered."""
    causes = listing.load_causes(session, current_user.member, [sent.public_id, next_id])
    is_other = len({cause.public_id for cause in causes.values()}) > 1
    return " This is the next one." + (" It is about another event." if is_other else "")


def _load_question(session: Session, event_id: str) -> answering.Question:
    return answering.read_question(session, current_user.member, decode_id(Prefix.EVENT, event_id))


def _load_sent_answer(session: Session) -> Answer | None:
    """Return the answer that the `answered` parameter names, if the member gave it."""
    event_id = decode_id(Prefix.EVENT, request.args.get("answered", ""))
    sent = None if event_id is None else answering.find_answer(session, event_id)
    return sent if sent is not None and sent.member_id == current_user.member.id else None


def _audit_reads(session: Session, event_ids: Collection[str], reason: str, *, once: bool) -> None:
    person, audit = current_user.member, current_user.origin
    listing.audit_reads(session, person, audit, event_ids, reason=reason, once=once)


def _render_list(
    session: Session,
    template: str,
    load_page: Callable[..., Page[Any]],
    load_previews: Callable[[Sequence[Any]], Mapping[str, str]],
) -> str:
    person, token = current_user.member, request.args.get("page")
    inboxes = listing.list_inboxes(session, person)
    items, next_token = load_page(session, person, inboxes, limit=PAGE_SIZE, token=token)
    ids = [item.public_id for item in items]
    _audit_reads(session, ids, "question preview", once=True)
    return render_template(
        template,
        items=items,
        causes=listing.load_causes(session, person, ids),
        inboxes={agent.id: agent for agent in inboxes},
        page_token=next_token,
        previews=load_previews(items),
    )


def _render_question(
    session: Session, question: answering.Question, error: FormError | None = None
) -> Response:
    """Render the question page. After a POST, its fields keep what the member typed."""
    if question.content is not None or question.answer is not None:
        _audit_reads(session, [question.public_id], "question", once=is_background_request())
    size = max(len(question.payload or b""), len(question.answer_value or b""))
    is_abridged = size > MAX_SHOWN_BYTES and "all" not in request.args
    editor = None if is_abridged else reply_form.build_editor(question.content)
    return render_form(
        "console/questions/question.html",
        error=error,
        question=question,
        size=size,
        is_abridged=is_abridged,
        exact_text=exact_text,
        format_json=format_json,
        proposals=proposals,
        editor=editor,
        typed=reply_form.read_typed(editor),
        unsent=reply_form.list_unsent(editor),
        was_refused=error is not None and error.status == 409,
        **_load_context(session, question),
    )


def _load_context(session: Session, question: answering.Question) -> dict[str, Any]:
    """Return the template variables about the event that caused a question."""
    person, pull_request = current_user.member, None
    cause = listing.load_causes(session, person, [question.public_id]).get(question.public_id)
    if cause and current_user.can(Permission.EVENTS_READ):
        pull_request = find_pull_request_url(session, current_user.admin, cause.public_id)
    earlier, is_repeat = list_earlier_questions(session, person, question, cause)
    earlier_ids = [item.event.event_id for item in earlier]
    _audit_reads(session, earlier_ids, "question preview", once=True)
    return {
        "cause": cause,
        "pull_request": pull_request,
        "earlier": earlier,
        "is_repeat": is_repeat,
        "previews": previews.load_previews(session, earlier_ids),
        "max_earlier": MAX_EARLIER,
        "newer_events": listing.count_newer_events(session, cause) if cause else 0,
        "max_newer_events": MAX_LATER_EVENTS,
    }
