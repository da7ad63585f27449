name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    name: ${{ matrix.target }}
    strategy:
      fail-fast: false
      matrix:
        # A change gets `make ci`. Each night, the long targets run beside it.
        target: >-
          ${{ fromJSON(github.event_name == 'schedule'
          && '["ci", "test-nightly", "test-system", "wheel", "test-systemd", "test-site"]'
          || '["ci"]') }}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ github.event_name == 'schedule' && 300 || 45 }}
    # .ci/run needs Debian, Python 3.15 and root. The tests create network namespaces, and leave orphans to init.
    container:
      image: python:3.15-slim-bookworm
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
          fetch-depth: 0  # the tests of a mixed cluster take the last release from the history
          persist-credentials: false
      # With it, .ci/run also installs the programs that Debian lacks.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: bash .ci/run ${{ matrix.target }}
