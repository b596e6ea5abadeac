"""The JavaScript SDK inside real hosts, against a tenant that requires signatures."""

from __future__ import annotations

import json
import shlex
import shutil
import signal
from collections.abc import Iterator
from contextlib import AbstractContextManager, closing
from pathlib import Path

import pytest

from tests.docs.pages import blocks
from tests.end_to_end.hosts.javascript_project import Platform, Project
from tests.sdk.js.node_tests import NEWEST_NODE, NODE_VERSIONS, PACKAGE
from tests.support.paths import ROOT
from tests.support.processes import Process
from tests.support.programs import javascript_hosts
from tests.support.programs.unavailable import Unavailable, run, skip_if_unavailable
from tests.support.waiting import PATIENCE_SECONDS, wait_until

pytestmark = pytest.mark.slow
on_each_node = pytest.mark.parametrize("node_version", NODE_VERSIONS)
needs_large_hosts = pytest.mark.large_download(
    reason="Next.js and Wrangler take several hundred MB."
)


@pytest.fixture(scope="module")
def platform(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Platform]:
    with closing(Platform(tmp_path_factory.mktemp("served"))) as started:
        yield started


@pytest.fixture
def node_version() -> str:
    return NEWEST_NODE


@pytest.fixture
def project(platform: Platform, tmp_path: Path, node_version: str) -> Project:
    return Project(platform, tmp_path / "project", node_version)


@pytest.fixture
def read_only(tmp_path: Path) -> list[str]:
    """Return a command prefix that makes the root and the project read-only, even for root."""
    script = """
        mount -o bind,ro "$0" "$0" && mount -o remount,bind,ro / && cd "$PWD" &&
        test ! -w "$0" && exec "$@"
    """
    prefix = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, str(tmp_path)]
    try:
        run([*prefix, "true"], failing="mounting read-only")
    except Unavailable:  # A container may forbid mounts. Nobody can create these folders either.
        return ["env", "HOME=/dev/null/home", "TMPDIR=/dev/null/tmp"]
    return prefix


@pytest.fixture
def small_hosts(project: Project) -> None:
    project.link_packages(skip_if_unavailable(javascript_hosts.install_small))


def get_command(page: str, word: str) -> str:
    """Return the one shell command of a documentation page that contains a word."""
    commands = (block.text for block in blocks(ROOT / "docs" / page) if block.is_command)
    (command,) = (text for text in commands if word in text)
    return command


def test_thousand_unclosed_clients_leave_nothing_behind(project: Project) -> None:
    done = project.run("node", "--expose-gc", "many_clients.mjs")
    assert done.stderr == ""
    for name, counts in json.loads(done.stdout).items():
        assert max(counts) <= counts[0] + 2 < 50, (name, counts)
    assert not Path(project.variables["HOME"]).exists()


@on_each_node
def test_twenty_unclosed_workers_leave_nothing_behind(project: Project) -> None:
    done = project.run("node", "--expose-gc", "many_workers.mjs", "20")
    assert done.stderr == ""
    assert json.loads(done.stdout) == {"acked": 20, "openFiles": [], "signalHandlers": 0}
    assert Path(project.variables["HOME"]).exists()


@on_each_node
def test_worker_on_a_read_only_file_system_warns_once(
    project: Project, read_only: list[str]
) -> None:
    done = project.run(*read_only, "node", "--expose-gc", "many_workers.mjs", "1")
    assert json.loads(done.stdout)["acked"] == 1
    (warning,) = done.stderr.splitlines()
    assert "RESTANTE_STATE_DIR" in warning


@on_each_node
@pytest.mark.usefixtures("small_hosts")
def test_express_receives_and_publishes_on_a_read_only_file_system(
    project: Project, read_only: list[str]
) -> None:
    with project.serve(*read_only, "node", "express_receiver.mjs") as host:
        project.check_deliveries()
        assert host.stop() == -signal.SIGTERM
        assert host.tail() == ""


@pytest.mark.usefixtures("small_hosts")
def test_receiver_without_a_secret_loads_and_logs_why_it_refuses(project: Project) -> None:
    with project.serve("node", "express_receiver.mjs", with_secrets=False) as host:
        assert project.post("/hook") == 503
        assert "RESTANTE_CALLBACK_SECRET" in host.tail()


