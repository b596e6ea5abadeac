name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 45
    # The tests download MySQL and the proxies from the machine's Debian mirror, and install MariaDB,
    # Chromium and jq with apt. That needs Debian and root, which the Ubuntu runner does not provide.
    container:
      image: python:3.11-bookworm
      # --init reaps the orphans of processes that tests kill. Chromium needs more shared memory.
      options: --init --shm-size=2g
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false

      - uses: actions/setup-node@v4
        with:
          node-version: 20

      - name: Cache the test tools
        uses: actions/cache@v4
        with:
          path: ~/.cache/restante-tests
          # No restore-keys: the tests reuse any tool that they find, even an outdated one.
          key: test-tools-bookworm-${{ hashFiles('tests/fetch_tools.py', 'tests/**/package-lock.json', 'tests/**/requirements*') }}

      # A separate step, so that `make test` finds MariaDB and a failed download is easy to spot.
      - name: Install the test tools
        run: make test-tools

      - name: Lint and test
        run: make ci
