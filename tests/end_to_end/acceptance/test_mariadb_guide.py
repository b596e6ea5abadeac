"""Follow "Deploy on MariaDB" on a new Debian system, in a container with its own systemd.

The container has no network. Its packages are downloaded beforehand, and the certificate comes from
Caddy's own certificate authority.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import psutil
import pytest

from tests.docs.pages import find_blocks
from tests.support.paths import ROOT
from tests.support.processes import Process
from tests.support.programs.unavailable import run, skip_if_unavailable
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.large_download(reason="installs Debian, MariaDB and Caddy"),
    pytest.mark.timeout(1200),
    pytest.mark.skipif(
        os.geteuid() != 0 or not all(map(shutil.which, ("debootstrap", "systemd-nspawn"))),
        reason="It needs root, and the packages debootstrap and systemd-container.",
    ),
]

HOST = "restante.localhost"
ENVIRONMENT = {
    "PATH": "/usr/local/bin:/usr/sbin:/usr/bin",
    "HOME": "/root",
    "DEBIAN_FRONTEND": "noninteractive",
    "PIP_NO_INDEX": "1",
    "PIP_FIND_LINKS": "/wheels",
}
WAIT_FOR_SERVER = (
    f"curl -fsSk --retry 60 --retry-delay 1 --retry-all-errors https://{HOST}/oauth/jwks.json"
)
TRUST_CADDY = """
cp /var/lib/caddy/.local/share/caddy/pki/authorities/local/root.crt /usr/local/share/ca-certificates
update-ca-certificates
"""
INSTALL_SDK = "/opt/restante/bin/pip install ./sdk/python"
PUBLISH = "(. ~/shop.env && /opt/restante/bin/restante-agent publish --to worker --type order {})"
RECEIVE = "(. ~/worker.env && /opt/restante/bin/restante-agent listen --print --until-empty)"
ADD_PRIVATE_CA = """
install -m 644 /usr/local/share/ca-certificates/root.crt /etc/restante/ca.pem
echo RESTANTE_EGRESS_CA_FILE=/etc/restante/ca.pem >> /etc/restante/restante.env
systemctl restart restante
"""
EMPTY_DATABASE = """
systemctl stop restante
mariadb -e 'DROP DATABASE restante; CREATE DATABASE restante'
BACKUP=$(ls /var/backups/restante/*.sql)
"""


def read_commands(heading: str, page: str = "customize-a-deployment") -> str:
    commands = find_blocks(heading, "sh", page=page)[0]
    return commands.replace("PUBLIC_HOST=restante.example.com", f"PUBLIC_HOST={HOST}")


def create_system(root: Path) -> None:
    """Create a minimal Debian system that has a clone, and the guide's packages in its caches."""
    prepare = partial(run, failing="preparing a Debian system")
    base = "--include=systemd-sysv,dbus,ca-certificates,curl"
    prepare(["debootstrap", "--variant=minbase", base, "bookworm", root])
    (root / "etc/hosts").write_text(f"{Path('/etc/hosts').read_text()}\n127.0.0.1 {HOST}\n")
    install = read_commands("Install the server").splitlines()[1]
    prepare(["chroot", root, "sh", "-c", f"{install} --download-only"])
    download = [sys.executable, "-m", "pip", "download", "--python-version=3.11", "--no-deps"]
    prepare([*download, "-r", ROOT / "requirements.lock", "-d", root / "wheels"])
    for name in prepare(["git", "-C", ROOT, "ls-files"]).splitlines():
        copy = root / "root/restante" / name
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, copy)


class Container:
    """A running system."""

    def __init__(self, init_pid: int) -> None:
        self._enter = ["nsenter", "--all", f"--target={init_pid}"]

    def run(self, *commands: str, status: int = 0) -> str:
        """Run commands as root in the clone, check their exit status, and return their output."""
        result = subprocess.run(
            [*self._enter, "bash", "-euc", "\n".join(["cd ~/restante", *commands])],
            env=ENVIRONMENT,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        assert result.returncode == status, result.stdout
        return result.stdout


@contextmanager
def boot(root: Path, log: Path) -> Iterator[Container]:
    options = ["--register=no", "--keep-unit", "--private-network", "--link-journal=no"]
    process = Process(["systemd-nspawn", "--boot", *options, "-D", root], log=log)
    try:
        wait_until(lambda: "Multi-User System" in process.tail(), "the boot", timeout_seconds=120)
        (init,) = psutil.Process(process.pid).children()
        yield Container(init.pid)
    finally:
        process.stop()


@pytest.fixture
def root(tmp_path: Path) -> Iterator[Path]:
    folder = tmp_path / "systems" / "debian"
    folder.parent.mkdir()
    skip_if_unavailable(partial(create_system, folder))
    yield folder
    shutil.rmtree(folder.parent)


def check_failed_backup(server: Container) -> None:
    """Run the daily dump on a disk that is too small for it."""
    server.run("mount -t tmpfs -o size=16k tmpfs /var/backups/restante")
    server.run("! /etc/cron.daily/restante-backup")
    assert not server.run("ls -A /var/backups/restante", "umount /var/backups/restante")


def check_failed_upgrade(server: Container) -> None:
    """Install a release whose migration fails. The active one must stay as it is."""
    describe = "readlink /opt/restante/bin; ls /opt/restante/releases"
    before, broken = server.run(describe), "migrations/versions/9999_broken.py"
    server.run(f"echo 'raise SystemExit(1)' > {broken}", "deploy/systemd/install.sh", status=1)
    assert server.run(f"rm {broken}", describe) == before
    server.run("systemctl restart restante", WAIT_FOR_SERVER)


def test_guide_leads_to_a_server_that_survives_an_upgrade_a_reboot_and_its_loss(
    root: Path, tmp_path: Path
) -> None:
    new_root = root.with_name("new-debian")
    subprocess.run(["cp", "--archive", root, new_root], check=True)
    with boot(root, tmp_path / "first-boot.log") as server:
        assert "host name" in server.run(f"deploy/systemd/install.sh https://{HOST}", status=1)
        server.run(read_commands("Install the server"), read_commands("Turn on HTTPS"))
        server.run(WAIT_FOR_SERVER, TRUST_CADDY)
        link = server.run(read_commands("Create the first admin")).split()[-1]
        assert "Sign in to" in server.run(f"curl -fsS {link}")
        server.run(read_commands("Create an agent and a service"))
        report = server.run(read_commands("Check the server"))
        assert "Self-test passed" in report
        assert "WARNING" not in report
        server.run(INSTALL_SDK, PUBLISH, read_commands("Back up"))
        assert not server.run("find ~/*.env /etc/restante/* /var/backups/restante -perm /077")

        assert "another host name" in server.run("deploy/systemd/install.sh other", status=1)
        check_failed_backup(server)
        check_failed_upgrade(server)
        server.run(ADD_PRIVATE_CA, "deploy/systemd/install.sh", WAIT_FOR_SERVER)
        assert len(server.run("ls /opt/restante/releases").split()) == 1
        server.run(EMPTY_DATABASE, read_commands("Restore MySQL or MariaDB", "upgrade-and-back-up"))

    (dump,) = (root / "var/backups/restante").glob("*.sql")
    shutil.copy(dump, new_root / "root/restante.sql")
    shutil.copy(root / "root/worker.env", new_root / "root")
    shutil.copytree(root / "etc/restante", new_root / "root/restante-settings")
    with boot(new_root, tmp_path / "new-server.log") as server:
        restore = "deploy/systemd/install.sh --restore"
        assert "settings folder" in server.run(f"{restore} ~/restante.sql", status=1)
        report = server.run(read_commands("Restore with the install script", "upgrade-and-back-up"))
        assert "WARNING  maintenance" not in report
        server.run(WAIT_FOR_SERVER, TRUST_CADDY)
        assert "order from shop" in server.run(INSTALL_SDK, RECEIVE)
        cut_off = "head -c -100 ~/restante.sql > ~/cut.sql"
        assert "not a complete dump" in server.run(cut_off, f"{restore} ~/cut.sql", status=1)
        assert "Saved the present database" in server.run(f"{restore} ~/restante.sql")

    with boot(root, tmp_path / "second-boot.log") as server:
        assert "order from shop" in server.run(WAIT_FOR_SERVER, INSTALL_SDK, RECEIVE)
        server.run("echo 'A=b&c $d' >> /etc/restante/restante.env", "restante agent list")
        add_export = "echo 'export A=b' >> /etc/restante/restante.env"
        assert "without export" in server.run(add_export, "restante agent list", status=1)
