"""Measure the CPU time, memory and log output of `listen --harness` while it has nothing to do."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, suppress

import psutil

from bench.harness.clients import Agent, HTTPClient, generate_payloads
from bench.harness.scenario import Context, Outcome, Result, Target
from bench.harness.servers import STARTUP_WORK_SECONDS, RestanteServer
from testkit.processes import Process
from testkit.waiting import wait_until
from tests.support.mcp_clients import launch
from tests.support.scripted_model import Model, serve_model, usage_limit

HARNESSES = {"claude": launch.install_claude_code, "codex": launch.install_codex}
BOUNDS = {"cpu_percent": 0.5, "rss_mib": 80, "log_lines": 1}


def run(context: Context) -> Outcome:
    server = context.servers[0]  # The kind of database does not affect a listener.
    folder, seconds = context.subfolder(server, "listener"), context.size(60, short=30)
    with ExitStack() as stack:
        model = stack.enter_context(serve_model(Model()))
        app = RestanteServer(server, "bench_listener", folder, require_signatures=True)
        stack.callback(app.close)
        agents = dict(zip(HARNESSES, app.create_agents(len(HARNESSES)), strict=True))
        listeners = {}
        for name, agent in agents.items():
            listeners[name] = _start_listener(name, app, agent, model)
            stack.callback(listeners[name].stop)

        def measure_after_event(log_text: str) -> Result:
            for name, agent in agents.items():
                with closing(HTTPClient(app.port, agent)) as client:
                    client.publish([next(generate_payloads(1))])
                _wait_for_log(listeners[name], log_text)
            time.sleep(STARTUP_WORK_SECONDS)
            return _measure(listeners, seconds)

        result = {"idle": measure_after_event("acked")}
        app.served.stop()
        result["server down"] = _measure(listeners, seconds)
        app.served.restart()
        model.respond = lambda *_: usage_limit(int(time.time()) + 3600)
        result["outage"] = measure_after_event("outage")
    return Outcome(result, list(check(result)))


def check(result: Result) -> Iterator[Target]:
    for state, listeners in result.items():
        for name, costs in listeners.items():
            for key, bound in BOUNDS.items():
                yield Target(f"{name} listener, {state}: {key}", costs[key], bound)


def _start_listener(harness: str, app: RestanteServer, agent: Agent, model: Model) -> Process:
    session = launch.Session(app.folder / harness, model.url, {})
    config = session.home / ".codex/config.toml"
    config.parent.mkdir(parents=True)
    config.write_text(launch.CODEX_CONFIG.format(url=model.url))
    env = session.environment(
        **launch.claude_code_variables(model.url),
        RESTANTE_URL=app.served.url,
        RESTANTE_CLIENT_ID=agent.id,
        RESTANTE_CLIENT_SECRET=agent.client_secret,
    )
    # Claude Code reports when a limit resets only if it has a subscription login.
    env["CLAUDE_CODE_OAUTH_TOKEN"] = env.pop("ANTHROPIC_AUTH_TOKEN")
    env["PATH"] = f"{HARNESSES[harness]().parent}:{env['PATH']}"
    return session.start([launch.SERVER, "listen", "--harness", harness, "--prompt", "Reply."], env)


def _wait_for_log(listener: Process, text: str) -> None:
    def is_logged() -> bool:
        _check_running(listener)
        return text in listener.tail().lower()

    wait_until(is_logged, f"{text!r} in {listener.log}", timeout_seconds=120)


def _measure(listeners: Mapping[str, Process], seconds: int) -> Result:
    """Return each listener's share of a core, highest memory use and number of new log lines."""
    samples = {name: [_read_usage(listener)] for name, listener in listeners.items()}
    for _ in range(seconds):
        time.sleep(1)
        for name, listener in listeners.items():
            samples[name].append(_read_usage(listener))
    return {
        name: {
            "cpu_percent": 100 * (usage[-1]["cpu_seconds"] - usage[0]["cpu_seconds"]) / seconds,
            "rss_mib": max(sample["rss_mib"] for sample in usage),
            "log_lines": usage[-1]["log_lines"] - usage[0]["log_lines"],
        }
        for name, usage in samples.items()
    }


def _read_usage(listener: Process) -> dict[str, float]:
    """Return the totals of a process tree. Its CPU time includes children that have exited."""
    _check_running(listener)
    usage = {"cpu_seconds": 0.0, "rss_mib": 0.0, "log_lines": listener.log.read_text().count("\n")}
    root = psutil.Process(listener.pid)
    for process in (root, *root.children(recursive=True)):
        with suppress(psutil.NoSuchProcess):
            cpu = process.cpu_times()
            usage["cpu_seconds"] += cpu.user + cpu.system + cpu.children_user + cpu.children_system
            usage["rss_mib"] += process.memory_info().rss / 2**20
    return usage


def _check_running(listener: Process) -> None:
    if not listener.is_running():
        raise RuntimeError(f"The listener exited:\n{listener.tail()}")
