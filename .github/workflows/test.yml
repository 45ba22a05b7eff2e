# Runs the linters and the quick tests.  .ci/run has the slow ones too.
name: test

on: [push, pull_request]

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04  # not the latest, whose packages change under an old commit
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.14"]
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0  # tests run the code of earlier releases
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      # GitHub sets CI=true, with which a skipped test fails the run.
      - name: Install the programs that the quick tests need
        run: |
          sudo apt-get update
          sudo apt-get install --yes --no-install-recommends etcd-server etcd-client
          sudo systemctl stop etcd
      - run: make test PYTHON=python3
