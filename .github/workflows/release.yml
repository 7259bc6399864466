# A tag like v1.2.3 publishes that version: the image, the chart and the Debian packages. docs/design/releasing.md tells how to make a release.
name: Release
on:
  push:
    tags: ["v*"]

permissions:
  contents: write
  packages: write

env:
  FOLDER: target/dist

jobs:
  suites:
    permissions:
      contents: read
    uses: ./.github/workflows/suite.yml
    with:
      name: ci
      arguments: ci --all

  release:
    needs: suites
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - name: Build for amd64 and arm64
        run: >-
          docker run --rm --privileged --volume "$PWD:/rollcall" --workdir /rollcall
          --env SOURCE_URL="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
          rust:1.95-bookworm packaging/release "$FOLDER"
      - name: Publish the image and the chart
        env:
          TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          packaging/publish "$FOLDER" "ghcr.io/${GITHUB_REPOSITORY_OWNER,,}"
      - name: Publish the Debian packages
        env:
          GH_TOKEN: ${{ github.token }}
        run: >-
          gh release create "$GITHUB_REF_NAME" --verify-tag
          --notes "[What has changed]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md)"
          "$FOLDER"/*.deb "$FOLDER"/*.json "$FOLDER"/SHA256SUMS
