"""A question's page shows exactly what the real Claude Code then does to the file."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import pytest

from restante_agent.types import EventDetail
from tests.blueprints.console.support.html import parse
from tests.blueprints.console.support.questions import read_blocks
from tests.sdk.python.harness.approvals import Questions
from tests.sdk.python.harness.workstation import Workstation
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.long_simulation(reason="plays whole sessions of the real coding agents"),
    pytest.mark.timeout(600, func_only=True),
]

CHECK = "def delete(user):\n    # Only admins may do this.\n    require_admin(user)\n"
LARGE = "".join(f"line {number}\n" for number in range(60_000))
PIECES = ("a", "bc", "\n", "\n", "\n", "  ", "\t", "$&", "$1", "é", "😀", "“", "”", '"', "-", "@@")
CELLS = [
    {"cell_type": "code", "id": "a", "source": ["1"], "outputs": [], "execution_count": 3},
    {"cell_type": "markdown", "id": "cell-0", "source": "é", "metadata": {}, "attachments": {}},
    {"cell_type": "raw", "id": "c", "source": [], "metadata": {"z": 1.0, "2": 0.25}},
]
NOTEBOOK = json.dumps(
    {"cells": CELLS, "metadata": {}, "nbformat": 4, "nbformat_minor": 5}, indent=1
)


class FileChangeCase(NamedTuple):
    before: str | None
    tool: str
    arguments: dict[str, Any]
    encoding: str = "utf-8"


def edit(before: str | None, old: str, new: str, **more: bool) -> FileChangeCase:
    return FileChangeCase(before, "Edit", {"old_string": old, "new_string": new, **more})


def write(before: str | None, content: str) -> FileChangeCase:
    return FileChangeCase(before, "Write", {"content": content})


def edit_cell(before: str = NOTEBOOK, **arguments: str) -> FileChangeCase:
    return FileChangeCase(before, "NotebookEdit", {"new_source": "x\ny \n", **arguments})


def list_known_cases() -> Iterator[FileChangeCase]:
    for new in ("can do this.", "", "can do this." + " " * 600 + "#", "\n" * 70, "a\rb\r\n"):
        yield edit(CHECK, "may do this.\n", new)
    yield edit(CHECK, " may do this.", "")
    yield edit("a b\nb c\nb", "b", "", replace_all=True)
    yield edit("say “it\u2019s a”\n", '"it\'s a"', '"it\'s b"')
    yield edit(LARGE, "9999\n", "x\ny\n", replace_all=True)
    yield edit("😀" * 990 + "\r\na\r\n", "a", "b\nc")
    for before in (None, "", " \r\n", "\ufeff"):
        yield from (edit(before, "", "new \n"), write(before, ""), write(before, "\ufeffnew"))
    yield from (edit("\ufeffa\n", "a\n", ""), edit("\ufeffa\n", "a", "\ufeffb"))
    yield from (write(CHECK, CHECK), write(CHECK, CHECK[:-1]), write("a\r\nb\n", "a\nb\r\n"))
    for case in (write("\ufeffa", ""), write("\ufeffa", "#!/bin/sh"), edit("\ufeffa", "a", "#!a")):
        yield from (case, case._replace(encoding="utf-16-le"))
    for cell_id in ("a", "cell-0", "cell-2"):
        yield from (edit_cell(cell_id=cell_id), edit_cell(cell_id=cell_id, edit_mode="delete"))
        for kind in ("code", "markdown"):
            yield edit_cell(cell_id=cell_id, cell_type=kind)
            yield edit_cell(cell_id=cell_id, cell_type=kind, edit_mode="insert")
    for before in (
        NOTEBOOK.replace('minor": 5', 'minor": 4'),
        NOTEBOOK.replace("\n", "\r\n") + "\r\n",
        NOTEBOOK.replace("\n", "") + "\n\n",
        json.dumps(json.loads(NOTEBOOK), indent=4),
        f"\ufeff{NOTEBOOK}",
    ):
        yield edit_cell(before, edit_mode="insert", cell_type="code")


def generate_cases() -> Iterator[FileChangeCase]:
    random = Random(1)
    for _ in range(60):
        text = "".join(random.choices(PIECES, k=random.choice((8, 40, 300))))
        start = random.randrange(len(text))
        old = text[start : start + random.randint(1, 8)]
        new = random.choice(("", "N", "N")) and "N".join(random.choices(PIECES, k=3))
        mark, encoding = random.choice(
            [("", "utf-8"), ("", "utf-8"), ("\ufeff", "utf-8"), ("\ufeff", "utf-16-le")]
        )
        before = mark + text.replace("\n", random.choice(("\n", "\r\n")))
        case = edit(before, old, new, replace_all=text.find(old) != text.rfind(old))
        case = write(before, text.replace(old, new)) if random.random() < 0.2 else case
        yield case._replace(encoding=encoding)


def start_calls(questions: Questions, *cases: FileChangeCase) -> tuple[str, list[Path]]:
    """Let the model read and change one file for each case. Return the event's ID and the files."""
    station, paths = questions.station, []
    calls: list[tuple[str, dict[str, Any]]] = []
    for number, case in enumerate(cases):
        is_notebook = case.tool == "NotebookEdit"
        paths.append(path := station.folder / f"{number}.{'ipynb' if is_notebook else 'py'}")
        if case.before is not None:
            path.write_bytes(case.before.encode(case.encoding))
        limit = {"limit": 1} if case.before == LARGE else {}
        calls.append(("Read", {"file_path": str(path), **limit}))
        name = "notebook_path" if is_notebook else "file_path"
        calls.append((case.tool, {name: str(path), **case.arguments}))
    station.model.respond = lambda _, done: [*calls, done[-1] if done else ""][len(done)]
    questions.listen("--tools=Read,Edit,Write,NotebookEdit")
    return station.publish(), paths


