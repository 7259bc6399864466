# Runs `cargo xtask` with the given arguments. ci.yml and nightly.yml call this.
name: Suite
on:
  workflow_call:
    inputs:
      name:
        type: string
        required: true
      arguments:
        type: string
        required: true

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ contains(inputs.arguments, '--long') && 300 || 90 }}
    # The suites install Debian 12 packages. Namespaces and mounts need the privileges.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --shm-size 1g --ulimit nofile=262144:262144
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          # `ci` compares with its base commit, and the long upgrade builds an old one.
          fetch-depth: 0
      - name: Install Python, Clippy and rustfmt
        run: |
          git config --system --add safe.directory "$PWD"
          apt-get update
          apt-get install --yes --no-install-recommends python3-venv zstd
          rustup component add clippy rustfmt
      - uses: actions/setup-node@49933ea5288caeca8642d1e84afbd3f7d6820020 # v4.4.0
        with:
          node-version: 20
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          init-shell: none
      - uses: Swatinem/rust-cache@779680da715d629ac1d338a641029a2f4372abb5 # v2.8.2
        with:
          # `ci --all` builds every dependency of the short forms, and `benchmarks` those of the long forms.
          shared-key: ${{ contains(inputs.arguments, '--long') && 'long' || 'short' }}
          save-if: ${{ inputs.arguments == 'ci --all' || inputs.arguments == 'benchmarks --long' }}
      - name: Run the suite
        shell: bash
        env:
          ARGUMENTS: ${{ inputs.arguments }}
        run: |
          read -ra arguments <<<"$ARGUMENTS"
          cargo xtask "${arguments[@]}"
      - if: ${{ !cancelled() }}
        uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
        with:
          name: logs-${{ inputs.name }}
          path: target/xtask/logs
          overwrite: true
