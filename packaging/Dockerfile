# docker build -f packaging/Dockerfile --build-arg COMMIT=$(git rev-parse --short HEAD) -t rollcall:0.4.0 .
# docker run --read-only -v rollcall:/var/lib/rollcall -p 1883:1883 -p 8080:8080 -e ROLLCALL__HTTP__TOKEN=… rollcall:0.4.0
#
# For the machine's own architecture. `packaging/release` makes one image for amd64 and arm64; packaging/image gives it the last stage.

FROM rust:1.95-bookworm AS build
WORKDIR /rollcall
# For the live page, and for the SBOM.
RUN apt-get update && apt-get install -y --no-install-recommends nodejs npm python3
COPY . .
ARG COMMIT
RUN architecture=$(dpkg --print-architecture) \
  && program=$(ROLLCALL_COMMIT=$COMMIT packaging/program "$architecture") \
  && packaging/base "$architecture" /debian \
  && packaging/rootfs "$program" /rootfs /debian \
  && packaging/sbom "$architecture" /rootfs/usr/share/doc/rollcall/rollcall.cdx.json \
  && mv /rootfs/var/lib/rollcall /data

FROM scratch
COPY --from=build /rootfs /
# A folder that was there already would keep its owner.
COPY --from=build --chown=10001:10001 /data /var/lib/rollcall
USER 10001:10001
VOLUME /var/lib/rollcall
EXPOSE 1883 8080
# Also where the machine gives huge pages to everybody: clearing them holds clients up.
ENV MIMALLOC_ALLOW_THP=0
# SIGTERM drains the node: give it longer than drain.timeout.
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/bin/rollcall"]
# Without a token (ROLLCALL__HTTP__TOKEN) it does not start, unless ROLLCALL__HTTP__ALLOW_UNAUTHENTICATED is true.
CMD ["serve", "--config", "/etc/rollcall/rollcall.toml", "--set", "http.bind=0.0.0.0:8080"]
ARG COMMIT
LABEL org.opencontainers.image.title="Rollcall" \
  org.opencontainers.image.description="A clustered MQTT broker that always knows who is connected." \
  org.opencontainers.image.licenses="Apache-2.0" \
  org.opencontainers.image.revision="$COMMIT"
