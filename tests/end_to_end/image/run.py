"""Build the container image and check it in a private Docker engine: `make image-test`.

It needs root, and the Debian packages buildah, mmdebstrap, docker.io and iproute2.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.end_to_end.image.build import SUITE, build_images
from tests.support.programs import debian
from tests.support.programs.unavailable import Unavailable

PROGRAMS = ("buildah", "mmdebstrap", "docker", "dockerd", "ip", "unshare")


def main() -> int:
    if os.geteuid() or not all(map(shutil.which, PROGRAMS)):
        sys.exit("Run this as root, after `apt-get install buildah mmdebstrap docker.io iproute2`.")
    with tempfile.TemporaryDirectory(prefix="restante-image-") as folder:
        print("Building the image. This takes a few minutes.", flush=True)
        try:
            compose = debian.unpacked("docker-compose", "docker-compose", suite=SUITE)
            build_images(Path(folder))
        except Unavailable as error:
            sys.exit(str(error))
        # The engine gets its own network, mounts and processes. It cannot disturb another engine
        # on this machine, and everything that it starts ends with the checks.
        namespaces = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
        checks = [sys.executable, "-m", "tests.end_to_end.image.checks", folder, str(compose)]
        return subprocess.run([*namespaces, *checks], check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
