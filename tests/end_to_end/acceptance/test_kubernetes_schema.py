"""Send the Kubernetes manifest to a real API server. It has no nodes, so no pod starts."""

from __future__ import annotations

import json
import os
import secrets
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.end_to_end.acceptance.pods import MANIFEST, find_guide_command
from tests.support.paths import ROOT
from tests.support.ports import free_port
from tests.support.processes import Process
from tests.support.programs import conda
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.large_download(reason="needs the Kubernetes API server and etcd"),
    pytest.mark.timeout(600),
]

Shell = Callable[..., subprocess.CompletedProcess[str]]
STRICT = "--validate=strict --warnings-as-errors"


def start_api_server(stack: ExitStack, programs: Path, folder: Path) -> str:
    """Start etcd and the API server on loopback, and return an admin's `kubectl` options."""
    store, peer = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    port, token = free_port(), secrets.token_hex(16)
    (folder / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    subprocess.run(["openssl", "genrsa", "-out", folder / "accounts.key", "2048"], check=True)
    commands = {
        "etcd": f"""--listen-client-urls={store} --advertise-client-urls={store}
            --listen-peer-urls={peer}""",
        "kube-apiserver": f"""--etcd-servers={store} --bind-address=127.0.0.1 --secure-port={port}
            --advertise-address=192.0.2.1 --service-cluster-ip-range=10.0.0.0/24 --cert-dir=.
            --token-auth-file=tokens.csv --authorization-mode=RBAC
            --service-account-issuer=https://example.com --service-account-key-file=accounts.key
            --service-account-signing-key-file=accounts.key""",
    }
    for name, options in commands.items():
        argv = [str(programs / name), *options.split()]
        stack.callback(Process(argv, log=folder / f"{name}.log", cwd=folder).kill)
    return f"--server=https://127.0.0.1:{port} --token={token} --insecure-skip-tls-verify"


@pytest.fixture(scope="module")
def shell(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shell]:
    """Return a function that runs `kubectl` under the `restricted` Pod Security Standard."""
    programs = skip_if_unavailable(lambda: conda.install("kube-apiserver"))
    folder = tmp_path_factory.mktemp("kubernetes")
    env = {"PATH": f"{programs}:{os.environ['PATH']}", "HOME": str(folder)}
    with ExitStack() as stack:
        options = start_api_server(stack, programs, folder)

        def run(command: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
            argv = ["sh", "-c", f"{command} {options}"]
            return subprocess.run(
                argv, input=stdin, env=env, cwd=ROOT, capture_output=True, text=True, check=False
            )

        levels = " ".join(f"pod-security.kubernetes.io/{m}=restricted" for m in ("enforce", "warn"))
        for command in (
            "kubectl get --raw /readyz",
            f"kubectl label namespace default {levels}",
            "kubectl create serviceaccount default",
        ):
            _retry(run, command)
        yield run


def _retry(shell: Shell, command: str) -> None:
    wait_until(lambda: shell(command).returncode == 0, command, timeout_seconds=120)


def test_api_server_accepts_the_manifest_and_the_guides_commands(shell: Shell) -> None:
    for verb in ("create secret", "apply", "apply", "create job"):
        done = shell(f"{find_guide_command(verb)} {STRICT}")
        assert done.returncode == 0, done.stderr

    # Kubernetes validates a StatefulSet's pod completely only when it creates the pod.
    servers = json.loads(shell("kubectl get statefulset/restante -o json").stdout)["spec"]
    spec = servers["template"]["spec"]
    for name in (claim["metadata"]["name"] for claim in servers["volumeClaimTemplates"]):
        spec["volumes"].append({"name": name, "persistentVolumeClaim": {"claimName": name}})
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "restante-0"}, "spec": spec}
    done = shell(f"kubectl create -f - {STRICT}", json.dumps(pod))
    assert done.returncode == 0, done.stderr
    (secret,) = (volume["secret"] for volume in spec["volumes"] if "secret" in volume)
    assert secret["defaultMode"] == 0o440
    assert shell(f"kubectl get secret {secret['secretName']}").returncode == 0


@pytest.mark.parametrize(
    ("right", "wrong", "error"),
    [
        ("readinessProbe", "readinesProbe", "unknown field"),
        ("targetPort: http", "targetPort: 80000", "between 1 and 65535"),
        ("runAsNonRoot: true", "runAsNonRoot: false", "violate PodSecurity"),
    ],
)
def test_api_server_rejects_a_mistake(shell: Shell, right: str, wrong: str, error: str) -> None:
    manifest = MANIFEST.read_text().replace(right, wrong)
    done = shell(f"kubectl apply --dry-run=server -f - {STRICT}", manifest)
    assert done.returncode != 0
    assert error in done.stderr
