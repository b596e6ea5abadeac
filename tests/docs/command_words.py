"""Extract documented commands and check them with the real CLI parsers."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import click

from restante_agent.cli.main import main as restante_agent
from restante_server.cli.main import main as restante
from tests.docs.pages import blocks, prose

PROGRAMS: dict[str, click.Group] = {"restante": restante, "restante-agent": restante_agent}
NAMED = re.compile(r"(?:^|[\s(/])(restante(?:-agent)?)(?= )([^|&;#)\n]*)")
SHELLS = ("sh", "console")


def assert_parses(words: list[str], group: click.Command = restante) -> None:
    """Raise where the program does not know a command or an option of it."""
    while isinstance(group, click.Group) and not words[0].startswith("-"):
        group = group.commands[words.pop(0)]
        if not words:
            return
    group.make_parser(click.Context(group)).parse_args(words)


def find_commands(page: Path) -> Iterator[tuple[str, list[str]]]:
    """Yield (program, arguments) for each command in a page's shell blocks and prose."""
    for block in blocks(page):
        if block.language in SHELLS:
            for line in block.text.replace("\\\n", " ").splitlines():
                yield from _commands(line)
    for span in re.findall(r"`(restante(?:-agent)? [^`]+)`", prose(page)):
        yield from _commands(" ".join(span.split()))


def _commands(line: str) -> Iterator[tuple[str, list[str]]]:
    line = re.sub(r"\bmcp add .*?( -- |$)", "", line)  # There, "restante" names a server.
    line = line.replace("compose exec restante", "")  # There, it names a service.
    for program, rest in NAMED.findall(line):
        try:
            words = shlex.split(re.sub(r"[<>].*", "", rest))
        except ValueError:  # a quote that ends behind what was cut off
            words = shlex.split(re.sub(r"['\"].*", "text", rest))
        if words and re.fullmatch(r"(--)?[a-z][a-z-]*", words[0]):
            yield program, words


def walk_commands(name: str, command: click.Command) -> Iterator[tuple[str, click.Command]]:
    """Yield each runnable command with its full name, such as `restante db upgrade`."""
    if isinstance(command, click.Group):
        for word, subcommand in command.commands.items():
            yield from walk_commands(f"{name} {word}", subcommand)
    else:
        yield name, command
