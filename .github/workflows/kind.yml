# Runs a group of tests/helm/run.py in a kind cluster. The suites cannot start their own node on these runners, which have cgroup v2.
name: Kind
on:
  workflow_call:
    inputs:
      group:
        type: string
        required: true
      helm:
        type: string
        default: 4.2.0

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    defaults:
      run:
        # A login shell, which activates micromamba's environment.
        shell: bash -leo pipefail {0}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          environment-name: kind
          create-args: python=3.11 pip kubernetes-client=1.33.4 kubernetes-helm=${{ inputs.helm }}
      - run: pip install --no-deps --require-hashes --requirement tests/helm/requirements.txt
      - name: Build the image
        run: |
          docker run --rm --privileged --volume "$PWD:/rollcall" --workdir /rollcall rust:1.95-bookworm sh -ec '
            apt-get update
            apt-get install --yes --no-install-recommends buildah catatonit nodejs npm skopeo tzdata
            cargo build --locked --package rollcall
            tests/containers/images.sh target/debug/rollcall target/images'
      - name: Run the tests
        env:
          GROUP: ${{ inputs.group }}
          ROLLCALL_TEST_KUBECONFIG: ${{ runner.temp }}/kubeconfig
        run: |
          kind create cluster --image kindest/node:v1.33.4 --kubeconfig "$ROLLCALL_TEST_KUBECONFIG" --wait 5m
          kind load image-archive target/images/rollcall.tar
          python tests/helm/run.py "$GROUP"
