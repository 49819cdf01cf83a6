# These checks can fail without any commit here. A new major version of a dependency can break README's program or leave
# its metrics empty, and a fresh seed of the simulation can find a fault.
name: Daily

on:
  schedule:
    - cron: "17 5 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: 0
  # The newest dependencies can require the newest compiler.
  RUSTUP_TOOLCHAIN: stable

jobs:
  readme:
    name: README's program, metrics and test, and the newest rusqlite
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          # The program depends on this checkout by git URL.
          fetch-depth: 0
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: cargo xtask release-check --only install --only sqlite

  seeds:
    name: 20,000 fresh seeds of the simulation
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: cargo xtask seeds

  advisories:
    name: Security advisories, and yanked or unmaintained crates
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          # Without `--workspace`, only the library's dependencies are checked.
          arguments: --workspace --all-features
          command: check advisories
