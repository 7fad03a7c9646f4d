# Runs .ci/run for each push and pull request.
name: test
on:
  push:
    branches: ["**"]
  pull_request:
permissions:
  contents: read
concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: true
jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    container:
      image: swift:6.3.1-bookworm
      # The tests make network namespaces, and leave orphaned processes to be reaped.
      # In a cgroup namespace of its own, LXD starts nothing after podman has run, and the reverse.
      # The test kernel keeps its memory in /dev/shm, and runs code from there.
      options: --privileged --init --cgroupns=host --tmpfs /dev/shm:exec
      # The storage of podman and Docker does not work on the job's overlay file system.
      volumes: [/tmp, "/lib/modules:/lib/modules:ro"]
    steps:
      - run: apt-get update && apt-get install -y make kmod
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/kernel/load-modules
      - run: .ci/run
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs-${{ matrix.runner }}
          path: |
            /var/cache/felt-ci/*/felt/.build/ci
            /var/cache/felt-ci/*/felt/.build/logs
          include-hidden-files: true
