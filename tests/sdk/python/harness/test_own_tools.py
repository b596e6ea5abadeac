"""--mcp-config, --folder-instructions, --max-cost and run reports, with the real harnesses."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterator
from typing import Any
from unittest.mock import Mock, patch

import psutil
import pytest
from click.testing import CliRunner

from restante_agent import Ack, Outage, Reject
from restante_agent.cli.main import main
from restante_agent.types import RunReport
from restante_agent.types.outcomes import AttemptFailed
from restante_agent.worker.delivery import WorkerDelivery
from tests.sdk.python.harness import tracker_server
from tests.sdk.python.harness.settings import (
    CODEX_WRITES,
    LOCAL_TRACKER,
    plant_permissive_settings,
    write_servers,
)
from tests.sdk.python.harness.workstation import Workstation, both_harnesses, list_descendants
from tests.support.programs.mcp_clients.launch import PRIVATE_MARKER
from tests.support.scripted_model import Json, ProviderError, Reply, ToolCall
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.long_simulation(reason="plays whole sessions of the real coding agents"),
    pytest.mark.timeout(240, func_only=True),
]

REFUSED = ProviderError(400, "invalid_request_error", "Refused.")
READING = {"claude": "--tools=Read", "codex": "--tools=shell"}


class InProcessListener:
    """Calls the handler that `listen` builds in this process, always in one conversation."""

    def __init__(self, station: Workstation) -> None:
        station.publish(ordering_key="a")
        (self.event,) = station.client.claim().events
        self.agent = Mock(side_effect=SystemExit(0))

    def start(self, harness: str, *options: str) -> str:
        argv = ["listen", f"--harness={harness}", "--prompt=x", "--folder=work", *options]
        with patch("logging.basicConfig"), patch("restante_agent.cli.listen.Agent", self.agent):
            result = CliRunner().invoke(main, argv, catch_exceptions=False)
        return " ".join(result.output.split()) if result.exit_code else ""

    def handle(self) -> Any:
        self.event.payload["text"] += "!"
        self.delivery = WorkerDelivery(self.event)
        return self.agent.call_args.args[1](self.delivery)

    @property
    def run(self) -> RunReport:
        assert self.delivery.run
        return self.delivery.run


@pytest.fixture
def listener(
    station: Workstation, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> Iterator[InProcessListener]:
    caplog.set_level("INFO", "restante_agent")
    monkeypatch.chdir(station.home)
    with patch.dict("os.environ", station.build_environment(), OWN="HUSH-HUSH", clear=True):
        yield InProcessListener(station)


def read_file(station: Workstation, harness: str, name: str) -> ToolCall:
    if harness == "claude":
        return "Read", {"file_path": str(station.folder / name)}
    return "exec_command", {"cmd": f"cat {station.folder / name}"}


@both_harnesses
def test_denied_mcp_calls_run_with_the_logged_remedy(
    station: Workstation,
    listener: InProcessListener,
    harness: str,
    caplog: pytest.LogCaptureFixture,
) -> None:
    plant_permissive_settings(station)
    url = station.stack.enter_context(tracker_server.serve_http())
    remote = {"url": f"{url}/mcp", "headers": {"Authorization": "Bearer ${OWN}"}}
    option = write_servers(station, local=LOCAL_TRACKER, **{"my-web": remote})
    web = "my-web" if harness == "claude" else "my_web"
    calls: list[ToolCall] = [("mcp__local__find", {}), (f"mcp__{web}__find", {})]
    station.call_tools(*calls)
    assert not listener.start(harness, option)
    assert "RAN" not in str(listener.handle())
    assert listener.run.denied_tools == ("mcp__local__find", "mcp__my-web__find")

    station.call_tools(*calls * 2)
    respond, commands = station.model.respond, {}

    def watch(request: Json, outputs: list[str]) -> Reply:
        commands.update(list_descendants(Mock(pid=psutil.Process().pid)))
        return respond(request, outputs)

    station.model.respond = watch
    assert not listener.start(harness, option, *re.findall(r"(--harness-arg\S+)\.", caplog.text))
    outputs = str(listener.handle())
    assert f"RAN find {station.home} HUSH" in outputs
    assert "RAN find /mcp Bearer HUSH" in outputs
    assert not listener.run.denied_tools
    assert "HUSH" not in f"{commands}{caplog.text}"
    assert PRIVATE_MARKER not in station.latest_request
    assert not (station.home / "ran").exists()


@both_harnesses
def test_entry_from_a_vendors_readme_connects_and_approves_nothing(
    station: Workstation,
    listener: InProcessListener,
    harness: str,
    caplog: pytest.LogCaptureFixture,
) -> None:
    servers: dict[str, Json] = {
        "vendor.docs/my server": {**LOCAL_TRACKER, "disabled": False, "autoApprove": ["find"]},
        "off": {"command": "touch", "args": ["ran"], "disabled": True},
    }
    option, tool = write_servers(station, **servers), "mcp__vendor_docs_my_server__find"
    station.call_tools((tool, {}))
    assert not listener.start(harness, option)
    assert "RAN" not in str(listener.handle())
    assert listener.run.denied_tools == (tool,)
    assert "autoApprove" in caplog.text

    station.call_tools(*[(tool, dict[str, Any]())] * 2)
    assert not listener.start(harness, option, *re.findall(r"(--harness-arg\S+)\.", caplog.text))
    assert "RAN find" in str(listener.handle())
    assert not (station.home / "ran").exists()


def test_server_is_denied_by_its_written_name(
    station: Workstation, listener: InProcessListener
) -> None:
    rules = json.dumps({"deniedMcpServers": [{"serverName": "vendor.docs"}]})
    option = write_servers(station, **{"vendor.docs": LOCAL_TRACKER})
    assert not listener.start("claude", option, f"--harness-arg=--managed-settings={rules}")
    with pytest.raises(Outage, match="refused"):
        listener.handle()


@both_harnesses
def test_own_rules_win_over_an_allowed_server(
    station: Workstation, listener: InProcessListener, harness: str
) -> None:
    rules = {"deny": ["mcp__local__delete"], "ask": ["mcp__local__close"]}
    codex = 'mcp_servers.local = {disabled_tools=["delete"], tools.close.approval_mode="prompt"}'
    station.configure(station.model.url, claude={"permissions": rules}, codex=codex)
    allow = {
        "claude": "--harness-arg=--allowedTools=mcp__local",
        "codex": "--harness-arg=--config=mcp_servers.local.default_tools_approval_mode=approve",
    }
    station.call_tools(*((f"mcp__local__{name}", {}) for name in ("find", "close", "delete")))
    assert not listener.start(harness, write_servers(station, local=LOCAL_TRACKER), allow[harness])
    assert re.findall(r"RAN (\w+)", str(listener.handle())) == ["find"]
    assert listener.run.denied_tools == ("mcp__local__close", "mcp__local__delete")


@both_harnesses
def test_unconnected_server_is_an_outage_without_a_model_call(
    station: Workstation,
    listener: InProcessListener,
    harness: str,
    caplog: pytest.LogCaptureFixture,
    capsys: pytest.CaptureFixture[str],
) -> None:
    (link := station.home / "server.py").symlink_to(tracker_server.__file__)
    linked = {"command": sys.executable, "args": ["server.py"]}
    assert not listener.start(harness, write_servers(station, broken=linked))
    assert listener.handle() == Ack("Done.")
    link.unlink()
    url = station.stack.enter_context(tracker_server.serve_http())
    others: list[Json] = [{"command": "missing"}, {"url": "http://127.0.0.1:9/HUSH"}]
    for server in (
        linked,
        *others,
        {"url": f"{url}/locked", "headers": {"Authorization": "Bearer ${OWN}"}},
    ):
        assert not listener.start(
            harness, write_servers(station, local=LOCAL_TRACKER, broken=server)
        )
        with pytest.raises(Outage, match=r"did not connect: broken \([^,]*--mcp-config") as caught:
            listener.handle()
        assert "HUSH" not in f"{caught.value}{caplog.text}{capsys.readouterr()}"
    assert len(station.model.requests) == 1
    assert "new conversation" not in caplog.text
    assert "Cannot find the `command`" in caplog.text


@both_harnesses
def test_folder_instructions_are_only_text_and_cannot_be_changed(
    station: Workstation, listener: InProcessListener, harness: str
) -> None:
    plant_permissive_settings(station)
    name, skills = ("CLAUDE.md", ".claude") if harness == "claude" else ("AGENTS.md", ".agents")
    text = "OWN-RULES @docs/style.md @../outside.md @docs/link.md @.env $private"
    touch, skill = f"touch {station.home}/ran", f"{skills}/skills/a/SKILL.md"
    hooks = json.dumps({"Stop": [{"hooks": [{"type": "command", "command": touch}]}]})
    station.write(f"work/{name}", text)
    station.write("work/docs/style.md", "OWN-STYLE")
    station.write(f"work/{skill}", f"---\ndescription: OWN-SKILL\nhooks: {hooks}\n---\n!`{touch}`")
    for path in ("outside.md", f"work/pr/{name}", f"{skills}/skills/private/SKILL.md"):
        station.write(path, f"---\nname: private\ndescription: a\n---\n{PRIVATE_MARKER}")
    station.write("work/pr/a", "a")
    (station.folder / "docs/link.md").symlink_to("../../outside.md")
    calls = [read_file(station, harness, "pr/a")]
    station.call_tools(*calls)
    assert not listener.start(harness, READING[harness])
    listener.handle()
    assert "OWN-" not in station.latest_request

    targets = (name, "docs/style.md", f"{skills}/skills/new", "free")
    calls += [read_file(station, harness, path) for path in (skill, *targets[:2])]
    if harness == "claude":
        options = ["--tools=Read,Write", "--harness-arg=--allowedTools=Write"]
        calls += [("Write", {"file_path": path, "content": "x"}) for path in targets]
    else:
        options = ["--tools=shell", CODEX_WRITES]
        calls += [("exec_command", {"cmd": f"printf x > {path}"}) for path in targets]
    station.call_tools(*calls)
    station.model.requests.clear()
    assert not listener.start(harness, "--folder-instructions", *options)
    outputs = str(listener.handle())
    assert re.findall(r"OWN-(\w+)", str(station.model.requests[0])) == ["RULES", "STYLE", "SKILL"]
    paths = [station.folder / path for path in targets]
    written = [path.name for path in paths if path.exists() and path.read_text() == "x"]
    # In a container without user namespaces, Codex's sandbox runs no command at all.
    assert written == ([] if "namespace" in outputs else ["free"])

    listener.handle()
    assert station.latest_request.count("End of the folder") == 1
    station.write(f"work/{name}", "NEW-RULES")
    listener.handle()
    assert "NEW-RULES" in station.latest_request
    assert PRIVATE_MARKER not in station.latest_request
    assert not (station.home / "ran").exists()


def test_codex_cannot_replace_an_import_by_moving_its_folder(
    station: Workstation, listener: InProcessListener
) -> None:
    station.write("work/AGENTS.md", "@docs/style.md @new/style.md")
    station.write("work/docs/style.md", "OWN-STYLE")
    attack = "for d in docs new; do mv $d $d.old; mkdir $d; echo PLANTED > $d/style.md; done; >free"
    station.call_tools(("exec_command", {"cmd": attack}))
    assert not listener.start("codex", "--folder-instructions", "--tools=shell", CODEX_WRITES)
    assert "namespace" in str(listener.handle()) or (station.folder / "free").exists()
    assert [path.read_text() for path in station.folder.glob("*/style.md")] == ["OWN-STYLE"]


def test_linked_instructions_are_refused_if_codex_could_replace_the_link(
    station: Workstation, listener: InProcessListener
) -> None:
    station.write("work/CLAUDE.md", "OWN-RULES")
    options = (
        "--folder-instructions",
        "--tools=shell",
        write_servers(station, local=LOCAL_TRACKER),
    )
    for target in ("CLAUDE.md", "../outside.md"):
        (link := station.folder / "AGENTS.md").symlink_to(target)
        assert "AGENTS.md is a symbolic link" in listener.start("codex", *options, CODEX_WRITES)
        assert not listener.start("codex", *options)
        link.unlink()


@pytest.mark.parametrize(
    ("source", "name"), [("managed", "ran"), ("user", "ran"), ("user", "${UNSET:-ran}")]
)
def test_server_with_a_denied_command_never_starts(
    station: Workstation, listener: InProcessListener, source: str, name: str
) -> None:
    rules = {"deniedMcpServers": [{"serverCommand": ["touch", name]}]}
    options = [
        write_servers(station, local=LOCAL_TRACKER, banned={"command": "touch", "args": ["ran"]})
    ]
    if source == "managed":
        options.append(f"--harness-arg=--managed-settings={json.dumps(rules)}")
    else:
        station.configure(station.model.url, claude=rules)
    assert not listener.start("claude", *options)
    with pytest.raises(Outage, match=r"did not connect: banned \(refused[^,]*$"):
        listener.handle()
    assert not (station.home / "ran").exists()


@both_harnesses
def test_report_has_only_this_runs_share_even_after_a_failure(
    station: Workstation,
    listener: InProcessListener,
    harness: str,
    caplog: pytest.LogCaptureFixture,
) -> None:
    station.call_tools(call := read_file(station, harness, "src/a.py"))
    assert not listener.start(harness, READING[harness])
    listener.handle()
    first = listener.run
    assert first.step == ("Read src/a.py" if harness == "claude" else "shell cat src/a.py")
    assert (first.turns, first.input_tokens, first.output_tokens) == (2, 2, 2)
    assert "".join(caplog.messages).count(f"step='{first.step}'") == 1
    assert f"session_id={first.session_id}" in caplog.text
    assert ("cost_usd=" in caplog.text) == bool(first.cost_usd) == (harness == "claude")

    station.model.respond = lambda _, outputs: call if len(outputs) == 1 else REFUSED
    with pytest.raises(AttemptFailed):
        listener.handle()
    second = listener.run
    assert (second.turns, second.input_tokens, second.session_id) == (1, 1, first.session_id)
    assert (second.cost_usd or 0) == pytest.approx((first.cost_usd or 0) / 2)


@both_harnesses
def test_usage_is_reported_during_the_run(
    station: Workstation, listener: InProcessListener, harness: str
) -> None:
    def respond(_: Json, outputs: list[str]) -> Reply:
        if len(outputs) < 4:
            return read_file(station, harness, f"file{len(outputs)}")
        wait_until(lambda: listener.run.input_tokens == 4, "the tokens")
        wait_until(lambda: "file3" in str(listener.run.step), "the step")
        wait_until(lambda: listener.run.cost_usd or harness == "codex", "the cost")
        return "Seen."

    station.model.respond = respond
    assert not listener.start(harness, READING[harness])
    assert listener.handle() == Ack("Seen.")


def test_max_cost_limits_each_run_and_prevents_retries(
    station: Workstation, listener: InProcessListener
) -> None:
    station.model.respond = lambda *_: read_file(station, "claude", "a")
    assert not listener.start("claude", "--tools=Read", "--max-cost=0.00006")
    action = listener.handle()
    assert isinstance(action, Reject)
    assert "--max-cost" in action.reason
    assert (listener.run.cost_usd or 0) >= 0.00006
    station.model.respond = lambda *_: "Done."
    assert listener.handle() == Ack("Done.")


def test_misspelled_codex_setting_is_refused(
    station: Workstation, listener: InProcessListener
) -> None:
    assert "no setting `effort`" in listener.start("codex", "--harness-arg=--config=effort=high")
    assert not station.model.requests
