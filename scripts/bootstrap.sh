#!/bin/sh
# Find Python 3.11 or newer, and run bootstrap.py with this script's arguments.
# Each candidate is executed, because version managers can leave broken shims on PATH.
set -eu

here=$(dirname "$0")

for candidate in ${PYTHON:-python3 python3.13 python3.12 python3.11 python3.14 python3.15 python}; do
    if "$candidate" -c 'import sys; sys.exit(sys.version_info < (3, 11))' >/dev/null 2>&1; then
        exec "$candidate" "$here/bootstrap.py" "$@"
    fi
done

if [ -n "${PYTHON:-}" ]; then
    echo "Restante needs Python 3.11 or newer, but PYTHON=$PYTHON is older or cannot be run." >&2
else
    found=$(python3 --version 2>/dev/null || echo "no python3")
    echo "Restante needs Python 3.11 or newer, but found $found on PATH." >&2
    echo "Install it (Debian, Ubuntu: apt install python3; macOS: brew install python), or pass its path: make PYTHON=/path/to/python3.11 ..." >&2
fi
exit 1
