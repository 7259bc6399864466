# The long form of every suite.
name: Nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  suite:
    name: ${{ matrix.suite }}
    strategy:
      fail-fast: false
      matrix:
        suite:
          - lint
          - docs
          - test
          - clients
          - browser
          - openapi
          - interop
          - forwarding
          - packaging
          - helm
          - recovery
          - alerts
          - chaos
          - fuzz
          - budget
          - upgrade
          - benchmarks
    uses: ./.github/workflows/suite.yml
    with:
      suite: ${{ matrix.suite }}
      long: true
