name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      all-tests:
        description: Also run `make test-all`.
        type: boolean
        default: false

permissions:
  contents: read

concurrency:
  group: ci-${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: ${{ inputs.all-tests && 300 || 45 }}
    # The tests download the proxies from the machine's Debian mirror, and install MariaDB,
    # Chromium and jq with apt. That needs Debian and root, which the Ubuntu runner does not provide.
    container:
      image: python:3.11-bookworm
      # --init reaps the orphans of processes that tests kill. Chromium needs more shared memory.
      options: --init --shm-size=2g
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false

      # This one runs npm and the tools. The SDK's tests also install the oldest and the newest
      # supported Node.js, which tests/support/programs/conda.py pins.
      - uses: actions/setup-node@249970729cb0ef3589644e2896645e5dc5ba9c38 # v6.5.0
        with:
          node-version: 20

      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          init-shell: none

      - name: Cache the test tools
        uses: actions/cache@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: ~/.cache/restante-tests
          # No restore-keys: the tests reuse any tool that they find, even an outdated one.
          key: test-tools-bookworm-${{ hashFiles('tests/fetch_tools.py', 'tests/support/programs/conda.py', 'tests/**/package-lock.json', 'tests/**/requirements*') }}

      # A separate step, so that `make test` finds MariaDB and a failed download is easy to spot.
      - name: Install the test tools
        run: make test-tools

      - name: Lint and test
        run: make ci

      - name: Run every test with coverage
        if: ${{ inputs.all-tests && !cancelled() }}
        run: make test-all

  # This is not part of `make ci`, because it queries the advisory databases of PyPI and npm.
  audit:
    runs-on: ubuntu-latest
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false

      - uses: actions/setup-python@ece7cb06caefa5fff74198d8649806c4678c61a1 # v6.3.0
        with:
          python-version: "3.11"

      - uses: actions/setup-node@249970729cb0ef3589644e2896645e5dc5ba9c38 # v6.5.0
        with:
          node-version: 20

      - name: Audit the locked and vendored dependencies
        run: make audit

  macos:
    runs-on: macos-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false

      - uses: actions/setup-python@ece7cb06caefa5fff74198d8649806c4678c61a1 # v6.3.0
        with:
          python-version: "3.13"

      - name: Install MariaDB
        run: brew install mariadb

      - name: Run the fast tests
        run: make test

      - name: Test the commands against a real server
        run: .venv/bin/python -m pytest --backends sqlite tests/sdk/python/cli tests/sdk/python/mcp/test_exit.py

  # The server does not run on Windows, so the SDKs are tested against fake servers.
  windows:
    runs-on: windows-latest
    timeout-minutes: 15
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false

      - uses: actions/setup-python@ece7cb06caefa5fff74198d8649806c4678c61a1 # v6.3.0
        with:
          python-version: "3.11"

      - uses: actions/setup-node@249970729cb0ef3589644e2896645e5dc5ba9c38 # v6.5.0
        with:
          node-version: 20

      - name: Test the Python SDK
        run: |
          python -m pip install --require-hashes -r requirements-dev.lock
          python -m pip install --no-deps --no-build-isolation ./sdk/python
          python -m pytest --noconftest tests/end_to_end/portability/test_sdk.py

      - name: Test the JavaScript SDK
        working-directory: tests/sdk/js/cases
        run: |
          mkdir node_modules
          cp -r ../../../../sdk/js node_modules/restante-agent
          PACKAGE_URL="file:///$(pwd -W)/node_modules/restante-agent/" \
            node --test {agent,ask,auth,client,stream,leases,settle,state,sync}.test.mjs
