# Builds and tests a release for each tag, attaches its files, and pushes its image to the repository's registry.
# A run that is started by hand publishes nothing.
# `make rehearse-release` runs the steps of the job `build` on your own machine.
name: release
on:
  push:
    tags: ["v*"]
  workflow_dispatch:
permissions:
  contents: read
jobs:
  build:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    container:
      image: swift:6.3.1-bookworm
      # The package's test makes network namespaces.
      options: --privileged
      volumes: ["/lib/modules:/lib/modules:ro"]
    steps:
      - run: apt-get update && apt-get install -y make kmod
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/kernel/load-modules
      - run: make release
      - run: make check-libraries
      # podman's storage does not work on the job's overlay file system.
      - run: TMPDIR="$RUNNER_TEMP" make test-deb
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: .build/files
          if-no-files-found: error
  image:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: .build/files
      - run: >
          docker build --file Containerfile --tag localhost/felt
          --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" .
      - name: Create a cluster with the image, and resolve a container's name
        working-directory: Packaging/image
        run: |
          trap 'docker compose logs' EXIT
          docker compose run --rm host check
          docker compose up -d
          docker exec felt felt-setup create
          docker run --detach --network felt --name first --entrypoint sleep localhost/felt 300
          docker run --network felt --entrypoint timeout localhost/felt 30 \
              sh -c 'until getent hosts first.felt.internal; do sleep 1; done'
      - run: docker save localhost/felt | gzip >"felt-image_$(dpkg --print-architecture).tar.gz"
      - uses: actions/upload-artifact@v4
        with:
          name: image-${{ matrix.runner }}
          path: felt-image_*.tar.gz
          if-no-files-found: error
  publish:
    needs: image
    if: github.event_name == 'push'
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
          path: files
      - name: Push the image, and name it in compose.yaml and kube-felt.yaml
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for architecture in amd64 arm64; do
              docker load --input "files/felt-image_$architecture.tar.gz"
              docker tag localhost/felt "$image-$architecture"
              docker push "$image-$architecture"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
          rm files/felt-image_*
          sed "s|:-localhost/felt}|:-$image}|" Packaging/image/compose.yaml >files/compose.yaml
          grep -F "$image" files/compose.yaml
          sed "s|image: localhost/felt|image: $image|" Packaging/kubernetes/kube-felt.yaml >files/kube-felt.yaml
          grep -F "$image" files/kube-felt.yaml
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --generate-notes files/*
  pull:
    needs: publish
    runs-on: ubuntu-24.04
    permissions: {}
    steps:
      - name: Pull the image without logging in, as users do
        run: docker pull "ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}"
