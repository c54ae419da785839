name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    env:
      # Nightly, and for the tag of a release.
      MODE: ${{ (github.event_name == 'schedule' || github.ref_type == 'tag') && 'full' || '' }}
    # .ci/run installs Debian's packages. Its tests create namespaces, mounts and cgroups.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade tests build the released commits.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 20
          package-manager-cache: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$PWD"
      - run: rustup component add clippy rustfmt
      # The tools and the released binaries. These files pin their versions.
      - uses: actions/cache@v5
        with:
          path: ~/.cache/raftline-ci
          key: >-
            tools-${{ env.MODE }}-${{ hashFiles('.github/workflows/ci.yml', '.ci/install', '.ci/packaging',
            '.ci/release-checks', 'tests/compat/install.sh', 'tests/*/requirements.txt', 'tests/*/package.json',
            'tests/compat/go/go.*', 'tests/compat/java/pom.xml') }}
      # The compiled dependencies. A cache cannot change once it is saved, and `full` builds more.
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ env.MODE }}
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: .ci/run "$MODE"

  # An hour of new seeds nightly, and 10,000 for the tag of a release.
  simulation:
    if: github.event_name == 'schedule' || github.ref_type == 'tag'
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container: rust:1.95-bookworm
    env:
      AMOUNT: ${{ github.ref_type == 'tag' && '--seeds=10000' || '--minutes=60' }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo simulate --first "$(shuf -i 1000-1000000000 -n 1)" "$AMOUNT"
