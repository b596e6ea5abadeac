"""Check that only three places write an event's state: schedule, append and change."""

from __future__ import annotations

import ast
import re

import pytest

from tests.architecture.sources import SERVER, files, name, tree

pytestmark = pytest.mark.quick

_TABLE = r"(?:\w+\.)*(?:InboxEvent|ScheduledEvent)(?:\.__table__)?"
WRITE = re.compile(
    rf"(?:update|insert)\w*\((?:session,\s*)?{_TABLE}\b|{_TABLE}\.(?:update|insert)\("
    r"|(?:update|into) `?restante_(?:agent_inbox|scheduled_event)",
    re.IGNORECASE,
)
OWNERS = {
    "restante/inbox/state/transitions.py",
    "restante/inbox/state/append.py",
    "restante/inbox/state/scheduled.py",
    # It tries invalid rows, to prove that the schema rejects them.
    "restante_server/leak_test/schema_checks.py",
}
OTHER_COLUMNS = {
    "restante/erasure/content.py": "the content of a scheduled event",
    "restante/erasure/events.py": "the ordering key and the counts of steps",
    "restante/inbox/state/deliver_now.py": "the time of a scheduled event",
    "restante/inbox/leasing/settle.py": "the end of a renewed lease",
    "restante/inbox/publishing/supersede.py": "superseded",
    "restante/inbox/state/awaited_events.py": "the options of a scheduled event",
    "restante/inbox/state/saved_questions.py": "the bytes of steps and questions",
    "restante/operations/restore.py": "generations and the ends of leases",
}
"""The other modules that write to the event tables, and what they write."""


def find_state_writes(module: ast.Module) -> list[str]:
    """Return the code that sets `state` in a definition that builds or uses a write of events."""
    writes = [node for node in module.body if WRITE.search(ast.unparse(node))]
    statements = {ast.unparse(node.targets[0]) for node in writes if isinstance(node, ast.Assign)}
    writes += [n for n in module.body if statements & set(re.findall(r"\w+", ast.unparse(n)))]
    return [ast.unparse(child) for node in writes for child in ast.walk(node) if _sets_state(child)]


def _sets_state(node: ast.AST) -> bool:
    if isinstance(node, ast.Dict):
        return any(isinstance(key, ast.Attribute) and key.attr == "state" for key in node.keys)
    if isinstance(node, ast.Constant):
        return re.search(r"^state$|\bstate ?=", str(node.value)) is not None
    return isinstance(node, ast.keyword) and node.arg == "state"


def test_only_the_owners_write_the_state_of_events() -> None:
    writers = {
        name(path): path
        for path in files(".py", *SERVER)
        if WRITE.search(re.sub(r"\(\s+", "(", path.read_text()))
    }
    assert writers.keys() == OWNERS | OTHER_COLUMNS.keys(), "Use transitions.change_states."
    assert not {module for module in OTHER_COLUMNS if find_state_writes(tree(writers[module]))}


@pytest.mark.parametrize(
    "source",
    [
        "update(InboxEvent).values(state=7)",
        "ScheduledEvent.__table__.update().values({ScheduledEvent.state: 7})",
        "_MARK = update(InboxEvent)\ndef f(): execute(_MARK, {'state': 7})",
        "BulkUpdate(InboxEvent, state=7)",
        "BulkInsert(InboxEvent, 'state')",
        "text('UPDATE restante_agent_inbox SET state = 7')",
    ],
)
def test_each_way_to_write_the_state_is_found(source: str) -> None:
    assert find_state_writes(ast.parse(source))
