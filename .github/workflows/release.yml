# Builds and publishes a release for each tag vX.Y.Z, once the variable CAIRN_REGISTRY is set (CONTRIBUTING.md).
name: release
on:
  push:
    tags: ["v[0-9]*"]
permissions:
  contents: write
  packages: write
jobs:
  release:
    if: vars.CAIRN_REGISTRY != ''
    runs-on: ubuntu-latest
    # Debian 12 with rustup. The image's tools, and the oldest glibc that the packages run with, are that release's.
    container: rust:1-bookworm
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: actions/setup-go@v5
        with: {go-version: stable, cache: false}
      - name: Build and push
        env:
          REGISTRY: ${{ vars.CAIRN_REGISTRY }}
          CAIRN_REGISTRY_USER: ${{ secrets.CAIRN_REGISTRY_USER || github.actor }}
          CAIRN_REGISTRY_PASSWORD: ${{ secrets.CAIRN_REGISTRY_PASSWORD || github.token }}
        run: |
          git config --global --add safe.directory "$PWD"
          cargo xtask release --version "${GITHUB_REF_NAME#v}" --output target/published --push "$REGISTRY" \
            --downloads "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME"
      - name: Publish the files
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          apt-get update && apt-get install --no-install-recommends -y gh
          case "$GITHUB_REF_NAME" in *-*) early=true ;; *) early=false ;; esac
          gh release create "$GITHUB_REF_NAME" --prerelease="$early" \
            --notes-file "target/published/cairn_${GITHUB_REF_NAME#v}_notes.md" target/published/*
