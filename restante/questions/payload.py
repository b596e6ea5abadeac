"""Read a question from an event's payload, keeping the proposal's JSON byte for byte."""

from __future__ import annotations

import json
from dataclasses import dataclass
from itertools import islice

from restante.inbox.json_text import Member, iter_members

MAX_SUMMARY_LENGTH = 200
MAX_CHOICES = 1_000
MAX_FIELDS = 1_000


@dataclass(frozen=True, slots=True)
class QuestionContent:
    """The parts of a question that a person sees.

    Attributes:
        text: The question, or None if the whole payload is the proposal.
        proposal: The JSON text of the proposal, or None if there is none.
        other_fields: A JSON object with the payload's remaining fields, or None if there are none.
    """

    text: str | None
    proposal: bytes | None
    choices: tuple[str, ...] = ()
    other_fields: bytes | None = None

    @property
    def proposed_text(self) -> str | None:
        """The proposal if it is a string, and otherwise None."""
        return decode_string(self.proposal)

    @property
    def can_accept(self) -> bool:
        """Whether accepting has a meaning. It has none if the question only offers choices."""
        return self.proposal is not None or not self.choices

    @property
    def summary(self) -> str:
        """The start of the text, or else of the proposal, on one line."""
        source = (self.text or "").strip() or (self.proposal or b"").decode(errors="replace")
        line = " ".join(source[: 10 * MAX_SUMMARY_LENGTH].split())
        line = line.encode(errors="backslashreplace").decode()
        return line if len(line) <= MAX_SUMMARY_LENGTH else f"{line[: MAX_SUMMARY_LENGTH - 1]}…"


def decode_string(value: bytes | None) -> str | None:
    """Return the string that a JSON text holds, or None if it holds another type."""
    return str(json.loads(value)) if value is not None and value.startswith(b'"') else None


def parse_question(payload: bytes) -> QuestionContent:
    """Parse `{"text", "proposal"?, "choices"?}`. Any other payload becomes the proposal as a whole.

    That includes a payload with a repeated field name, whose meaning depends on the JSON parser,
    and one with more than `MAX_CHOICES` choices or `MAX_FIELDS` fields.
    """
    whole = QuestionContent(None, payload)
    try:
        listed = list(islice(iter_members(payload), MAX_FIELDS + 1))
    except (ValueError, RecursionError):  # Python limits the digits of a number, and the depth.
        return whole
    members = {member.name: member for member in listed}
    if len(members) < len(listed) or len(listed) > MAX_FIELDS:
        return whole
    text, proposal, choices = (members.pop(name, None) for name in ("text", "proposal", "choices"))
    if text is None or not isinstance(text.value, str):
        return whole
    options = [] if choices is None or choices.value is None else choices.value
    if not isinstance(options, list) or len(options) > MAX_CHOICES:
        return whole
    if not all(isinstance(option, str) for option in options):
        return whole
    return QuestionContent(
        text.value,
        None if proposal is None else proposal.text,
        tuple(options),
        b"{%b}" % b",".join(map(_serialize_member, members.values())) if members else None,
    )


def _serialize_member(member: Member) -> bytes:
    name = json.dumps(member.name, ensure_ascii=False).encode(errors="backslashreplace")
    return name + b":" + member.text
