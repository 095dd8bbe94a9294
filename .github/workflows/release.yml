name: release
on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the tests run the earlier releases
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - name: the tag is the version
        run: |
          version=$(sed -n 's/^__version__.* = "\(.*\)"$/\1/p' pyraft/__init__.py)
          test "$GITHUB_REF_NAME" = "v$version" || { echo "the tag $GITHUB_REF_NAME is not v$version"; exit 1; }
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache-dependency-path: rafttest/etcd/go.sum
      - run: sudo apt-get update && sudo apt-get install --yes --no-install-recommends wine wine64
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/run
      - run: .ci/windows
      - uses: actions/upload-pages-artifact@v5
        with:
          path: build/site
          retention-days: 30 # the default of one day is too short for a late approval

  required:
    needs: test
    runs-on: ubuntu-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
      # PyPI refuses the compiled wheel of `make dist`, which is tagged linux_x86_64. This builds it as manylinux.
      - uses: pypa/cibuildwheel@v4.3.5
        env:
          CIBW_BUILD: cp311-*
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - run: make dist
      - run: rm dist/*-linux_x86_64.whl && mv wheelhouse/*.whl dist
      - uses: actions/upload-artifact@v7
        with:
          name: dist-required
          path: dist

  optional:
    needs: test
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, ubuntu-24.04-arm, macos-latest]
        python: [cp311, cp312, cp313, cp314, cp315]
        exclude:
          - { os: ubuntu-latest, python: cp311 }
    runs-on: ${{ matrix.os }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
      - uses: pypa/cibuildwheel@v4.3.5
        env:
          CIBW_BUILD: ${{ matrix.python }}-*
      - uses: actions/upload-artifact@v7
        with:
          name: dist-${{ matrix.os }}-${{ matrix.python }}
          path: wheelhouse/*.whl

  publish:
    # Waits for the optional wheels, and publishes without those that failed.
    needs: [required, optional]
    if: ${{ !cancelled() && needs.required.result == 'success' }}
    runs-on: ubuntu-latest
    environment: release
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          pattern: dist-*
          path: dist
          merge-multiple: true
      - uses: pypa/gh-action-pypi-publish@release/v1

  site:
    needs: publish
    if: ${{ !cancelled() && needs.publish.result == 'success' }}
    runs-on: ubuntu-latest
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    permissions:
      pages: write
      id-token: write
    steps:
      - id: deployment
        uses: actions/deploy-pages@v5
