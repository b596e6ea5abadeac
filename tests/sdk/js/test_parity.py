"""The Python and JavaScript SDKs export the same client methods and error classes.

docs/reference/javascript-sdk.md explains the differences that are listed here.
"""

from __future__ import annotations

import json
import re
from inspect import getmembers
from pathlib import Path

import pytest

import restante_agent
from tests.sdk.js.node_tests import LIST_MEMBERS, run_program, with_package

pytestmark = pytest.mark.quick

LIST_API = """
import * as sdk from "restante-agent";
import * as all from "restante-agent/errors";
const errors = Object.entries({ ...sdk, ...all })
  .filter(([, value]) => value.prototype instanceof sdk.RestanteError);
console.log(JSON.stringify({
  methods: members,
  errors: errors.map(([name]) => name),
}));
"""


@pytest.fixture(scope="module")
def javascript_api(tmp_path_factory: pytest.TempPathFactory) -> dict[str, list[str]]:
    folder: Path = with_package(tmp_path_factory.mktemp("parity"))
    done = run_program(folder, LIST_MEMBERS + LIST_API, {})
    assert done.returncode == 0, done.stderr
    api: dict[str, list[str]] = json.loads(done.stdout)
    return api


def list_public(value: object) -> list[str]:
    return [name for name in dir(value) if not name.startswith("_")]


def test_clients_have_the_same_methods(javascript_api: dict[str, list[str]]) -> None:
    javascript = {re.sub("([A-Z])", r"_\1", name).lower() for name in javascript_api["methods"]}
    python = set()
    with restante_agent.Client("http://localhost", "agt_1", "secret") as client:
        for name in list_public(restante_agent.Client):
            value = getattr(client, name)
            if type(value).__module__.startswith("restante_agent.resources."):
                python |= {f"{name}.{verb}" for verb in list_public(value) if verb != "session"}
            else:
                python.add(name)
    assert python - {"perform"} == javascript


def test_sdks_have_the_same_error_classes(javascript_api: dict[str, list[str]]) -> None:
    python = {
        name
        for name, value in (*getmembers(restante_agent), *getmembers(restante_agent.errors))
        if isinstance(value, type) and issubclass(value, BaseException)
    }
    python_only = {"RestanteError", "LoginBusy", "LoginExpired", "LoginDenied"}
    python_only |= {"ProjectRequired", "PublishScopeMissing", "HandlerExit"}
    python_only |= {"Reject", "Release"}  # JavaScript can throw any object.
    assert python - python_only == set(javascript_api["errors"])
