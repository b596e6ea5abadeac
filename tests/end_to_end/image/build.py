"""Build the container image with buildah, on base images that are made from Debian's packages.

No image registry is needed. The stand-ins have the names that the Dockerfile and the Compose file
use, so neither file is changed for the test.
"""

from __future__ import annotations

import re
from pathlib import Path

import yaml

from tests.support.paths import ROOT
from tests.support.programs import debian
from tests.support.programs.unavailable import run

DOCKERFILE = ROOT / "deploy" / "docker" / "Dockerfile"
COMPOSE_FILE = DOCKERFILE.with_name("compose.yaml")
SUITE = "trixie"
CERTIFICATES = "/etc/ssl/certs/ca-certificates.crt"

# It handles the variables of the Compose file, as the entry point of the official image does.
DATABASE_ENTRYPOINT = """#!/bin/sh
set -e
cat > /run/init.sql <<END
CREATE DATABASE IF NOT EXISTS $MYSQL_DATABASE;
CREATE USER IF NOT EXISTS $MYSQL_USER IDENTIFIED BY '$MYSQL_PASSWORD';
GRANT ALL ON $MYSQL_DATABASE.* TO $MYSQL_USER;
END
install -d -o mysql /run/mysqld
exec mariadbd --user=mysql --bind-address=0.0.0.0 --skip-name-resolve --init-file=/run/init.sql "$@"
"""
CADDY_ENTRYPOINT = """#!/bin/sh
XDG_DATA_HOME=/data exec caddy run --config /etc/caddy/Caddyfile --adapter caddyfile
"""


class Buildah:
    """Runs buildah with its storage in a scratch folder."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def __call__(self, *words: str | Path) -> str:
        storage = [f"--root={self.folder}/storage", f"--runroot={self.folder}/run"]
        command = ["buildah", *storage, "--storage-driver=vfs", *words]
        return run(command, failing=f"running buildah {words[0]}").strip()

    def create_debian_container(self, name: str, *packages: str) -> str:
        """Return a working container with a minimal Debian system, which is cached between runs."""
        archive = debian.cache() / f"image-{name}-{SUITE}.tar"
        if not archive.exists():
            draft, include = self.folder / archive.name, f"--include={','.join(packages)}"
            command = ["mmdebstrap", "--variant=minbase", include, SUITE, draft, debian.mirror()]
            run(command, failing=f"creating the stand-in image for {name}")
            archive.parent.mkdir(parents=True, exist_ok=True)
            run(["mv", draft, archive], failing="caching the stand-in image")
        container = self("from", "scratch")
        self("add", container, archive, "/")
        self("config", "--env=PATH=/usr/local/bin:/usr/sbin:/usr/bin", container)
        return container


def build_images(folder: Path) -> None:
    """Write restante.tar, database.tar and caddy.tar to `folder`, for `docker load`."""
    buildah = Buildah(folder)
    (base_name,) = set(re.findall(r"^FROM (\S+)", DOCKERFILE.read_text(), re.MULTILINE))
    assert base_name == f"python:3.13-slim-{SUITE}", "Update SUITE and its Python version."
    base = buildah.create_debian_container(
        "python", "python3-venv", "python-is-python3", "ca-certificates", "netbase", "tzdata"
    )
    buildah("commit", "--rm", "--format=docker", base, f"docker.io/library/{base_name}")
    buildah(
        "build",
        "--isolation=chroot",
        "--format=docker",
        "--pull-never",
        f"--volume={CERTIFICATES}:{CERTIFICATES}:ro",  # pip may be behind a proxy with a private CA.
        f"--ignorefile={DOCKERFILE}.dockerignore",
        f"--file={DOCKERFILE}",
        f"--tag=docker-archive:{folder}/restante.tar:restante:latest",
        ROOT,
    )

    # One file system serves both of the other images.
    services = buildah.create_debian_container(
        "services", "mariadb-server", "mariadb-client-compat", "caddy"
    )
    for service, file, script in (
        ("database", COMPOSE_FILE.with_name("compose.mysql.yaml"), DATABASE_ENTRYPOINT),
        ("caddy", COMPOSE_FILE, CADDY_ENTRYPOINT),
    ):
        entrypoint = folder / "entrypoint"
        entrypoint.write_text(script)
        buildah("copy", "--chmod=755", services, entrypoint, "/entrypoint")
        buildah("config", '--entrypoint=["/entrypoint"]', services)
        name = yaml.safe_load(file.read_text())["services"][service]["image"]
        archive = f"docker-archive:{folder}/{service}.tar:{name}"
        buildah("commit", "--format=docker", services, archive)
