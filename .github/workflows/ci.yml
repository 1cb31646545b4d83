# Prepares a machine, and leaves all checks to .ci/run.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-deny@0.19
      - name: Make room for the builds
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - name: Let ordinary users create user namespaces, which Ubuntu restricts
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      # The tests install Debian's packages, and need root for namespaces, mounts and a systemd of
      # their own. Nodes keep their data in /dev/shm, which Docker would make small and noexec.
      - name: Run .ci/run on Debian
        run: |
          docker run --rm --init --privileged --tmpfs /dev/shm:exec,size=4g \
            --volume "$PWD:/src" --workdir /src \
            --volume "$(command -v cargo-deny):/usr/local/bin/cargo-deny:ro" \
            rust:1.100-bookworm sh -ec '
              git config --global safe.directory /src
              rustup component add clippy rustfmt
              .ci/run'
