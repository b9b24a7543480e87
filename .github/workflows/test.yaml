name: Test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The script installs packages of Debian 12. Labs need the host's cgroups and modules, and no overlayfs below them.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --cgroupns=host
      volumes:
        - /lib/modules:/lib/modules:ro
        - /var/lib
        - /tmp
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v3
      - run: git config --global --add safe.directory "$PWD"
      - run: ./deploy/test --all
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: failed-labs
          path: /var/tmp/windlass-test.*
