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
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the tests run the earlier releases
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      - name: the tag is the version
        run: |
          version=$(sed -n 's/^__version__.* = "\(.*\)"$/\1/p' pyraft/__init__.py)
          test "$GITHUB_REF_NAME" = "v$version" || { echo "the tag $GITHUB_REF_NAME is not v$version"; exit 1; }
      - uses: actions/setup-go@v5
        with:
          go-version: stable
          cache-dependency-path: rafttest/etcd/go.sum
      - run: .ci/run
      - uses: actions/upload-pages-artifact@v3
        with:
          path: build/site

  source:
    needs: test
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      - run: make dist
      # PyPI refuses a wheel that is tagged linux_x86_64, so the job `wheels` builds the compiled one again, as manylinux.
      - uses: actions/upload-artifact@v4
        with:
          name: dist-source
          path: |
            dist/*.tar.gz
            dist/*-py3-none-any.whl
          if-no-files-found: error

  wheels:
    needs: test
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, ubuntu-24.04-arm, macos-latest, windows-latest]
        python: [cp311, cp312, cp313, cp314, cp315]
    runs-on: ${{ matrix.os }}
    steps:
      - uses: actions/checkout@v4
      - id: build
        uses: pypa/cibuildwheel@v4.3.3
        # A release needs the wheel that `make dist` has tried. Any other is published only if it builds and passes.
        continue-on-error: ${{ matrix.os != 'ubuntu-latest' || matrix.python != 'cp311' }}
        timeout-minutes: 90
        env:
          CIBW_BUILD: ${{ matrix.python }}-*
      - uses: actions/upload-artifact@v4
        if: steps.build.outcome == 'success'
        with:
          name: dist-${{ matrix.os }}-${{ matrix.python }}
          path: wheelhouse/*.whl
          if-no-files-found: error

  publish:
    needs: [source, wheels]
    runs-on: ubuntu-latest
    environment: release
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          pattern: dist-*
          path: dist
          merge-multiple: true
      - uses: pypa/gh-action-pypi-publish@release/v1

  site:
    needs: publish
    runs-on: ubuntu-latest
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    permissions:
      pages: write
      id-token: write
    steps:
      - id: deployment
        uses: actions/deploy-pages@v4
