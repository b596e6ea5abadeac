"""Check that documented `restante` and `restante-agent` commands and options exist."""

from __future__ import annotations

import re
from pathlib import Path

import click
import pytest

from restante_server.cli.demo import Demo, format_demo_banner
from tests.docs.command_words import PROGRAMS, assert_parses, find_commands
from tests.docs.pages import PAGES, blocks
from tests.support.paths import ROOT

MADE = re.compile(r"restante (agent|service) create (?:--tenant (\S+) )?--name (\S+)")


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_documented_commands_parse(page: Path) -> None:
    for program, words in find_commands(page):
        try:
            assert_parses(list(words), PROGRAMS[program])
        except (KeyError, click.UsageError) as error:
            pytest.fail(f"{program} {' '.join(words)}: {error}")


def test_unknown_commands_and_options_are_rejected() -> None:
    with pytest.raises(KeyError):
        assert_parses(["tenant", "forget"])
    with pytest.raises(click.UsageError):
        assert_parses(["serve", "--hots", "0.0.0.0"])
    with pytest.raises(click.UsageError):  # its stdout is the protocol's
        assert_parses(["mcp", "--json"], PROGRAMS["restante-agent"])


def test_commands_are_extracted_from_prose_and_code_blocks(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text(
        "Say `restante doctor\n--json`.\n```sh\nA=$(restante tenant create a | b)\n```\n"
    )
    assert list(find_commands(page)) == [
        ("restante", ["tenant", "create", "a"]),
        ("restante", ["doctor", "--json"]),
    ]


def test_documented_commands_create_unique_names() -> None:
    made = [
        found
        for page in PAGES
        for block in blocks(page)
        for line in block.text.replace("\\\n", " ").splitlines()
        if "--if-missing" not in line  # That option accepts a name that exists.
        for found in MADE.findall(line)
    ]
    assert len(made) > 10
    assert len(made) == len(set(made)), "who follows one page and then another is refused"


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_documented_make_targets_and_variables_exist(page: Path) -> None:
    text = (ROOT / "Makefile").read_text()
    targets = set(re.findall(r"^([a-z][a-z-]*):", text, re.MULTILINE))
    variables = set(re.findall(r"\$\(?(?:or \$)?\(?([A-Z_]+)", text))
    for block in blocks(page):
        for target, rest in re.findall(r"^make ([a-z-]+)([^#\n]*)", block.text, re.MULTILINE):
            assert target in targets, target
            assert set(re.findall(r"\b([A-Z_]+)=", rest)) <= variables, rest


def test_readme_quickstart_has_the_commands_that_make_serve_prints() -> None:
    instance = Path("instance").absolute()
    demo = Demo(instance / "demo-agent.env", instance / "demo-producer.env")
    banner = format_demo_banner(demo, "", Path(".venv/bin/restante-agent").absolute(), link="")
    printed = [line.strip() for line in banner.splitlines() if "restante-agent" in line]
    shown = [block.text for block in blocks(ROOT / "README.md") if block.is_command]
    assert shown[:3] == ["make serve", *printed]
