name: Nightly

on:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # This runs `make ci` and then `make test-all`.
  all-tests:
    uses: ./.github/workflows/ci.yml
    with:
      all-tests: true
