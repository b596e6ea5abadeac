"""Run the image and the Compose file. `tests.end_to_end.image.run` starts this in private namespaces."""

from __future__ import annotations

import http.client
import json
import os
import resource
import shlex
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from tests.docs.pages import find_blocks
from tests.end_to_end.image.build import COMPOSE_FILE
from tests.support.paths import ROOT
from tests.support.programs import debian
from tests.support.waiting import wait_until

AGENT = Path(sys.executable).with_name("restante-agent")
URL = "http://127.0.0.1:8000"
LOCKED_DOWN = ("--read-only", "--cap-drop=ALL", "--security-opt=no-new-privileges")
PAGES = ("/sign-in", "/docs/how-to/deploy", "/api/docs", "/static/vendor/scalar-1.82.1.js")
STARTUP_SECONDS = 300


def run(*words: str | Path, status: int = 0) -> str:
    """Run a command and check its exit status. Return its output, or its errors if it must fail."""
    done = subprocess.run(words, capture_output=True, text=True, check=False, timeout=900)
    assert done.returncode == status, f"{words}: {done.returncode}\n{done.stdout}{done.stderr}"
    return (done.stderr if status else done.stdout).strip()


def inspect(container: str) -> dict[str, Any]:
    return dict(json.loads(run("docker", "inspect", container))[0]["State"])


def read_log(container: str) -> str:
    return subprocess.check_output(
        ["docker", "logs", container], stderr=subprocess.STDOUT, text=True
    )


def wait_until_healthy(container: str) -> None:
    def is_healthy() -> bool:
        state = inspect(container)
        assert state["Running"], read_log(container)
        return bool(state["Health"]["Status"] == "healthy")

    wait_until(is_healthy, "a healthy container", timeout_seconds=STARTUP_SECONDS)


def create_agent(container: str) -> None:
    """Create the agent `packer`, and put its credentials in the environment."""
    grants = [f"--grant=agent:main:{action}" for action in ("read", "claim", "publish")]
    restante = ("docker", "exec", container, "restante")
    created = json.loads(run(*restante, "agent", "create", "--name=packer", *grants, "--json"))
    os.environ["RESTANTE_CLIENT_ID"] = created["client_id"]
    os.environ["RESTANTE_CLIENT_SECRET"] = created["client_secret"]


def use_server(container: str) -> None:
    """Provision a tenant, then publish, claim and acknowledge an event through the published port."""
    restante = ("docker", "exec", container, "restante")
    run(*restante, "init", "--email=you@example.com", "--tenant=acme")
    create_agent(container)
    run(AGENT, "publish", "--to=packer", "--type=order", '{"order": 1042}')
    assert "1042" in run(AGENT, "listen", "--print", "--until-empty")
    assert "1042" not in run(AGENT, "listen", "--print", "--until-empty")
    for path in PAGES:
        connection = http.client.HTTPConnection("127.0.0.1", 8000, timeout=60)
        connection.request("GET", path)
        assert connection.getresponse().status == 200, path
        connection.close()
    assert json.loads(run(*restante, "doctor", "--json"))["self_test"] == "passed"


def stop(container: str) -> None:
    run("docker", "stop", "--time=60", container)
    assert inspect(container)["ExitCode"] == 0, read_log(container)
    assert "Traceback" not in read_log(container), read_log(container)


def serve_sqlite(*options: str) -> str:
    """Create the tables and start the image's default command. Return the healthy container."""
    options = (*LOCKED_DOWN, "--tmpfs=/tmp", *options)
    run("docker", "run", "--rm", *options, "restante", "db", "upgrade")
    container = run("docker", "run", "-d", "-p", "127.0.0.1:8000:8000", *options, "restante")
    wait_until_healthy(container)
    return container


def check_default_user() -> None:
    container = serve_sqlite("-v", "default:/var/lib/restante", "-e", f"RESTANTE_PUBLIC_URL={URL}")
    assert run("docker", "exec", container, "id", "-u") == "10001"
    use_server(container)
    stop(container)
    run("docker", "start", container)
    wait_until_healthy(container)
    assert "acme" in run("docker", "exec", container, "restante", "tenant", "list")
    stop(container)


def check_arbitrary_user_behind_proxies() -> None:
    variables = (
        "RESTANTE_PUBLIC_URL=https://restante.example.com",
        "RESTANTE_PORT=tcp://10.0.0.1:8000",
        "http_proxy=http://192.0.2.1:3128",
    )
    options = ["--user=1000650000", "-v", "other:/var/lib/restante"]
    container = serve_sqlite(*options, *(f"--env={variable}" for variable in variables))
    run("docker", "exec", container, "restante", "tenant", "create", "acme")
    stop(container)


