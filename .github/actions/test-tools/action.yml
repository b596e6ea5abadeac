name: Install the test tools
description: Install the databases, the browser and the other programs of the tests. It needs Debian and root.

runs:
  using: composite
  steps:
    # The packaging tests run git as root, but the runner's user owns the checkout.
    - name: Let git use the checkout
      run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      shell: bash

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
      shell: bash
