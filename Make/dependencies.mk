# Installs what the build and the tests need.

.PHONY: may-create-namespaces deps lab-deps test-deps ci-deps

PACKAGES = libmnl-dev libsqlite3-dev pkg-config iproute2 iputils-ping nftables sqlite3 util-linux coreutils gcc python3 \
    dnsmasq-base socat
# Tools that the tests of `make test-main` run. None of them has a service.
LAB_PACKAGES = curl ethtool procps strace iptables conntrack musl-tools man-db mandoc
# The container runtimes whose setup is documented, and the firewalls that affect them.
CONTAINER_PACKAGES = containernetworking-plugins podman netavark runc docker.io systemd-container busybox-static \
    aardvark-dns lxd lxd-client ufw firewalld dbus
# A browser for felt-web's page, and promtool for its metrics.
TEST_PACKAGES = $(PACKAGES) $(LAB_PACKAGES) $(CONTAINER_PACKAGES) chromium fonts-dejavu-core prometheus systemd \
    wireguard-tools kmod

# $(call APT_INSTALL,PACKAGES) runs apt-get if a package is missing. `dpkg -s` would also accept removed packages.
# RUNLEVEL=1 prevents the packages from starting their services.
APT_INSTALL = if dpkg-query -W -f='$${db:Status-Status}\n' $(1) 2>&1 | grep -qvx installed; then \
    echo "Installing Debian packages: $(strip $(1))" && apt-get update -qq && \
    RUNLEVEL=1 DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $(1); fi

# Comes before a build of many minutes. Writing a network's setting needs CAP_NET_ADMIN and a writable /proc/sys.
may-create-namespaces:
	$(if $(filter 0,$(shell id -u)),,$(error `make $(MAKECMDGOALS)` creates network namespaces: run it as root))
	$(if $(shell unshare --net --mount sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward && echo yes' 2>/dev/null),, \
	    $(error root may not set up network namespaces here: start the container with --privileged, or use a virtual machine))

deps:
	@$(call APT_INSTALL,$(PACKAGES))
	@libraries=$$(pkg-config --variable=libdir sqlite3) && mkdir -p $(STATIC) && \
	    if [ -e $$libraries/libsqlite3.a ]; then ln -sf $$libraries/libsqlite3.a $(STATIC); fi
	@for name in sqlite3 libmnl; do \
	    sed "s|^Libs:|& -L$(STATIC)|" "$$(pkg-config --variable=pcfiledir $$name)/$$name.pc" >$(STATIC)/$$name.pc; \
	done

# The labs mount their machines' own ids over /etc/machine-id, which a container without systemd lacks.
lab-deps: deps
	@$(call APT_INSTALL,$(LAB_PACKAGES))
	@[ -e /etc/machine-id ] || tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id

test-deps:
	@$(call APT_INSTALL,$(TEST_PACKAGES))
	@[ -d .build/resolved/usr ] || .ci/unpack-resolved .build/resolved
	@[ -x .build/docker/bin/docker-compose ] || Integration/Containers/unpack-debian trixie .build/docker docker

# Everything that .ci/run installs, so that its steps can run side by side.
ci-deps: deps test-deps chaos-deps lint-deps busy-machine-deps
	[ "$$(uname -m)" != x86_64 ] || .ci/kernel/build
