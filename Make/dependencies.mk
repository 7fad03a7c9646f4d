# Installs what the build and the tests need.

.PHONY: deps test-deps ci-deps

PACKAGES = libmnl-dev libsqlite3-dev pkg-config iproute2 iputils-ping nftables sqlite3 util-linux coreutils gcc python3 \
    dnsmasq-base socat
# The container runtimes whose setup is documented, and the firewalls that affect them.
CONTAINER_PACKAGES = containernetworking-plugins iptables podman netavark runc docker.io systemd-container busybox-static \
    aardvark-dns lxd lxd-client dnsmasq-base ufw firewalld dbus
# A browser for felt-web's page, and promtool for its metrics. man and mandoc for the manual pages.
TEST_PACKAGES = $(PACKAGES) curl ethtool procps chromium fonts-dejavu-core prometheus man-db mandoc strace systemd \
    wireguard-tools kmod conntrack musl-tools \
    $(CONTAINER_PACKAGES)

# Whether these packages are installed. `dpkg -s` also lists removed packages.
INSTALLED = ! dpkg-query -W -f='$${db:Status-Status}\n' $(1) 2>&1 | grep -qvx installed

# Runs apt-get only if a package is missing.
deps:
	@{ $(call INSTALLED,$(PACKAGES)); } || { apt-get update -qq && apt-get install -y -qq --no-install-recommends $(PACKAGES); }
	@libraries=$$(pkg-config --variable=libdir sqlite3) && mkdir -p $(STATIC) && \
	    if [ -e $$libraries/libsqlite3.a ]; then ln -sf $$libraries/libsqlite3.a $(STATIC); fi
	@for name in sqlite3 libmnl; do \
	    sed "s|^Libs:|& -L$(STATIC)|" "$$(pkg-config --variable=pcfiledir $$name)/$$name.pc" >$(STATIC)/$$name.pc; \
	done

# RUNLEVEL=1 prevents the packages from starting their services.
test-deps:
	@{ $(call INSTALLED,$(TEST_PACKAGES)); } || { \
	    echo "Installing Debian packages: container runtimes, firewalls and a browser for the tests" && \
	    apt-get update -qq && \
	    RUNLEVEL=1 DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $(TEST_PACKAGES); }
	@[ -d .build/resolved/usr ] || .ci/unpack-resolved .build/resolved

# Everything that .ci/run installs, so that its steps can run side by side.
ci-deps: deps test-deps chaos-deps lint-deps busy-machine-deps
	[ "$$(uname -m)" != x86_64 ] || .ci/kernel/build
