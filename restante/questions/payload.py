"""Read a question from an event's payload, keeping the proposal's JSON byte for byte."""

from __future__ import annotations

import json
import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from itertools import islice
from typing import Any

from restante.errors import ValidationFailed
from restante.inbox.events.json_text import JsonMember, iter_members
from restante.questions.tool_calls import MAX_TARGET_LENGTH, ToolCall

MAX_SUMMARY_LENGTH = 200
MAX_CHOICES = 1_000
MAX_FIELDS = 1_000
MAX_PLAIN_FIELDS = 50
_NUMBER = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]+)?")
_LINE_BREAK = re.compile(r"\r\n?")
_LOST_IN_FORMS = re.compile(r"[\0\ud800-\udfff]")


class Decision(StrEnum):
    """The `decision` of an answer."""

    ACCEPT = "accept"
    EDIT = "edit"
    RESPOND = "respond"
    DECLINE = "decline"


@dataclass(frozen=True, slots=True)
class QuestionContent:
    """The parts of a question that a person sees.

    Attributes:
        text: The question, or None if the whole payload is the proposal.
        proposal: The JSON text of the proposal, or None if there is none.
        other_fields: A JSON object with the payload's remaining fields, or None if there are none.
        call: The tool call whose arguments are the proposal, if the question is about one.
        decisions: The decisions that the asker allows, or None if its list cannot be read.
    """

    text: str | None
    proposal: bytes | None
    choices: tuple[str, ...] = ()
    other_fields: bytes | None = None
    call: ToolCall | None = None
    decisions: frozenset[Decision] | None = frozenset(Decision)

    @property
    def proposed_text(self) -> str | None:
        """The proposal if it is a string, and otherwise None."""
        return decode_string(self.proposal)

    @property
    def plain_fields(self) -> list[JsonMember]:
        """The fields of a flat proposal, or none if the proposal can be edited only as a whole."""
        if self.proposal is None or not self.proposal.startswith(b"{"):
            return []
        try:
            fields = list(islice(iter_members(self.proposal), MAX_PLAIN_FIELDS + 1))
        except (ValueError, RecursionError):
            return []
        names = {
            name
            for name, value, _ in fields
            if not isinstance(value, dict | list) and not _LOST_IN_FORMS.search(f"{name}{value}")
        }
        return fields if len(names) == len(fields) <= MAX_PLAIN_FIELDS else []

    @property
    def offered(self) -> set[Decision]:
        """The decisions that a person can make, besides selecting one of the choices.

        An unreadable list may be a mistyped attempt to withhold Accept, so it approves nothing.
        """
        offered = {Decision.RESPOND} if self.decisions is None else set(self.decisions)
        if self.proposal is None:
            offered -= {Decision.EDIT, Decision.ACCEPT} if self.choices else {Decision.EDIT}
        return offered | {Decision.DECLINE}

    @property
    def summary(self) -> str:
        """The sentence of a call, or the start of the text or else of the proposal, on one line."""
        source = (self.text or "").strip() or (self.proposal or b"").decode(errors="replace")
        if call := self.call:
            source = f"{call.asker} wants to {call.sentence.action} {call.sentence.target}"
        line = " ".join(source[: 10 * MAX_SUMMARY_LENGTH].split())
        line = line.encode(errors="backslashreplace").decode()
        return line if len(line) <= MAX_SUMMARY_LENGTH else f"{line[: MAX_SUMMARY_LENGTH - 1]}…"


def decode_string(value: bytes | None) -> str | None:
    """Return the string that a JSON text holds, or None if it holds another type."""
    return str(json.loads(value)) if value is not None and value.startswith(b'"') else None


def read_answer_value(result: bytes) -> bytes:
    """Return the JSON text of `value` in the result of a person's answer."""
    return result.partition(b',"value":')[2][:-1]


