# Attaches the files of packaging/build-release to a draft release. A maintainer publishes the draft.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  checks:
    uses: ./.github/workflows/ci.yml

  packages:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # The binary needs a glibc at least as new as this one.
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup component add llvm-tools
      - run: cargo install --locked cargo-deb@3.8.0
      - run: packaging/build-release "$GITHUB_REF_NAME" dist packages
      - uses: actions/upload-artifact@v7
        with:
          name: packages-${{ matrix.runner }}
          path: dist

  images:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: packaging/build-release "$GITHUB_REF_NAME" dist images
      - uses: actions/upload-artifact@v7
        with:
          name: images-${{ matrix.runner }}
          path: dist

  draft:
    needs: [checks, packages, images]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          path: dist
          pattern: "{packages,images}-*"
          merge-multiple: true
      - run: packaging/build-release "$GITHUB_REF_NAME" dist chart checksums
      - run: gh release create "$GITHUB_REF_NAME" dist/* --draft --verify-tag --generate-notes
        env:
          GH_TOKEN: ${{ github.token }}
