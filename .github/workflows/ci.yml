name: ci
on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
  schedule:
    - cron: "17 3 * * 1"

permissions:
  contents: read

jobs:
  everything:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the releases, and the baseline of the instruction counts
      - run: sudo apt-get update && sudo apt-get install --yes --no-install-recommends valgrind libc6-dbg
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache-dependency-path: rafttest/etcd/go.sum
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/run

  list-extended:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 5
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      - uses: actions/checkout@v6
      - id: list
        run: echo "steps=$(.ci/extended --list | jq --raw-input --null-input --compact-output '[inputs]')" >>"$GITHUB_OUTPUT"

  extended:
    needs: list-extended
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.list-extended.outputs.steps) }}
    runs-on: ubuntu-latest
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the releases, and the baseline of the instruction counts
      - run: sudo apt-get update && sudo apt-get install --yes --no-install-recommends valgrind libc6-dbg wine wine64
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache-dependency-path: rafttest/etcd/go.sum
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/extended ${{ matrix.step }}

  interpreters:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest, windows-latest]
        python: ["3.11", "3.12", "3.13", "3.14", "3.15"]
        compile: ["0", "1"]
        exclude:
          - { os: windows-latest, compile: "1" } # Windows installs interpreted
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: python .ci/portable.py
        env:
          PYRAFT_COMPILE: ${{ matrix.compile }}
