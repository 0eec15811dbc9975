name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

env:
  # A host and a path. The image is REGISTRY/keyval, and the chart REGISTRY/charts/keyval. Other hosts than ghcr.io need the variable
  # REGISTRY_USER and the secret REGISTRY_PASSWORD.
  REGISTRY: ${{ vars.REGISTRY || format('ghcr.io/{0}', github.repository_owner) }}
  REGISTRY_USER: ${{ vars.REGISTRY_USER || github.actor }}

jobs:
  version:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - name: Check that the tag, the crates, the chart and the changelog agree
        run: |
          version=${GITHUB_REF_NAME#v}
          grep -Fx "version = \"$version\"" Cargo.toml
          grep -Fx "appVersion: \"$version\"" docker/kubernetes/chart/Chart.yaml
          grep -Fx "## $version" CHANGELOG.md

  test:
    needs: version
    uses: ./.github/workflows/ci.yml

  packages:
    needs: test
    runs-on: ubuntu-24.04
    # The packages must run with Debian 12's C library.
    container: rust:1.95-bookworm
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD"
      - run: rustup component add llvm-tools
      - run: make package PGO=1
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/package

  image:
    needs: test
    strategy:
      matrix:
        include:
          - {architecture: amd64, runner: ubuntu-24.04}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    # Each image is built on its own architecture, because profile-guided optimisation runs the binary.
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v4
      - name: Build and push the image of one architecture
        env:
          ARCHITECTURE: ${{ matrix.architecture }}
          PASSWORD: ${{ secrets.REGISTRY_PASSWORD || (startsWith(env.REGISTRY, 'ghcr.io/') && github.token) || '' }}
        run: |
          image=${REGISTRY,,}/keyval:${GITHUB_REF_NAME#v}-$ARCHITECTURE
          make image PGO=1 IMAGE="$image"
          docker login "${REGISTRY%%/*}" --username "$REGISTRY_USER" --password-stdin <<<"$PASSWORD"
          docker push "$image"

  publish:
    needs: image
    runs-on: ubuntu-24.04
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v4
      - uses: azure/setup-helm@v4
      - name: Log in
        env:
          PASSWORD: ${{ secrets.REGISTRY_PASSWORD || (startsWith(env.REGISTRY, 'ghcr.io/') && github.token) || '' }}
        run: |
          docker login "${REGISTRY%%/*}" --username "$REGISTRY_USER" --password-stdin <<<"$PASSWORD"
          helm registry login "${REGISTRY%%/*}" --username "$REGISTRY_USER" --password-stdin <<<"$PASSWORD"
      - name: Push the multi-architecture image
        run: |
          image=${REGISTRY,,}/keyval:${GITHUB_REF_NAME#v}
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
      - name: Push the chart, with that image as its default
        run: |
          sed -i "s|registry.example/keyval|${REGISTRY,,}/keyval|" docker/kubernetes/chart/values.yaml
          helm package docker/kubernetes/chart
          helm push "keyval-${GITHUB_REF_NAME#v}.tgz" "oci://${REGISTRY,,}/charts"

  draft:
    needs: [packages, publish]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: packages
          path: packages
      - name: Draft the release, with its section of the changelog
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          awk -v heading="## ${GITHUB_REF_NAME#v}" '/^## / { inside = $0 == heading; next } inside' CHANGELOG.md >notes.md
          gh release create "$GITHUB_REF_NAME" --draft --notes-file notes.md packages/*
