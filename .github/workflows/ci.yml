name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"  # each night, `make test-nightly` follows the usual run

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ github.event_name == 'schedule' && 300 || 45 }}
    # .ci/run needs Debian and root. The tests create network namespaces, and leave orphans to init.
    container:
      image: debian:12
      options: --privileged --init
    steps:
      # Without git, the next step would download only the files.
      - name: Install git
        run: |
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends ca-certificates git procps
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0  # the tests of mixed releases take the earlier releases from the history
          persist-credentials: false
      # With it, .ci/run also tests the newest Python.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: bash .ci/run
      # .ci/run has installed the programs and built the environments. As there, the network has only loopback.
      - name: Nightly tests
        if: ${{ !cancelled() && github.event_name == 'schedule' }}
        env:
          SERFD_INTEROP: required
        run: unshare --net sh -c 'ip link set lo up && exec make test-nightly PYTHON=/usr/bin/python3'
