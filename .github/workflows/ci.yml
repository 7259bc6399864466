# The same checks as .ci/run, the chart in a kind cluster, `cargo test` on arm64, and a build on macOS.
name: CI
on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  changes:
    uses: ./.github/workflows/suite.yml
    with:
      name: ci
      arguments: ci --base ${{ github.event.pull_request.base.sha || github.event.before }}

  kind:
    uses: ./.github/workflows/kind.yml
    with:
      group: short

  # The image and the packages are published for arm64 too.
  arm64:
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 60
    container:
      image: rust:1.95-bookworm
      options: --init --shm-size 1g --ulimit nofile=262144:262144
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: git config --system --add safe.directory "$PWD"
      - uses: actions/setup-node@49933ea5288caeca8642d1e84afbd3f7d6820020 # v4.4.0
        with:
          node-version: 20
      - uses: Swatinem/rust-cache@779680da715d629ac1d338a641029a2f4372abb5 # v2.8.2
      - run: cargo test --locked

  macos:
    runs-on: macos-15
    timeout-minutes: 45
    env:
      RUSTUP_TOOLCHAIN: "1.95"
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: Swatinem/rust-cache@779680da715d629ac1d338a641029a2f4372abb5 # v2.8.2
      - run: cargo build --locked -p rollcall
