"""`listen --approvals`, which turns a harness's permission requests into questions for a person.

It also makes sure that an approved tool call does what its question showed.
"""

from __future__ import annotations

import json
import os
import re
import shlex
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from restante_agent._internal.logs import log
from restante_agent.runner.harnesses.base import READING_TOOLS, Harness, PermissionRequest
from restante_agent.runner.harnesses.file_changes import RANDOM_CELL_ID, predict_change
from restante_agent.runner.harnesses.process import Record
from restante_agent.runner.listener.questions import ApprovalInbox, EventQuestions
from restante_agent.worker.delivery import WorkerDelivery

NO_ANSWER = "Nobody approved this call in time. Finish without it, and say what is left to do."


class EventApprovals:
    """Asks about the tool calls of one event, one at a time."""

    def __init__(self, inbox: ApprovalInbox, harness: Harness, delivery: WorkerDelivery) -> None:
        self.questions = EventQuestions(inbox, harness.store, delivery)
        self._harness, self._event = harness, delivery.event
        self._has_expired = False

    def decide(self, request: PermissionRequest, is_abandoned: Callable[[], bool]) -> None:
        """Wait for a person, then allow or deny the call. Return early if `is_abandoned()`."""
        if self._has_expired:  # Another full wait could exceed the longest possible claim.
            request.deny(NO_ANSWER)
            return
        payload = {
            **request.effects,
            "proposal": request.input,
            "tool": request.tool,
            "folder": str(self._harness.folder.resolve()),
        }
        try:
            question_id = self.questions.ask(payload)
        except ValueError as error:
            request.deny(f"The call cannot be shown to a person: {error}")
            return
        ids = f"event_id={self._event.event_id} question_id={question_id}"
        log.info("Waiting for approval of %s %s", request.tool, ids)
        if (answer := self.questions.wait(question_id, is_abandoned)) is not None:
            self._apply(question_id, answer, request)

    def _apply(self, question_id: str, answer: Record, request: PermissionRequest) -> None:
        # This comes first, so that no crash lets an answer count twice. A run that has lost its
        # lease without noticing can wait for the same question as its retry.
        if not self.questions.use_answer(question_id):
            request.deny("Another run of this event has taken over this call.")
            return
        match answer:
            case {"decision": "accept"}:
                request.allow(request.input)
            case {"decision": "edit", "value": dict(edited)} if edited:
                # Claude Code would replace an empty input with the original one.
                request.allow(edited)
            case {"decision": "respond", "value": str(text)}:
                request.deny(f"The person did not approve this call, and replied: {text}")
            case {"decision": "expired"}:
                self._has_expired = True
                request.deny(NO_ANSWER)
            case _:
                request.deny("This call was not approved. Do not try it in another way.")


_PATH_FIELDS = ("file_path", "notebook_path", "path")
_CHANGED = "The files changed while this call waited for approval. Check them, and call again."


def ask_with_effects(
    request: PermissionRequest, folder: Path, ask: Callable[[PermissionRequest], None]
) -> None:
    """Call `ask` with the request and its effects, or deny the request if they cannot be shown.

    The new request's `allow` checks again, because hours can pass and all events share the folder.
    """

    def allow(tool_input: Record) -> None:
        is_edited = tool_input != request.input
        if is_edited and "diff" in shown:  # The person has not seen this change yet.
            ask_with_effects(replace(request, input=tool_input), folder, ask)
            return
        try:
            _check_paths(request.tool, tool_input, folder)
            effects, exact_input = _describe_effects(request, folder)
        except (OSError, ValueError) as error:
            request.deny(str(error) if is_edited else _CHANGED)
            return
        if effects == shown:
            request.allow(tool_input if is_edited else exact_input)
        else:
            request.deny(_CHANGED)

    try:
        _check_paths(request.tool, request.input, folder)
        shown, _ = _describe_effects(request, folder)
    except (OSError, ValueError) as error:
        request.deny(f"The call cannot be shown to a person: {error}")
    else:
        ask(replace(request, allow=allow, effects=shown))


def _check_paths(tool: str, tool_input: Record, folder: Path) -> None:
    """Raise ValueError unless each path of a call is the file's only real name."""
    for text in filter(None, map(tool_input.get, _PATH_FIELDS)):
        # Claude Code trims a path and expands `~`.
        real = _resolve(folder / os.path.expanduser(str(text).strip().strip("\ufeff")))  # noqa: PTH111 - it accepts an unknown user
        if real != folder / str(text):
            raise ValueError(f"This path leads to {real}. Call again with that path.")
        with suppress(OSError):
            if tool not in READING_TOOLS and real.is_file() and real.stat().st_nlink > 1:
                raise ValueError("This file is a hard link, so another file could change too.")


def _describe_effects(request: PermissionRequest, folder: Path) -> tuple[Record, Record]:
    """Return the question's fields for what the input does not show, and the input to allow."""
    tool, call = request.tool, request.input
    name = call.get("notebook_path" if tool == "NotebookEdit" else "file_path")
    if name is None or tool in READING_TOOLS or tool.startswith("mcp__"):
        return {"text": "\n".join(_describe_links(str(call.get("command", "")), folder))}, call
    diff, call = predict_change(tool, call, path := folder / str(name))
    text = "" if diff else "The file stays as it is."
    if tool == "NotebookEdit" and RANDOM_CELL_ID in diff:
        text = f"A new cell gets a random ID in place of {RANDOM_CELL_ID}."
    return {"text": text if path.exists() else "The call creates this file.", "diff": diff}, call


def _describe_links(command: str, folder: Path) -> tuple[str, ...]:
    words = re.split(r"""[\s;&|<>()`'"=]+""", command)
    with suppress(ValueError):
        words += shlex.split(command)
    paths = {word: folder / word for word in words if (folder / word).is_relative_to(folder)}
    return tuple(
        f"Through a symbolic link, {json.dumps(word)} leads to {json.dumps(str(real))}."
        for word, path in paths.items()
        if (real := _resolve(path)) != Path(os.path.normpath(path))
    )


def _resolve(path: Path) -> Path:
    with suppress(OSError, ValueError):
        return Path(os.path.realpath(path))
    return path
