# Runs every long form, and the suites of real processes beside a CPU hog. The groups keep each job below GitHub's six hours.
name: nightly
on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:
permissions:
  contents: read
concurrency:
  group: nightly
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    strategy:
      fail-fast: false
      matrix:
        arguments:
          - --strict --long kube-upgrade kube-undo kube-teams kube-shared kube-salvage kube-lost kube-directories kube-defaults
          - --strict --long kube-pools kube-scale kube-velero kube-cloudnative-pg kube-throttled kube-examples
          - --strict --long kube-real-node kube-real-disks kube-outage
          - --strict --long kube-full
          - --strict --long kube-e2e
          - --strict --long kube-e2e-real-node
          - --strict --long kube-year
          - --strict --long kube-year-witness
          - --strict --long object-stores key-services mixed-large sleep copy-failovers freezes
          - --strict --long memory-pressure migrations nfs-failovers nfs-absence
          - --strict --long sim sim-takeovers mutants
          - --strict --long chaos lifecycle lifecycle-mutants
          - --all --stress
    steps:
      # The previous release is built from the history.
      - uses: actions/checkout@v4
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: actions/setup-go@v5
        with: {go-version: "1.27", cache: false}
      # Without it, Kubernetes is built from source in the newest supported version.
      - if: contains(matrix.arguments, 'object-stores')
        uses: mamba-org/setup-micromamba@v2
        with: {init-shell: none}
      - run: sudo modprobe nfsv4
      - run: .github/in-debian.sh --go cargo xtask test ${{ matrix.arguments }}
      - if: failure() || cancelled()
        uses: actions/upload-artifact@v4
        with: {name: "logs-${{ strategy.job-index }}", path: target/test-logs}
