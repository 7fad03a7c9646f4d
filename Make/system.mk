# Finds Swift, and says before a build of many minutes what this system lacks.

.PHONY: may-build has-apt has-swift is-root may-create-namespaces

MIN_SWIFT ?= 6.3
FOUND_SWIFT := $(shell Make/find-swift.sh $(MIN_SWIFT))
ifeq ($(firstword $(FOUND_SWIFT)),ready)
export PATH := $(addsuffix :,$(word 2,$(FOUND_SWIFT)))$(PATH)
endif
# nft, sysctl and dnsmasq are in these folders, which a Debian user's PATH lacks.
export PATH := $(PATH):/usr/sbin:/sbin

# The command that makes the same target in Swift's own image, as in the README and in install.md. The programs reach
# this machine only as packages.
ENGINE = $(if $(filter Linux,$(shell uname)),sudo )$(if $(shell command -v podman 2>/dev/null),podman,docker)
WANTS_PROGRAMS = $(filter build programs install deb release,$(MAKECMDGOALS))
IN_CONTAINER = $(ENGINE) run $(if $(WANTS_PROGRAMS),--security-opt label=disable,--privileged --init) --rm \
    -v "$$PWD:$$PWD" -w "$$PWD" docker.io/library/swift:6.3.1-bookworm sh -c 'apt-get update && \
    apt-get install -y make && git config --global safe.directory "$$PWD" && \
    make $(if $(WANTS_PROGRAMS),release,$(MAKECMDGOALS))'
WITH_SUDO = $(strip sudo env "PATH=$$PATH" make $(MAKECMDGOALS) $(MAKEOVERRIDES))

# A script may install the packages before Swift.
may-build: has-apt $(if $(filter-out %deps,$(MAKECMDGOALS)),has-swift)
	$(if $(shell [ -w .build -o ! -e .build ] || echo no),$(error .build belongs to another user: run `$(WITH_SUDO)`))

has-apt:
	$(if $(shell command -v apt-get >/dev/null && command -v dpkg-query),, \
	    $(error make installs what it needs with apt, which this system lacks: use a container, with `$(IN_CONTAINER)`))

SWIFT_FAULT = $(if $(filter old,$(FOUND_SWIFT)),Swift $(lastword $(FOUND_SWIFT)) is too old,No working Swift is in PATH)
SUDO_HINT = $(if $(SUDO_USER), (if sudo hides yours, run `$(WITH_SUDO)`))
has-swift:
	$(if $(filter ready,$(FOUND_SWIFT)),,$(error $(SWIFT_FAULT)$(SUDO_HINT): install Swift $(MIN_SWIFT) or later from \
	    https://www.swift.org/install, or use a container, with `$(IN_CONTAINER)`))

is-root: may-build
	$(if $(filter 0,$(shell id -u)),,$(error `make $(MAKECMDGOALS)` needs root: run `$(WITH_SUDO)`))

# Writing a network's setting needs CAP_NET_ADMIN and a writable /proc/sys.
may-create-namespaces: is-root
	$(if $(shell unshare --net --mount sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward && echo yes' 2>/dev/null),, \
	    $(error root may not set up network namespaces here: start the container with --privileged, or use a virtual machine))
