"""The errors that A2A defines, with their JSON-RPC codes (A2A 1.0, section 5.4)."""

from __future__ import annotations

from typing import ClassVar


class A2AError(Exception):
    """An error for an A2A client. `reason` is the name of its code."""

    code: ClassVar[int]
    reason: ClassVar[str]
    metadata: dict[str, str] | None = None


class WaitEnded(A2AError):
    """The server has stopped following an open task. `ids` has its `taskId` and `contextId`."""

    code, reason = -32603, "INTERNAL_ERROR"

    def __init__(self, ids: dict[str, str], cause: str) -> None:
        super().__init__(
            f"The server stopped waiting for the task {ids['taskId']}, which continues. {cause} "
            "To get the task's result, use SubscribeToTask or GetTask."
        )
        self.metadata = ids


class InvalidParams(A2AError):
    code, reason = -32602, "INVALID_PARAMS"


class TaskNotFound(A2AError):
    code, reason = -32001, "TASK_NOT_FOUND"

    def __init__(self, task_id: str) -> None:
        super().__init__(
            f"You have no task {task_id[:100]!r} with this agent. Check the ID and the URL."
        )


class TaskNotCancelable(A2AError):
    code, reason = -32002, "TASK_NOT_CANCELABLE"


class PushNotSupported(A2AError):
    code, reason = -32003, "PUSH_NOTIFICATION_NOT_SUPPORTED"

    def __init__(self) -> None:
        super().__init__(
            "This agent does not send push notifications. Use SubscribeToTask or GetTask."
        )


class UnsupportedOperation(A2AError):
    code, reason = -32004, "UNSUPPORTED_OPERATION"


class ContentTypeNotSupported(A2AError):
    code, reason = -32005, "CONTENT_TYPE_NOT_SUPPORTED"


class ExtendedCardNotConfigured(A2AError):
    code, reason = -32007, "EXTENDED_AGENT_CARD_NOT_CONFIGURED"


class VersionNotSupported(A2AError):
    code, reason = -32009, "VERSION_NOT_SUPPORTED"
