"""The options of `listen` that deliver a result or ask a person."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, fields
from typing import Any, Self

from restante_agent._connection import ConnectionSettings
from restante_agent._internal.checks import OptionError
from restante_agent._internal.files import make_private_directory
from restante_agent._internal.state_directory import check_state_directory, state_directory
from restante_agent.client import Client
from restante_agent.errors import TRANSIENT_ERRORS
from restante_agent.runner.forges.forge import warn_without_token
from restante_agent.runner.listener.processes import check_command, parse_command
from restante_agent.runner.listener.questions import MAX_WAIT_SECONDS, ApprovalInbox
from restante_agent.runner.listener.results.handler import ResultCommand, ResultHandler, ResultStore
from restante_agent.runner.listener.wait_socket import WaitSocket
from restante_agent.types.outcomes import Action
from restante_agent.worker.delivery import WorkerDelivery

COMMAND_TIMEOUT_SECONDS = 10 * 60
APPROVAL_TIMEOUT_SECONDS = 12 * 60 * 60
CONFIRM_TIMEOUT_SECONDS = 7 * 24 * 60 * 60
DEFAULT_INBOX = "(default)"


@dataclass(frozen=True, slots=True)
class ResultOptions:
    """The values of these options, and the harness that they apply to."""

    harness: str | None
    can_ask: bool
    on_result: str | None
    confirm: str | None
    approvals: str | None
    approval_timeout: int | None

    @classmethod
    def take(cls, options: dict[str, Any], harness: str | None, *, can_ask: bool) -> Self:
        """Remove these options from a command's arguments."""
        return cls(harness, can_ask, *(options.pop(field.name) for field in fields(cls)[2:]))

    def __post_init__(self) -> None:
        if self.on_result is not None:
            check_command(parse_command(self.on_result, "--on-result"), "--on-result")
        if self.confirm is not None and (not self.confirm.strip() or self.confirm.startswith("--")):
            raise OptionError('--confirm needs a question, as in --confirm "Post this?".')
        if self.approval_timeout and self.approvals is None and not self.confirm:
            raise OptionError("--approval-timeout needs --approvals or --confirm.")
        if self.approves_tools and (self.approval_timeout or 0) > MAX_WAIT_SECONDS:
            raise OptionError(
                f"A tool call can wait at most {MAX_WAIT_SECONDS} seconds. Lower --approval-timeout."
            )
        names_inbox = self.confirm and self.approvals != DEFAULT_INBOX
        if self.approvals is None or self.approves_tools or names_inbox:
            return
        if self.confirm:
            raise OptionError("--approvals has no effect here. Name an inbox, or remove it.")
        if self.harness == "claude":
            raise OptionError("--approvals needs tools to approve, as in --tools Read,Edit.")
        raise OptionError(
            "--approvals needs --harness claude or --confirm, because only Claude Code can ask for"
            " permission."
        )

    @property
    def approves_tools(self) -> bool:
        return self.approvals is not None and self.can_ask

    def find_tool_inbox(self, client: Client) -> ApprovalInbox | None:
        return self._find_inbox(client, APPROVAL_TIMEOUT_SECONDS) if self.approves_tools else None

    def build_handler(
        self,
        handler: Callable[[WorkerDelivery], Action],
        connection: ConnectionSettings,
        client: Client,
        *,
        environ: Mapping[str, str],
        delay_seconds: float,
        timeout_seconds: float | None,
        wait_socket: WaitSocket,
    ) -> ResultHandler:
        """Return a handler that delivers the results of `handler`, or raise ConfigurationError."""
        state = state_directory(client.session.base_url, client.agent_id, connection.state_dir)
        directory, command = state.resolve() / "results", None
        with check_state_directory(state):
            make_private_directory(state)
            make_private_directory(directory)
        if self.on_result == "restante-agent github-comment":
            warn_without_token(environ)
        if self.on_result:
            command = ResultCommand(
                parse_command(self.on_result),
                environ,
                delay_seconds,
                timeout_seconds or COMMAND_TIMEOUT_SECONDS,
                wait_socket=wait_socket,
                directory=directory,
            )
        inbox = self._find_inbox(client, CONFIRM_TIMEOUT_SECONDS) if self.confirm else None
        store = ResultStore(directory, client)
        return ResultHandler(handler, client, store, self.confirm, inbox, command)

    def _find_inbox(self, client: Client, default_seconds: int) -> ApprovalInbox:
        name = None if self.approvals == DEFAULT_INBOX else self.approvals
        inbox = ApprovalInbox(client, name, self.approval_timeout or default_seconds)
        # A service can start before the network does. Each run checks again.
        with suppress(*TRANSIENT_ERRORS):
            inbox.find()
        return inbox
