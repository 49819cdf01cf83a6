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
  RUSTUP_TOOLCHAIN: 1.100.1

jobs:
  xtask:
    name: cargo xtask ${{ matrix.command }}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ matrix.command == 'release-check' && 240 || 90 }}
    strategy:
      fail-fast: false
      matrix:
        command: [test, ci, demo, release-check]
        exclude:
          # `release-check` takes two hours without a cache, which is too long for a pull request.
          - command: ${{ github.event_name == 'pull_request' && 'release-check' || 'none' }}
    env:
      # Ubuntu 24.04 lets a browser start its sandbox only with an AppArmor profile, which the runner's Chromium lacks.
      IDEM_CHROMIUM: /usr/bin/google-chrome
    steps:
      - uses: actions/checkout@v5
        with:
          # The deploy tests and the semver check build the latest release from history.
          fetch-depth: 0
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      # A runner guarantees only 14 GB of free space, and `release-check` makes several builds.
      - run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
        if: matrix.command == 'release-check'
      - uses: Swatinem/rust-cache@v2
        with:
          # Each command builds its own set of features.
          key: ${{ matrix.command }}
          # Pull requests use the caches of main, so that they don't evict them.
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - uses: mamba-org/setup-micromamba@v2
      # Kafka runs on Java, the SQS emulator and the mixin on Python, and the DynamoDB emulator on Node.js.
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - uses: stCarolas/setup-maven@v5
        with:
          maven-version: 3.10.3
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: cargo xtask ${{ matrix.command }}

  ui:
    name: The macros' compile errors
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: cargo test --package macros --test ui

  macos:
    name: macOS
    runs-on: macos-15
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile minimal
      - run: brew install redis
      - run: cargo xtask test
      - run: cargo test --package idem-sqlite

  arm64:
    name: Linux on ARM64
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile minimal
      - run: cargo xtask test
      - run: cargo test --package idem-sqlite

  windows:
    name: Windows
    runs-on: windows-2025
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile minimal
      - run: cargo test --package idem-core
      - run: cargo test --package idem-sqlite --test sqlite conforms
      - run: cargo build --package idem-cli

  musl:
    name: 32-bit musl
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    # Debian has musl for i386, which the bundled SQLite needs.
    container: rust:1.100-bookworm
    env:
      CARGO_BUILD_TARGET: i686-unknown-linux-musl
      CC_i686_unknown_linux_musl: i386-linux-musl-gcc
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile minimal --target "$CARGO_BUILD_TARGET"
      - run: dpkg --add-architecture i386 && apt-get update
      - run: apt-get install --yes --no-install-recommends musl-dev:i386
      - run: cargo test --package idem-core
      - run: cargo test --package idem-sqlite --test sqlite conforms
