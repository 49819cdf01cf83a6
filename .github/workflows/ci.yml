name: CI

on:
  pull_request:
  push:
    branches: [main]
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: 0
  # Debug information costs build time and space in the caches.
  CARGO_PROFILE_DEV_DEBUG: "false"
  # Lints and the expected compiler diagnostics depend on the version.
  RUSTUP_TOOLCHAIN: 1.95.0

jobs:
  xtask:
    name: cargo xtask ${{ matrix.command }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        command: [test, ci, demo, release-check]
    steps:
      - uses: actions/checkout@v5
        with:
          # The deploy tests and the semver check build the latest release from history.
          fetch-depth: 0
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: Swatinem/rust-cache@v2
        with:
          # Each command builds its own set of features.
          key: ${{ matrix.command }}
          # Pull requests use the caches of main, so that they don't evict them.
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - uses: mamba-org/setup-micromamba@v2
      - run: cargo xtask ${{ matrix.command }}
