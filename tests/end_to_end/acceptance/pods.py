"""Run the pods of the Kubernetes manifest as local processes, with a folder for each volume."""

from __future__ import annotations

import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import yaml

from tests.docs.pages import find_blocks
from tests.support.paths import ROOT
from tests.support.processes import Process
from tests.support.serving import LiveServer, RestanteProcess, inherit_environment, scratch

MANIFEST = ROOT / "deploy/kubernetes/restante.yaml"
OBJECTS = {item["kind"]: item for item in yaml.safe_load(MANIFEST.read_text())["items"]}
SERVERS = OBJECTS["StatefulSet"]["spec"]
SERVER_POD = SERVERS["template"]["spec"]
(SERVER,) = SERVER_POD["containers"]
RESTORE_POD = OBJECTS["CronJob"]["spec"]["jobTemplate"]["spec"]["template"]["spec"]
IMAGE_FOLDERS = {"RESTANTE_INSTANCE": "/var/lib/restante", "XDG_RUNTIME_DIR": "/tmp"}  # noqa: S108 - A path in the image.
"""The folders that the image writes to, by the variable that moves each."""


def find_guide_command(verb: str) -> str:
    """Return the guides' first `kubectl` command with this verb."""
    deploy = find_blocks("Run on Kubernetes", "sh", page="customize-a-deployment")
    restore = find_blocks("Restore MySQL or MariaDB", "sh", page="upgrade-and-back-up")
    text = "\n".join([*deploy, *restore])
    lines = text.replace("\\\n", "").splitlines()
    return next(line for line in lines if line.startswith(f"kubectl {verb} "))


class Pod:
    """A pod's volumes. Claimed volumes are in `storage`, where they outlast the pod."""

    def __init__(
        self, spec: Mapping[str, Any], storage: Path, secret: Mapping[str, str], name: str
    ) -> None:
        self.spec = spec
        self.folder = Path(tempfile.mkdtemp(dir=scratch()))
        claims = [claim["metadata"]["name"] for claim in SERVERS["volumeClaimTemplates"]]
        self.volumes = {claim: storage / f"{claim}-{name}" for claim in claims}
        for volume in spec["volumes"]:
            claim = volume.get("persistentVolumeClaim")
            folder = storage / claim["claimName"] if claim else self.folder / volume["name"]
            self.volumes[volume["name"]] = folder
            if "secret" in volume:
                _write_secret(folder, secret, volume["secret"]["defaultMode"])
        for folder in self.volumes.values():
            folder.mkdir(exist_ok=True)
            folder.chmod(0o2777)  # This is the mode of an emptyDir with an fsGroup.

    def start(self, container: Mapping[str, Any], args: Sequence[str] = ()) -> Process:
        """Start a container's command, or other arguments with the container's environment."""
        variables = IMAGE_FOLDERS | {entry["name"]: entry["value"] for entry in container["env"]}
        local = {name: self._localize(container, value) for name, value in variables.items()}
        args = args or container["args"]
        log = self.folder / f"{container['name']}-{args[0]}.log"
        return RestanteProcess(args, log=log, env=inherit_environment() | local)

    def migrate(self) -> Process:
        """Start the init container."""
        (container,) = self.spec["initContainers"]
        return self.start(container)

    def _localize(self, container: Mapping[str, Any], value: str) -> str:
        for mount in container["volumeMounts"]:
            if Path(value).is_relative_to(mount["mountPath"]):
                relative = Path(value).relative_to(mount["mountPath"])
                return str(self.volumes[mount["name"]] / relative)
        assert not value.startswith("/"), f"{value} is not on a volume."
        return value


def _write_secret(folder: Path, secret: Mapping[str, str], mode: int) -> None:
    """Write each key as a symbolic link to a file, as the kubelet does."""
    (folder / "..data").mkdir(parents=True)
    for key, value in secret.items():
        (folder / key).symlink_to(f"..data/{key}")
        (folder / key).write_text(value)
        (folder / key).chmod(mode)


class Replica(LiveServer):
    """A pod's server, which listens on a loopback port instead of the pod's address."""

    def __init__(self, pod: Pod, database_url: str) -> None:
        self.pod = pod
        super().__init__(database_url, log=pod.folder / "restante-serve.log")

    def _start(self) -> Process:
        local = {"::": "127.0.0.1", str(SERVER["ports"][0]["containerPort"]): str(self.port)}
        return self.pod.start(SERVER, [local.get(word, word) for word in SERVER["args"]])

    def probe(self, kind: str) -> int:
        """Return a probe's status. Like the kubelet, it sends the pod's address as the host."""
        request = SERVER[f"{kind}Probe"]["httpGet"]
        (port,) = (p["containerPort"] for p in SERVER["ports"] if p["name"] == request["port"])
        return self.client.get(request["path"], headers={"Host": f"10.0.0.7:{port}"}).status_code
