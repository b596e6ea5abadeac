"""The options of `listen` for harnesses and results, and the sections of its help."""

from __future__ import annotations

from pathlib import Path

import click

from restante_agent._internal.checks import OptionError
from restante_agent.cli.options import combine_options
from restante_agent.harnesses.options import HARNESSES
from restante_agent.harnesses.review import Repository
from restante_agent.listener.results.options import CONFIRM_TIMEOUT_SECONDS, DEFAULT_INBOX

_SECTIONS = {
    "Handler (choose one)": "--exec --harness --print",
    "Common options": "--concurrency --timeout --only-if --until-empty --project --env-file",
    "Claude Code and Codex": (
        "--prompt --prompt-file --review --trust --folder --tools --max-cost --mcp-config"
        " --folder-instructions --harness-arg"
    ),
    "Results and approvals": "--on-result --confirm --approvals --approval-timeout",
    "Your commands": "--fenced --pass-credentials --delay --no-traces",
    "Connection": "--url --client-id --client-secret-file --state-dir --proxy --ca-file",
    "Tuning": "--lease --max-waiting --drain --give-up --consumer --no-stream --no-prefetch",
    "Output": "--quiet --json --help",
}


class ListenCommand(click.Command):
    """A command whose help groups the options of `listen` by purpose."""

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        rows = {
            name: row
            for option in self.get_params(ctx)
            if (row := option.get_help_record(ctx))
            for name in option.opts
        }
        for heading, names in _SECTIONS.items():
            with formatter.section(heading):
                formatter.write_dl([rows[name] for name in names.split()])


def _take_one_file(paths: tuple[Path, ...]) -> Path | None:
    if len(paths) > 1:
        raise click.BadParameter("It can be used only once. Put all servers in one file.")
    return paths[0] if paths else None


def _parse_repository(text: str) -> Repository:
    try:
        return Repository.parse(text)
    except OptionError as error:
        raise click.BadParameter(str(error)) from error


harness_options = combine_options(
    click.option(
        "--harness",
        type=click.Choice(list(HARNESSES)),
        help="Run your installed Claude Code or Codex, and store its answer as the result.",
    ),
    click.option("--prompt", help="Instructions for the harness. The event follows them."),
    click.option(
        "--prompt-file",
        type=click.Path(exists=True, dir_okay=False, path_type=Path),
        help="File that contains the prompt.",
    ),
    click.option(
        "--review",
        metavar="OWNER/REPO",
        type=_parse_repository,
        help="Check out and review the pull requests of this repository on GitHub, Gitea or "
        "Forgejo. It can also be a Git URL. A prompt adds your own rules.",
    ),
    click.option(
        "--trust",
        multiple=True,
        metavar="LOGIN",
        help="With --review, also trust this author, who is not on the repository's team. Can be "
        "repeated.",
    ),
    click.option(
        "--folder",
        type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path),
        help="Folder that the harness works in. Default: an empty folder.",
    ),
    click.option(
        "--tools",
        metavar="LIST",
        help="Tools of the harness, such as Read,Grep,Edit for Claude Code or shell for Codex. "
        "Default: none.",
    ),
    click.option(
        "--mcp-config",
        type=click.Path(exists=True, dir_okay=False, path_type=Path),
        multiple=True,
        callback=lambda _context, _option, paths: _take_one_file(paths),
        help="JSON file whose `mcpServers` the harness may use. Keep it outside the folder.",
    ),
    click.option(
        "--folder-instructions",
        is_flag=True,
        default=None,
        help="Load the folder's CLAUDE.md or AGENTS.md and its skills. Use it only for a folder "
        "whose files you trust.",
    ),
    click.option(
        "--max-cost",
        type=float,
        metavar="USD",
        help="Stop a run of Claude Code at this cost, and move its event to quarantine.",
    ),
    click.option(
        "--harness-arg",
        multiple=True,
        metavar="ARG",
        help="Extra argument for the harness, as in --harness-arg=--model=sonnet. Can be repeated.",
    ),
)
result_options = combine_options(
    click.option(
        "--on-result",
        metavar="COMMAND",
        help="Command that delivers each result, which is in the file $RESTANTE_RESULT_FILE. Exit "
        "codes have the same effect as with --exec, but a retry uses the same result.",
    ),
    click.option(
        "--confirm",
        metavar="QUESTION",
        help="Ask a person to accept, edit or decline each result before it is delivered.",
    ),
    click.option(
        "--approvals",
        metavar="[INBOX]",
        is_flag=False,
        flag_value=DEFAULT_INBOX,
        help="Ask a person when Claude Code needs permission, instead of denying it. These questions "
        "and those of --confirm go to INBOX, or else to the member who approved the login.",
    ),
    click.option(
        "--approval-timeout",
        type=click.IntRange(1, 4 * CONFIRM_TIMEOUT_SECONDS),
        metavar="SECONDS",
        help="How long a person has to answer. Default: 12 hours for a tool call, and 7 days for "
        "--confirm.",
    ),
)