@pytest.mark.parametrize(
    ("stop_signal", "arguments", "status"),
    [
        pytest.param(signal.SIGTERM, [], -signal.SIGTERM, id="SIGTERM"),
        pytest.param(signal.SIGINT, [], -signal.SIGINT, id="SIGINT"),
        pytest.param(signal.SIGTERM, ["--signal-exit"], -signal.SIGTERM, id="a library listens"),
        pytest.param(signal.SIGTERM, ["--own-handler"], 7, id="the application exits by itself"),
    ],
)
@pytest.mark.usefixtures("small_hosts")
def test_express_with_a_worker_ends_after_the_handler_finishes(
    project: Project, stop_signal: signal.Signals, arguments: list[str], status: int
) -> None:
    with (
        project.agent.client() as client,
        project.serve("node", "express_worker.mjs", *arguments) as host,
    ):
        event_id = client.publish(project.agent.client_id, {}).event_id
        wait_until(lambda: "has started" in host.tail(), "the handler to start")
        host.signal(stop_signal)
        assert project.post("/finish") == 200
        assert host.popen.wait(PATIENCE_SECONDS) == status
        assert client.receipts.get(event_id).result == "finished"


@pytest.mark.usefixtures("small_hosts")
def test_functions_framework_receives_a_body_that_it_has_parsed(project: Project) -> None:
    options = ("--source=cloud_function.mjs", "--target=hook")
    with project.serve("node_modules/.bin/functions-framework", *options):
        project.check_deliveries()


@pytest.mark.usefixtures("small_hosts")
def test_documented_jest_command_runs_a_commonjs_test(project: Project) -> None:
    (project.folder / "package.json").write_text("{}")
    command = get_command("reference/javascript-sdk.md", "jest")
    assert "1 passed" in project.run("sh", "-c", command, with_secrets=False).stderr


def serve_in_workerd(project: Project, main: str) -> AbstractContextManager[Process]:
    """Have Wrangler bundle a program and run it in workerd."""
    project.link_packages(skip_if_unavailable(javascript_hosts.install_large))
    configuration = {
        "name": "receiver",
        "main": main,
        "minify": True,
        "keep_names": False,  # Most other bundlers rename classes too.
        "compatibility_date": "2026-12-01",
        "compatibility_flags": ["nodejs_compat"],
        "vars": project.secrets,
        "dev": {"ip": "127.0.0.1", "port": project.port},
    }
    (project.folder / "wrangler.json").write_text(json.dumps(configuration))
    project.variables |= {"WRANGLER_SEND_METRICS": "false", "CLOUDFLARE_CF_FETCH_ENABLED": "false"}
    return project.serve("node_modules/.bin/wrangler", "dev", with_secrets=False)


@needs_large_hosts
def test_cloudflare_worker_reads_its_variables_and_receives(project: Project) -> None:
    with serve_in_workerd(project, "cloudflare_worker.mjs") as host:
        assert project.post("/hook") == 401  # Wrangler listens before it has bundled the worker.
        project.check_deliveries()
        assert "ERROR" not in host.log.read_text()


@needs_large_hosts
def test_client_outlives_a_cloudflare_request_that_ends_early(project: Project) -> None:
    with serve_in_workerd(project, "cloudflare_publisher.mjs"):
        assert project.post("/abandon") == 200
        assert project.post("/publish") == 200


@needs_large_hosts
def test_errors_keep_their_names_in_a_minified_bundle(project: Project) -> None:
    with serve_in_workerd(project, "cloudflare_publisher.mjs") as host:
        assert project.post("/fail") == 200
        wait_until(lambda: "The error is" in host.tail(), "the log line")
        assert "The error is NotFound." in host.tail()


@needs_large_hosts
def test_next_js_installs_builds_without_secrets_receives_and_stops(project: Project) -> None:
    # Turbopack does not follow links out of the project, so it gets copies of the packages.
    packages = skip_if_unavailable(javascript_hosts.install_large).parent
    shutil.rmtree(project.folder / "node_modules")
    shutil.copytree(packages, project.folder, symlinks=True, dirs_exist_ok=True)
    project.variables |= {"NEXT_TELEMETRY_DISABLED": "1", "npm_config_offline": "true"}
    install = get_command("get-started/installation.md", "npm install")
    project.run("sh", "-c", install.replace("./sdk/js", shlex.quote(str(PACKAGE))))

    built = project.run("node_modules/.bin/next", "build", with_secrets=False)
    output = (built.stdout + built.stderr).lower()
    assert "turbopack" in output
    assert "warning" not in output, output
    assert "restante-agent" not in output, output

    with project.serve("node_modules/.bin/next", "start") as host:
        assert project.post("/hook") == 401  # Next.js listens before it has loaded the route.
        project.check_deliveries()
        assert host.stop() != -signal.SIGKILL
