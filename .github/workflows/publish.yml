# Publishes one release.  CONTRIBUTING.md says what its owner must set up first.
name: publish

on:
  workflow_dispatch:
    inputs:
      commit:
        description: The release's commit, as docs/guides/upgrade.md lists it
        required: true

permissions: {}

jobs:
  build:
    runs-on: ubuntu-latest
    permissions:
      contents: read
    outputs:
      commit: ${{ steps.listed.outputs.commit }}
      version: ${{ steps.listed.outputs.version }}
    steps:
      - uses: actions/checkout@v5
        with:
          ref: ${{ github.event.repository.default_branch }}
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"  # the one-file kvdbctl must run on the oldest Python
      - id: listed
        name: Check that the default branch lists the commit as a release
        env:
          COMMIT: ${{ inputs.commit }}
        run: python3 scripts/listed_release.py "$COMMIT" >> "$GITHUB_OUTPUT"
      - name: Build
        env:
          RELEASE_COMMIT: ${{ steps.listed.outputs.commit }}
          REPOSITORY_URL: ${{ github.server_url }}/${{ github.repository }}
        run: git checkout --detach "$RELEASE_COMMIT" && make dist PYTHON=python3
      - uses: actions/upload-artifact@v5
        with:
          name: dist
          path: dist/
          if-no-files-found: error

  # PyPI refuses two identical pending publishers, so each distribution has its own environment.
  kvdb-raft:
    needs: build
    runs-on: ubuntu-latest
    environment: kvdb-raft
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v6
        with:
          name: dist
      - run: mkdir dist && mv kvdb_raft-* dist/
      - uses: pypa/gh-action-pypi-publish@release/v1

  kvdb-raft-client:
    needs: build
    runs-on: ubuntu-latest
    environment: kvdb-raft-client
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v6
        with:
          name: dist
      - run: mkdir dist && mv kvdb_raft_client-* dist/
      - uses: pypa/gh-action-pypi-publish@release/v1

  kvdbctl:
    needs: [build, kvdb-raft, kvdb-raft-client]
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v6
        with:
          name: dist
      - env:
          COMMIT: ${{ needs.build.outputs.commit }}
          VERSION: ${{ needs.build.outputs.version }}
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
        run: >-
          gh release create "v$VERSION" kvdbctl --target "$COMMIT" --title "kvdb $VERSION"
          --notes "See the [changelog]($GITHUB_SERVER_URL/$GH_REPO/blob/$COMMIT/CHANGELOG.md)."
