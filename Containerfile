# An image of feltd from the files of `make release`:
#   podman build --tag felt .
#   mkdir -p /run/felt /run/flannel
#   podman run --network host --cap-add NET_ADMIN,NET_RAW --volume felt:/var/lib/felt \
#       --volume /run/felt:/run/felt --volume /run/flannel:/run/flannel felt
# The image's nft reads the host's sets. That of Debian 12 crashes on sets that nft 1.1.3 has made.
FROM debian:trixie-slim
COPY .build/files/*.deb /tmp/
RUN apt-get update \
    && apt-get install -y --no-install-recommends "/tmp/felt_"*"_$(dpkg --print-architecture).deb" iptables nftables \
    && rm -rf /tmp/*.deb /var/lib/apt/lists/*
ENTRYPOINT ["/usr/sbin/feltd"]
