"""Tables for inboxes that people answer: who may answer, and who did."""

from __future__ import annotations

from sqlalchemy import Column, Index, String

from restante.storage import types

# One operator who may answer the questions in an agent's inbox.
answerer = types.define_table(
    "restante_answerer",
    Column("agent_id", types.Id, primary_key=True),
    Column("operator_id", types.Id, primary_key=True),
    # Finds the inboxes that an operator answers.
    Index(None, "operator_id"),
)

# The proof that an operator completed an event. The answer's value is in the event's result. A row
# stays until its event is erased or leaves the archive.
answer = types.define_table(
    "restante_answer",
    Column("event_id", types.Id, primary_key=True),
    Column("recipient_id", types.Id, nullable=False),
    Column("operator_id", types.Id, nullable=False),
    Column("email", String(254), nullable=False),
    Column("decision", types.ascii_text(8), nullable=False),
    # The start of the question, because the payload is deleted when the event is completed.
    Column("summary", String(200), nullable=False),
    Column("answered_at", types.Instant, nullable=False),
    # Recognises a form that is submitted twice.
    Column("reply_hash", types.Hash, nullable=False),
    # Lists the answers of one inbox.
    Index(None, "recipient_id", "answered_at", "event_id"),
)
