# Every suite, in its short and its long form.
name: Nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  suite:
    name: ${{ matrix.arguments }}
    strategy:
      fail-fast: false
      matrix:
        arguments:
          - ci --all
          - lint --long
          - docs --long
          - test --long
          - cluster --long
          - clients --long
          - storage --long
          - browser --long
          - openapi --long
          - interop --long
          - forwarding --long
          - packaging --long
          - helm --long
          - recovery --long
          - alerts --long
          - chaos --long
          - mutants --long
          - fuzz --long
          - budget --long
          - costs --long
          - upgrade --long
          - record --long
          - benchmarks --long
    uses: ./.github/workflows/suite.yml
    with:
      name: ${{ strategy.job-index }}
      arguments: ${{ matrix.arguments }}

  kind:
    strategy:
      fail-fast: false
      matrix:
        group: [chart, recovery]
        helm: [3.19.0, 4.2.0]
    uses: ./.github/workflows/kind.yml
    with:
      group: ${{ matrix.group }}
      helm: ${{ matrix.helm }}
