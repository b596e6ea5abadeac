# See "Release a version" in docs/explanation/development.md.
name: Release

on:
  push:
    tags: ["v*"]

permissions: {}

concurrency:
  group: release-${{ github.ref }}

jobs:
  build:
    name: Build the packages
    runs-on: ubuntu-latest
    timeout-minutes: 15
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false

      - uses: actions/setup-python@ece7cb06caefa5fff74198d8649806c4678c61a1 # v6.3.0
        with:
          python-version: "3.11"

      - name: Check the tag and build
        run: TAG="$GITHUB_REF_NAME" REPOSITORY_URL="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" make dist

      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: dist
          path: dist/
          if-no-files-found: error

  test:
    name: Run all tests
    needs: build
    permissions:
      contents: read
    uses: ./.github/workflows/ci.yml # zizmor: ignore[self-repository] actionlint rejects "$/".
    with:
      all-tests: true

  verify:
    name: Test the packages on Python ${{ matrix.python }}
    needs: build
    runs-on: ubuntu-latest
    timeout-minutes: 30
    permissions:
      contents: read
    strategy:
      matrix:
        python: ["3.11", "3.15"]
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false

      - uses: actions/setup-python@ece7cb06caefa5fff74198d8649806c4678c61a1 # v6.3.0
        with:
          python-version: ${{ matrix.python }}

      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: dist
          path: dist

      - run: make dist-test

  draft:
    name: Draft the GitHub release
    needs: [test, verify]
    runs-on: ubuntu-latest
    timeout-minutes: 10
    permissions:
      contents: write # Creates the release.
    steps:
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: dist

      - name: Attach the packages
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          sha256sum restante* > SHA256SUMS
          gh release create "$GITHUB_REF_NAME" restante* SHA256SUMS --repo "$GITHUB_REPOSITORY" \
            --draft --verify-tag --title "Restante ${GITHUB_REF_NAME#v}" --notes-file notes.md

  # GitHub creates a missing environment without protection. So each publishing job also needs a
  # variable, which the owner sets after adding a required reviewer.
  pypi:
    name: Publish ${{ matrix.package }} to PyPI
    needs: draft
    if: vars.PUBLISH_TO_PYPI == 'true'
    runs-on: ubuntu-latest
    timeout-minutes: 10
    strategy:
      fail-fast: false
      matrix:
        package: [restante, restante-agent]
    # Two new projects on PyPI cannot have identical pending publishers.
    environment: pypi-${{ matrix.package }}
    permissions:
      id-token: write # Trusted publishing.
    steps:
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: dist

      - name: Select the package's files
        env:
          PACKAGE: ${{ matrix.package }}
        run: mkdir dist && mv "${PACKAGE//-/_}"-*.{whl,tar.gz} dist/

      - uses: pypa/gh-action-pypi-publish@ed0c53931b1dc9bd32cbe73a98c7f6766f8a527e # v1.13.0

  npm:
    name: Publish restante-agent to npm
    needs: draft
    if: vars.PUBLISH_TO_NPM == 'true'
    runs-on: ubuntu-latest
    timeout-minutes: 10
    environment: npm
    permissions:
      id-token: write # Trusted publishing and provenance.
    steps:
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: dist

      - uses: actions/setup-node@249970729cb0ef3589644e2896645e5dc5ba9c38 # v6.5.0
        with:
          node-version: 24 # Trusted publishing needs npm 11.5.1 or newer.
          package-manager-cache: false

      - run: npm publish ./restante-agent-*.tgz --provenance --access public
