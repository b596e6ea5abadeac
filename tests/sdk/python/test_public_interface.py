"""The Python SDK's public names match its reference, and tools can see their types."""

from __future__ import annotations

import inspect
import pydoc
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import size

import restante_agent
from restante_agent import Agent, AsyncAgent, AsyncClient, Client, Reader, errors, types
from restante_agent.resources.endpoints import Resource
from tests.sdk.python.agents import make_delivery
from tests.sdk.python.fake_responses import AGENT, BASE, SECRET
from tests.support.paths import ROOT

pytestmark = pytest.mark.quick

PAGE = (ROOT / "docs/reference/python-sdk.md").read_text(encoding="utf-8")
TYPED_PROGRAM = """\
from typing import Any, assert_type
from restante_agent import Ack, Agent, Answer, AsyncAgent, AsyncClient, Client, Delivery, types

async def stats() -> types.Stats:
    return await AsyncClient().inbox.stats()

async def handle(delivery: Delivery) -> None:
    assert_type(await AsyncClient().rooms.get("room_1"), types.Room)
    await AsyncClient().publish("a", delivery.payload, priority=1)
    await AsyncClient().publish("a", {}, order_key="k")  # wrong
    delivery.confirm_lease()  # wrong
    assert_type(await delivery.step("a", stats, result_type=types.Stats), types.Stats)
    (await delivery.step("b", stats)).head  # wrong
    assert_type(delivery.step("c", lambda: "text"), str)
    assert_type(delivery.step("d", lambda: {"a": (1,)}), dict[str, Any])
    assert_type(delivery.step("e", list, result_type=list[int]), list[int])
    assert_type(await delivery.ask("f", "approvals", {}), Answer)
    delivery.ask("g", "approvals", {}, order_key="k")  # wrong
    raise Ack()  # wrong

def handle_blocking(delivery: Delivery) -> None:
    assert_type(delivery.step("a", lambda: len("text")), int)
    assert_type(delivery.step("b", input), str)
    delivery.step("c", "text")  # wrong
    delivery.step("d", len)  # wrong
    Client().renew(delivery.event, step={"name": "a", "result": None})
    Client().renew(delivery.event, step={"name": "a"})  # wrong

client = Client(timeout=5, max_retries=0)
assert_type(client.publish("a", {}, ordering_key="k"), types.PublishResult)
assert_type(client.memory.put("k", 1), types.MemoryEntry)
client.publish("a", {}, order_key="k")  # wrong
client.publish("a", {}, priority="high")  # wrong
client.ask("a", {}, order_key="k")  # wrong
AsyncAgent(AsyncClient(), handle)
Agent(AsyncClient(), handle)  # wrong
"""


def find_names(pattern: str, text: str = PAGE) -> set[str]:
    """Return the names that start a code span in the matches of `pattern`."""
    cells = " ".join(re.findall(pattern, text, re.MULTILINE))
    return set(re.findall(r"`([\w.]+)[^`]*`", cells))


def read_section(heading: str) -> str:
    return PAGE.split(f"\n{heading}\n")[1].split(f"\n{heading.split(maxsplit=1)[0]} ")[0]


def list_public(item: object) -> dict[str, Any]:
    return {name: getattr(item, name) for name in dir(item) if not name.startswith("_")}


def list_methods(item: object) -> dict[str, Callable[..., object]]:
    methods = {}
    for name, value in list_public(item).items():
        if isinstance(value, Resource):
            methods |= {f"{name}.{verb}": method for verb, method in list_methods(value).items()}
        elif callable(value) and name != "perform":
            methods[name] = value
    return methods


def test_reference_lists_exactly_the_exports() -> None:
    assert find_names(r"^\| `restante_agent`.*?\|(.*)") == set(restante_agent.__all__)
    assert len(restante_agent.__all__) <= 45


def test_reference_lists_exactly_the_types() -> None:
    public = {name for name in list_public(types) if name[0].isupper()}
    assert find_names(r"^\| `restante_agent.types`.*?\|(.*)") == public


def test_reference_lists_exactly_the_exceptions() -> None:
    classes = inspect.getmembers(errors, inspect.isclass)
    listed = find_names(r"`[A-Z]\w+`", read_section("## Exceptions"))
    assert listed == {name for name, kind in classes if issubclass(kind, Exception)}


def test_reference_lists_exactly_the_client_methods(client: Client) -> None:
    listed = find_names(r"`[a-z_.]+\(.*?`", read_section("## Client"))
    assert listed - {"aclose", "catch_up"} == set(list_methods(client))


def test_reference_lists_exactly_the_members_of_a_delivery() -> None:
    listed = find_names(r"^\| (.*?) \|", read_section("### Delivery"))
    assert listed == set(list_public(make_delivery()))


@pytest.mark.parametrize(("kind", "heading"), [(Client, "## Client"), (Agent, "## Agent")])
def test_reference_lists_exactly_the_options(kind: type, heading: str) -> None:
    table = read_section(heading).split("| Option |")[1].split("\n\n")[0]
    public = {name for name in inspect.signature(kind).parameters if not name.startswith("_")}
    assert find_names(r"^\| (.*?) \|", table) == public - {"client", "handler"}


def test_every_export_and_method_has_a_docstring(client: Client) -> None:
    exports = [getattr(restante_agent, n) for n in restante_agent.__all__ if n != "__version__"]
    for item in (*exports, *list_methods(client).values()):
        assert item.__doc__, item
        assert not item.__doc__.startswith(f"{item.__name__}("), item  # A dataclass's default.


def test_publish_options_are_the_fields_of_a_publication() -> None:
    options = {"payload", *types.PublishOptions.__annotations__}
    assert options == set(types.Publication.__annotations__)
    assert options - set(re.findall(r"\w+", Client.publish.__doc__ or "")) == set()


@pytest.mark.parametrize("kind", [Client, AsyncClient, Agent, AsyncAgent, Reader])
def test_help_hides_private_parameters(kind: type) -> None:
    assert re.findall(r", (_\w+):", pydoc.render_doc(kind)) == []


def test_help_shows_real_return_types(client: Client) -> None:
    assert "-> 'PublishResult'" in pydoc.render_doc(Client)
    for method in list_methods(client).values():
        assert not re.search(r"(Call|Exchange)\[", str(inspect.signature(method)))


def test_async_client_has_the_same_methods_as_coroutine_functions(client: Client) -> None:
    methods = list_methods(AsyncClient(BASE, AGENT, SECRET))
    assert methods.keys() ^ list_methods(client).keys() == {"close", "aclose"}
    plain = {name for name, method in methods.items() if not inspect.iscoroutinefunction(method)}
    assert plain == {"forget_tokens", "subscribe", "with_options"}


@pytest.mark.slow
def test_mypy_rejects_exactly_the_wrong_calls(tmp_path: Path) -> None:
    (program := tmp_path / "program.py").write_text(TYPED_PROGRAM)
    command = [sys.executable, "-m", "mypy", "--cache-dir=.mypy_cache/sdk", str(program)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    wrong = {str(n) for n, line in enumerate(TYPED_PROGRAM.split("\n"), 1) if "# wrong" in line}
    assert set(re.findall(r":(\d+): error", done.stdout)) == wrong, done.stdout + done.stderr


def test_command_line_has_at_most_a_fifth_of_the_code() -> None:
    packages = size.count_packages(ROOT, size.PARTS["Python SDK"])
    total = sum(counts["code"] for counts in packages.values())
    assert 0 < packages["sdk/python/restante_agent/cli"]["code"] <= total / 5
