# Felt's image, from the package of `make release`. Packaging/image/compose.yaml runs all of Felt from it, as
# Documentation/guide/container-image.md describes. This runs only feltd, without names:
#   podman build --tag felt .
#   mkdir -p /run/felt /run/flannel
#   podman run --network host --cap-add NET_ADMIN,NET_RAW --volume felt:/var/lib/felt \
#       --volume /run/felt:/run/felt --volume /run/flannel:/run/flannel felt
# That page also shows how such a host loads Felt's rules at a boot.
# The image's nft reads the host's sets. That of Debian 12 crashes on sets that nft 1.1.3 has made.
ARG BASE=docker.io/library/debian:trixie-slim
FROM $BASE AS package
COPY .build/files/*.deb /files/
RUN sha256sum /files/*.deb >/felt.sha256

FROM $BASE
# The group owns the control socket in the host's /run, so it gets a number that the host's groups are unlikely to have.
RUN groupadd --gid 8473 felt \
    && apt-get update \
    && apt-get install -y --no-install-recommends \
        ca-certificates curl dnsmasq-base docker-cli inotify-tools iproute2 iptables nftables \
    && rm -rf /var/lib/apt/lists/* /var/cache/apt/*.bin
# The package is mounted, so that no layer keeps it. podman's cache overlooks a change in a mount, but not in this file.
COPY --from=package /felt.sha256 /usr/local/share/
RUN --mount=type=bind,from=package,source=/files,target=/mnt \
    dpkg --install "/mnt/felt_"*"_$(dpkg --print-architecture).deb" \
    && install -d -m 700 /var/lib/felt \
    && install -d -m 700 -o nobody /var/lib/leasectl-alert \
    && for name in iptables-save iptables-restore ip6tables ip6tables-save ip6tables-restore; do \
        ln -s iptables "/usr/local/sbin/$name"; \
    done
COPY Packaging/image/common.sh /usr/local/lib/felt-common.sh
COPY Packaging/image/iptables Packaging/image/felt-* /usr/local/sbin/
ENTRYPOINT ["felt-service", "alone"]
