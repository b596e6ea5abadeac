#!/bin/sh
# Resolve pyproject.toml and sdk/python/pyproject.toml into two hashed lock files that cover every
# Python version and platform. uv is installed temporarily for this; pip installs the lock files.
# Set LOCK_ARGS="--upgrade" to upgrade all packages, or LOCK_ARGS="--upgrade-package flask" for one.
set -eu

cd "$(dirname "$0")/.."
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
sh scripts/bootstrap.sh runtime
.venv/bin/python -m pip install --quiet --disable-pip-version-check --target "$scratch" 'uv==0.13.9'

compile() {
    # shellcheck disable=SC2086 # LOCK_ARGS is a list of words
    "$scratch/bin/uv" pip compile --quiet pyproject.toml sdk/python/pyproject.toml --extra server --extra outbox \
        --group build --universal --python-version 3.11 --generate-hashes --no-header ${LOCK_ARGS:-} "$@"
}

compile --group dev -o requirements-dev.lock
compile -c requirements-dev.lock -o requirements.lock  # Use the same versions in both files.
