name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      all-tests:
        description: Also run the tests that opt out of CI, and those on older MySQL versions and OceanBase.
        type: boolean
        default: false

permissions:
  contents: read

concurrency:
  group: ci-${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  lint:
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

      - run: make lint lint-js

  # Each test runs in exactly one of these jobs. See tests/support/tiers.py.
  test:
    strategy:
      fail-fast: false
      matrix:
        target: ${{ fromJSON(inputs.all-tests && '["test-integration", "test-rest"]' || '["test-integration"]') }}
        shard: [sqlite, mariadb, mysql, postgresql, other]
        include:
          - target: test
    runs-on: ubuntu-latest
    timeout-minutes: ${{ matrix.target == 'test-rest' && 180 || 45 }}
    # The tests download the proxies from the machine's Debian mirror, and install MariaDB,
    # Chromium and jq with apt. That needs Debian and root, which the Ubuntu runner does not provide.
    container:
      image: python:3.11-bookworm
      # --init reaps the orphans of processes that tests kill. Chromium needs more shared memory.
      # --privileged lets tests create network and mount namespaces, which Docker otherwise forbids.
      options: --init --shm-size=2g --privileged
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false

      - uses: ./.github/actions/test-tools

      - run: make "$TARGET" PYTEST_ARGS="${SHARD:+--shard=$SHARD}"
        env:
          TARGET: ${{ matrix.target }}
          SHARD: ${{ matrix.shard }}

  # The container image ships this Python. See deploy/docker/Dockerfile.
  image-python:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    container:
      image: python:3.13-trixie
      options: --init
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false

      - run: make test

  other-databases:
    if: ${{ inputs.all-tests }}
    strategy:
      fail-fast: false
      matrix:
        target: [test-older-mysql, test-oceanbase]
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container:
      image: python:3.11-bookworm
      options: --init --shm-size=2g --privileged
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false

      - uses: ./.github/actions/test-tools

      - run: make "$TARGET"
        env:
          TARGET: ${{ matrix.target }}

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
