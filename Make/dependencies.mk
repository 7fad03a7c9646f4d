# Installs what the build and the tests need.

.PHONY: deps lab-deps test-deps ci-deps

PACKAGES = libmnl-dev libsqlite3-dev pkg-config iproute2 iputils-ping nftables sqlite3 util-linux coreutils gcc python3 \
    dnsmasq-base socat procps git $(GOLD)
# Swift links with gold. Since Debian 13, that is a package of its own.
GOLD = $(if $(shell command -v ld.gold 2>/dev/null),,binutils-gold)
# Tools that the tests of `make test-main` run. None of them has a service.
LAB_PACKAGES = curl ethtool strace iptables conntrack musl-tools man-db mandoc
# The container runtimes whose setup is documented, and the firewalls that affect them.
CONTAINER_PACKAGES = containernetworking-plugins podman netavark runc docker.io systemd-container busybox-static \
    aardvark-dns lxd lxd-client ufw firewalld dbus
# A browser for felt-web's page, and promtool for its metrics.
TEST_PACKAGES = $(PACKAGES) $(LAB_PACKAGES) $(CONTAINER_PACKAGES) chromium fonts-dejavu-core prometheus systemd \
    wireguard-tools kmod

# $(call APT_INSTALL,PACKAGES) runs apt-get if a package is missing.
APT_INSTALL = Make/install-packages.sh $(1)

deps: may-build
	@$(call APT_INSTALL,$(PACKAGES))
	@pkg-config --atleast-version=3.37 sqlite3 || \
	    { echo "SQLite is older than 3.37: build on Debian 12 or Ubuntu 22.04, or later" >&2; exit 1; }
	@libraries=$$(pkg-config --variable=libdir sqlite3) && mkdir -p $(STATIC) && \
	    if [ -e $$libraries/libsqlite3.a ]; then ln -sf $$libraries/libsqlite3.a $(STATIC); fi
	@for name in sqlite3 libmnl; do \
	    sed "s|^Libs:|& -L$(STATIC)|" "$$(pkg-config --variable=pcfiledir $$name)/$$name.pc" >$(STATIC)/$$name.pc; \
	done

# The labs mount their machines' own ids over /etc/machine-id, which a container without systemd lacks.
lab-deps: deps
	@$(call APT_INSTALL,$(LAB_PACKAGES))
	@[ -e /etc/machine-id ] || tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id

test-deps: may-build
	@$(call APT_INSTALL,$(TEST_PACKAGES))
	@[ -d .build/resolved/usr ] || .ci/unpack-resolved .build/resolved
	@[ -x .build/docker/bin/docker-compose ] || Integration/Containers/unpack-debian trixie .build/docker docker

# Everything that .ci/run installs, so that its steps can run side by side.
ci-deps: deps test-deps release-deps chaos-deps lint-deps busy-machine-deps
	[ "$$(uname -m)" != x86_64 ] || .ci/kernel/build
