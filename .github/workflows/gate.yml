# Runs the gate's default steps on every change, and all steps weekly or on demand, such as before a
# release. Changes are tested with pinned dependencies. The other runs install the newest versions
# to detect whether a new Ray release breaks the package.
name: gate

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  gate:
    name: ${{ matrix.half }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        half: >-
          ${{ fromJSON((github.event_name == 'push' || github.event_name == 'pull_request')
          && '["code"]' || '["code", "platforms"]') }}
    # The gate installs Debian packages and creates network namespaces as root.
    container:
      image: node:26-bookworm
      options: --privileged --init --shm-size 4g
    env:
      RAY_USAGE_STATS_ENABLED: "0"
      AWS_EC2_METADATA_DISABLED: "true"
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the tests extract earlier releases from the history
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Install Python, and let git read the checkout
        run: |
          micromamba create --quiet --yes --prefix /opt/python --override-channels \
            --channel conda-forge "python=$(cat .python-version)"
          echo /opt/python/bin >> "$GITHUB_PATH"
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run ${{ matrix.half }}
        env:
          NEWEST: ${{ github.event_name != 'push' && github.event_name != 'pull_request' && '1' || '' }}
      - name: Show the Ray version
        if: ${{ !cancelled() }}
        run: .venv/gate/newest/bin/pip show ray

  # The gate needs Linux, so macOS runs only the README's two commands.
  macos:
    runs-on: macos-15
    timeout-minutes: 30
    env:
      RAY_USAGE_STATS_ENABLED: "0"
      AWS_EC2_METADATA_DISABLED: "true"
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version
      - name: Keep Ray from probing cloud metadata addresses
        run: echo '{}' > ~/ray_bootstrap_config.yaml
      - run: python3 -m venv .venv && .venv/bin/pip install . && .venv/bin/paxos-ray demo
      - run: python3 -m venv .venv && .venv/bin/pip install '.[test]' && .venv/bin/pytest
