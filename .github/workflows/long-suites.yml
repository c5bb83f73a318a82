# Runs every suite of tests/suites.toml once a week, each in a job of its own.
# Not tried on GitHub: actionlint checks this file. ci.yml explains the container.
name: Long suites
on:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      suites: ${{ steps.list.outputs.suites }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - id: list
        run: echo "suites=$(python3 -I scripts/testlib/suites.py)" >> "$GITHUB_OUTPUT"
  suite:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.list.outputs.suites) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container:
      image: debian:12
      options: --privileged --init --cgroupns=host -v /tmp -v /var/lib/wherry -v /lib/modules:/lib/modules:ro
    steps:
      - run: apt-get update && apt-get install -y git curl bzip2 ca-certificates
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - run: ./scripts/test --weekly "$SUITE"
        env:
          SUITE: ${{ matrix.suite }}
