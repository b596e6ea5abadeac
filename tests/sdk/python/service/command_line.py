"""Run the `restante-agent service` commands in this process."""

from __future__ import annotations

import os
import sys
from unittest.mock import patch

from click.testing import CliRunner, Result

from restante_agent.cli import service as commands
from restante_agent.cli.main import main
from restante_agent.runner.service.plan import Listener

AWKWARD = 'a %h $X ${X} "q" \' \\n \n\t; <&> 日本\\'


def run_service(*arguments: str, **variables: str) -> Result:
    with patch.dict(os.environ, variables):
        return CliRunner().invoke(main, ["service", *arguments], catch_exceptions=False)


def print_listener(*arguments: str, **variables: str) -> Listener:
    """Return the listener in the file that `service install --print` shows."""
    result = run_service("install", "--print", *arguments, **variables)
    assert result.exit_code == 0, result.stderr
    return commands.MANAGERS[sys.platform]("default").decode(result.stdout_bytes)
