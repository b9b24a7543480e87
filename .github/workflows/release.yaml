name: Release

on:
  push:
    tags: ["**"]
  # A rehearsal, which builds the packages and publishes nothing.
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test.yaml

  packages:
    runs-on: ubuntu-24.04
    # The training runs a lab, which needs the same as the tests.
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
      - uses: mamba-org/setup-micromamba@v3
      - run: git config --global --add safe.directory "$PWD"
      - run: deploy/install-packages binutils curl dpkg-dev mmdebstrap qemu-user rpm xz-utils
      - run: cargo xtask dist --pgo
      # Without micromamba, dist only warns, and builds for the container's architecture and glibc.
      - run: ls target/dist/*arm64*
      - uses: actions/upload-artifact@v7
        with:
          name: packages
          path: target/dist
          if-no-files-found: error

  # A job of its own, so that no build script runs with a token that can write.
  attach:
    needs: [test, packages]
    if: github.event_name == 'push'
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    env:
      GH_REPO: ${{ github.repository }}
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: packages
      - run: |
          gh release view "$GITHUB_REF_NAME" || gh release create "$GITHUB_REF_NAME" --verify-tag --draft --notes "See CHANGELOG.md."
          gh release upload "$GITHUB_REF_NAME" --clobber ./*
