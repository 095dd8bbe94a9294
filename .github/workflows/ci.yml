name: ci
on:
  push:
    branches: [main]
  pull_request:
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
      - run: sudo apt-get update && sudo apt-get install --yes valgrind
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache-dependency-path: rafttest/etcd/go.sum
      - run: .ci/run
      - uses: mamba-org/setup-micromamba@v2
        if: github.event_name == 'schedule'
      - run: .ci/extended
        if: github.event_name == 'schedule'

  interpreters:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest, windows-latest]
        python: ["3.11", "3.12", "3.13", "3.14", "3.15"]
        compile: ["0", "1"]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: python -m pip install .
        env:
          PYRAFT_COMPILE: ${{ matrix.compile }}
      - run: python -m pip install --constraint requirements-dev.txt -r requirements.txt hypothesis pytest setuptools
      - name: the core's tests and the traces, away from the source
        run: |
          mkdir ../away
          cp -r tests examples benchmarks docs README.md CHANGELOG.md pyproject.toml requirements*.txt ../away
          cd ../away
          python -m pyraft
          python -m rafttest replay tests/traces
          python -m pytest tests/core tests/raftpb tests/rafttest/trace/test_project_traces.py