def check_mistakes_get_one_line() -> None:
    for options, words in (
        ((), "RESTANTE_PUBLIC_URL is not set"),
        (("--user=4242:4242", "-e", f"RESTANTE_PUBLIC_URL={URL}"), "RESTANTE_INSTANCE"),
    ):
        (line,) = run("docker", "run", "--rm", *options, "restante", status=1).splitlines()
        assert words in line, line


def check_compose(program: Sequence[str], folder: Path) -> None:
    """Follow the deploy guide: start, back up, restore on a new server, and move to MySQL."""
    project = shutil.copytree(ROOT / "deploy", folder / "deploy") / "docker"
    files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    if 0 < files < 65536:
        print(f"Lowering the Compose file's limit on open files to this machine's {files}.")
        (project / "compose.yaml").write_text(COMPOSE_FILE.read_text().replace("65536", str(files)))

    def shell(text: str, cwd: Path = project) -> str:
        text = text.replace("docker compose", shlex.join(program)).replace(" --build", "")
        text = text.replace("restante.example.com", "localhost")
        return run("env", f"--chdir={cwd}", f"HOME={folder}", "sh", "-ec", text)

    def run_agent(*words: str) -> str:
        authority = folder / "root.crt"
        shell(f"docker compose cp caddy:/data/caddy/pki/authorities/local/root.crt {authority}")
        variables = ("RESTANTE_URL=https://localhost", f"RESTANTE_CA_FILE={authority}")
        return run("env", *variables, AGENT, *words)

    (start,) = find_blocks("Start the server", "sh")
    assert "https://localhost/sign-in/rstl_" in shell(start, folder)
    assert "rstl_" not in shell("docker compose logs")
    create_agent(shell("docker compose ps -q restante"))
    run_agent("publish", "--to=packer", "--type=order", '{"order": 1042}')
    (back_up,) = find_blocks("Manage the server", "sh")
    (restore,) = find_blocks("Restore with Docker Compose", "sh", page="upgrade-and-back-up")
    (move,) = find_blocks("Move to MySQL", "sh", page="customize-a-deployment")
    for commands in (back_up, "docker compose down --volumes", restore, move):
        shell(commands)
    assert "already set up.\nDatabase: mysql" in shell("docker compose run --rm init")
    assert "1042" in run_agent("listen", "--print", "--until-empty")
    assert "Self-test passed" in shell("docker compose exec restante restante doctor")
    shell("docker compose up -d --wait --force-recreate")
    assert "packer" in shell("docker compose exec restante restante agent list")
    stop(shell("docker compose ps -q restante"))
    shell("docker compose down --volumes")


def start_engine(folder: Path) -> subprocess.Popen[bytes]:
    run("ip", "link", "set", "lo", "up")
    run("mount", "-t", "tmpfs", "tmpfs", "/run")  # This hides the sockets of any other engine.
    os.environ["DOCKER_HOST"] = "unix:///run/docker.sock"
    (folder / "daemon.json").write_text("{}")
    options = [f"--data-root={folder}/docker", f"--config-file={folder}/daemon.json"]
    with (folder / "dockerd.log").open("w") as log:
        engine = subprocess.Popen(["dockerd", *options], stdout=log, stderr=log)

    def is_ready() -> bool:
        assert engine.poll() is None, (folder / "dockerd.log").read_text()
        return subprocess.run(["docker", "info"], capture_output=True, check=False).returncode == 0

    wait_until(is_ready, "the Docker engine", timeout_seconds=STARTUP_SECONDS)
    return engine


def main(folder: Path, compose_root: Path) -> None:
    os.environ.update(RESTANTE_URL=URL, RESTANTE_STATE_DIR=str(folder / "agent"))
    engine = start_engine(folder)
    try:
        for name in ("restante", "database", "caddy"):
            run("docker", "load", f"--input={folder}/{name}.tar")
        for check in (
            check_default_user,
            check_arbitrary_user_behind_proxies,
            check_mistakes_get_one_line,
        ):
            check()
            print(f"ok {check.__name__}", flush=True)
        check_compose(debian.command(compose_root, "docker-compose"), folder)
        print("ok check_compose")
    finally:
        engine.terminate()
        engine.wait(120)


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