def parse_question(payload: bytes, envelope: Mapping[str, Any] | None = None) -> QuestionContent:
    """Parse `{"text", "proposal"?, "choices"?, "decisions"?}`, or make the payload the proposal.

    A payload of another shape is the proposal as a whole. That includes a payload with a repeated
    field name, whose meaning depends on the JSON parser, and one with more than `MAX_CHOICES`
    choices or `MAX_FIELDS` fields. The event's `envelope` decides whether the question can be a tool
    call.
    """
    if (members := _read_members(payload)) is None:
        decisions = None if b'"decisions"' in payload else frozenset(Decision)
        return QuestionContent(None, payload, decisions=decisions)
    if (decisions := _parse_decisions(members.get("decisions"))) is not None:
        members.pop("decisions", None)
    whole = QuestionContent(None, payload, decisions=decisions)
    text, proposal, choices = (members.pop(name, None) for name in ("text", "proposal", "choices"))
    if text is None or not isinstance(text.value, str):
        return whole
    options = [] if choices is None or choices.value is None else choices.value
    if not isinstance(options, list) or len(options) > MAX_CHOICES:
        return whole
    if not all(isinstance(option, str) for option in options):
        return whole
    if call := _parse_call(envelope, proposal, members):
        del members["tool"], members["folder"]
        if "diff" in members and isinstance(members["diff"].value, str):
            call = replace(call, diff=members.pop("diff").value)
    return QuestionContent(
        text.value,
        None if proposal is None else proposal.text,
        tuple(options),
        b"{%b}" % b",".join(map(_serialize_member, members.values())) if members else None,
        call,
        decisions,
    )


def _read_members(payload: bytes) -> dict[str, JsonMember] | None:
    try:
        listed = list(islice(iter_members(payload), MAX_FIELDS + 1))
    except (ValueError, RecursionError):  # Python limits the digits of a number, and the depth.
        return None
    members = {member.name: member for member in listed}
    return members if len(members) == len(listed) <= MAX_FIELDS else None


def _parse_decisions(field: JsonMember | None) -> frozenset[Decision] | None:
    if field is None or field.value is None:
        return frozenset(Decision)
    known = list(Decision)
    if isinstance(field.value, list) and all(name in known for name in field.value):
        return frozenset(map(Decision, field.value))
    return None


def _parse_call(
    envelope: Mapping[str, Any] | None,
    proposal: JsonMember | None,
    others: Mapping[str, JsonMember],
) -> ToolCall | None:
    match envelope, proposal, others:
        case (
            {"type": "tool.approval", "producer": {"kind": "agent", "name": asker}},
            JsonMember(value=dict(arguments), text=text),
            {"tool": JsonMember(value=str(tool)), "folder": JsonMember(value=str(folder))},
        ) if folder and len(tool) <= MAX_TARGET_LENGTH and len(arguments) <= MAX_FIELDS:
            has_repeated_name = any(islice(iter_members(text), len(arguments), None))
            return None if has_repeated_name else ToolCall(asker, tool, folder, arguments)
    return None


def encode_string(text: str) -> bytes:
    """Return the JSON text of a string. A lone surrogate becomes an escape, which means the same."""
    return json.dumps(text, ensure_ascii=False).encode(errors="backslashreplace")


def edit_fields(fields: Sequence[JsonMember], texts: Sequence[str]) -> bytes:
    """Return a flat proposal with one typed text for each field, or raise ValidationFailed.

    Each value keeps its type, except that text can replace null. Unchanged values keep their bytes.
    """
    if len(texts) != len(fields):
        raise ValidationFailed.at("/proposal", "Send one value for each field of the proposal")
    edited = (
        field._replace(text=_edit_value(field, texts[index], f"/field-{index}"))
        for index, field in enumerate(fields)
    )
    return b"{%b}" % b",".join(map(_serialize_member, edited))


def _edit_value(field: JsonMember, text: str, pointer: str) -> bytes:
    if isinstance(field.value, bool):
        if text not in ("true", "false"):
            raise ValidationFailed.at(pointer, "Select Yes or No")
        return text.encode()
    if isinstance(field.value, str | None):
        # Browsers send every line break as CRLF.
        original, text = field.value or "", _LINE_BREAK.sub("\n", text)
        if text == _LINE_BREAK.sub("\n", original):
            return field.text
        return encode_string(text.replace("\n", "\r\n") if "\r\n" in original else text)
    if not _NUMBER.fullmatch(text.strip()) or math.isinf(float(text.strip())):
        raise ValidationFailed.at(pointer, "Enter a number, such as 1200 or 99.50")
    return text.strip().encode()


def _serialize_member(member: JsonMember) -> bytes:
    return encode_string(member.name) + b":" + member.text