def apply_page(questions: Questions, question: EventDetail, before: str) -> str:
    """Return the text that a reader of the question's page expects."""
    page = parse(questions.person.http.get(f"/questions/{question.event_id}").text)
    shown: list[list[str]] = []
    for kind, text in read_blocks(page.one("section", **{"class": "call"})):
        for line in text.replace("\\r", "\r").replace("\\ufeff", "\ufeff").split("\n")[:-1]:
            if kind == "note" and "No newline" in line:
                shown[-1][1] = shown[-1][1][:-1]
            else:
                shown.append([kind, f"{line}\n"])
    old, new, position = re.findall(r".*\n|.+", before), [], 0
    for kind, line in shown:
        if kind == "note":
            start = int(line.split()[-1]) - 1
            assert start >= position
            new += old[position:start]
            position = start
        if kind in ("unchanged", "removed"):
            assert old[position] == line
            position += 1
        if kind in ("unchanged", "added"):
            new.append(line)
    return "".join(new + old[position:])


@pytest.mark.parametrize(
    "cases", [[*list_known_cases()], [*generate_cases()]], ids=["known", "generated"]
)
def test_page_shows_the_change_to_the_file(
    questions: Questions, cases: list[FileChangeCase]
) -> None:
    event_id, paths = start_calls(questions, *cases)
    expected = []
    for case, path in zip(cases, paths, strict=True):
        question = questions.wait_for_next()
        assert str(path) in str(question.payload), case
        expected.append(apply_page(questions, question, case.before or ""))
        questions.answer(question, "accept")
    questions.station.wait(event_id)
    found = [
        re.sub('"id": "[0-9a-f]{8}"', '"id": "????????"', path.read_bytes().decode(case.encoding))
        for case, path in zip(cases, paths, strict=True)
    ]
    for case, text, real in zip(cases, expected, found, strict=True):
        assert real == text, case


def test_change_that_cannot_be_shown_is_denied(station: Workstation, questions: Questions) -> None:
    station.configure(station.model.url, claude={"permissions": {"deny": ["Read(./0.py)"]}})
    cases = (
        write("SECRET\n", "a"),
        write("é\n", "a")._replace(encoding="latin-1"),
        edit(LARGE, "line", "row", replace_all=True),
        edit_cell(NOTEBOOK.replace("0.25", "12345678901234567890"), cell_id="a"),
        edit("x" * 20_000 + "\r\na\r\n", "a", "b\nc"),
        edit("a\r\r\nb\r\n", "a", "c"),
        edit("a\r\nb\n", "a", "c"),
    )
    event_id, paths = start_calls(questions, *cases)
    wait_until(
        lambda: questions.list_ids() or station.client.receipts.get(event_id).result, "the end"
    )
    assert not questions.list_ids()
    assert "Use Write" in station.wait(event_id).result
    for case, path in zip(cases, paths, strict=True):
        assert path.read_bytes().decode(case.encoding) == case.before


def test_accept_is_void_if_the_lines_have_changed(questions: Questions) -> None:
    event_id, (path,) = start_calls(questions, edit(CHECK, "may", "can"))
    question = questions.wait_for_next()
    path.write_text(changed := CHECK.replace("# Only", "  Only"))
    questions.answer(question, "accept")
    assert "changed while this call waited" in questions.station.wait(event_id).result
    assert path.read_text() == changed


def test_edited_proposal_is_shown_before_it_runs(questions: Questions) -> None:
    event_id, (path,) = start_calls(questions, edit(CHECK, " may do this.", " can."))
    first = questions.wait_for_next()
    edited = (first.payload or {})["proposal"] | {"new_string": ""}
    questions.answer(first, "edit", proposal=json.dumps(edited))
    second = questions.wait_for_next()
    expected = apply_page(questions, second, path.read_text())
    questions.answer(second, "accept")
    questions.station.wait(event_id)
    assert path.read_text() == expected != CHECK
