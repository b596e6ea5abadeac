name: Nightly

on:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  all-tests:
    uses: ./.github/workflows/ci.yml
    with:
      all-tests: true
