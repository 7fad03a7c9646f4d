# Selections of the Swift tests, and what they run with.

.PHONY: build-tests build-unit-tests debug-feltd debug-leasectl test-rest unit-test integration-test fresh-seeds \
    wireguard-test former-programs former-release-test newest-runtimes-test application-deps applications-test \
    device-programs-test firewall-programs-test newer-firewalls-test oldest-programs-test old-nft-sample new-nft-test \
    old-docker-test newest-nft-test arm64-test runtimes crash-test sanitize

# For runs with the release programs. This leaves out felt-web and its HTTP server.
build-tests: deps ## builds all tests
	$(SWIFT_DEBUG) --product feltPackageTests

# The unit tests, feltd and leasectl. The flags are those of build-tests, so neither compiles the other's modules again.
build-unit-tests: deps ## builds the unit tests, feltd and leasectl
	@echo "Building feltd, leasectl and the unit tests."
	FELT_BUILD=test $(SWIFT_DEBUG) --build-tests

debug-feltd debug-leasectl: debug-%: deps ## a debug build of that program
	$(SWIFT_DEBUG) --product $*

# $(call TESTS,TARGETS,SUITES) runs the tests whose traits assign them to one of these targets (Tests/TestNeeds), and
# optionally only those of some suites. ONLY='A B' replaces both by regular expressions, and JOBS sets how many suites run
# at once.
PATTERNS = $(subst ',.,$(ONLY))
QUOTED = $(foreach word,$(1),'$(word)')
SIDE_BY_SIDE = Integration/side-by-side --logs .build/logs/$@ $(if $(JOBS),--jobs $(JOBS))
TESTS = $(SIDE_BY_SIDE) $(call QUOTED,$(or $(PATTERNS),$(addprefix --target=,$(1)) $(2)))

.PHONY: test-main
test-main: lab-deps build build-tests ## the part of test-all that needs no runtime, firewall or browser
	$(call TESTS,unit-test integration-test)

# The rest of `test-all`. That includes WireGuard's tests if this machine's own kernel can run them.
REST = test-all $(shell unshare --net ip link add probe type wireguard 2>/dev/null && echo wireguard-test)
test-rest: test-deps build build-tests ## the other part
	$(call TESTS,$(REST))

unit-test: lab-deps build-unit-tests ## the unit tests (ONLY, JOBS, FELT_SEED)
	FELT_BIN_DIR=.build/debug $(SIDE_BY_SIDE) --target=$@ $(call QUOTED,$(PATTERNS))

ifdef ONLY
integration-test: lab-deps build-tests debug-feltd debug-leasectl ## the tests of real daemons; with ONLY=PATTERN, some of them on debug programs
	FELT_BIN_DIR=.build/debug $(SIDE_BY_SIDE) \
	    $(foreach pattern,$(PATTERNS),'^(?=IntegrationTests|LeasectlTests.UsageTests).*(?:$(pattern))')
else
integration-test: test-deps build build-tests
	$(call TESTS,integration-test $(REST))
endif

# The unit tests, and the integration suites that draw from a seed.
fresh-seeds: test-deps build build-tests ## the tests that draw random cases, with a new seed
	FELT_SEED=$(SEED) $(call TESTS,unit-test $@)

wireguard-test: JOBS ?= 2
wireguard-test: test-deps build build-tests ## encryption and NAT, on the test kernel
	Integration/with-wireguard $(call TESTS,$@)

# Runs the tests that mix the new programs with those of each release in FORMER. These are built from the git history,
# unless FELT_FORMER_BIN_DIR names one folder with a feltd and a leasectl.
FORMER = 3a6b6ca3
FORMER_FOLDERS = $(or $(FELT_FORMER_BIN_DIR),$(FORMER:%=.build/former/%/.build/release))
# Runs a command for each folder, which is in $former. All of them run, even if one fails.
EACH_FORMER = for former in $(abspath $(FORMER_FOLDERS)); do echo "With $$former" && $(1) || failed="$$failed $$former"; \
    done; [ -z "$$failed" ] || { echo "Failed with:$$failed" >&2; exit 1; }
former-programs: $(FORMER_FOLDERS:%=%/feltd) ## builds the last release

former-release-test: JOBS ?= 2
former-release-test: test-deps build build-tests former-programs ## an upgrade from the last release under traffic, and the way back
	$(call EACH_FORMER,FELT_FORMER_BIN_DIR=$$former Integration/with-wireguard $(call TESTS,$@))

.build/former/%/.build/release/feltd: | deps
	rm -rf .build/former/$*
	git clone --quiet --no-checkout . .build/former/$*
	cd .build/former/$* && git checkout --quiet $* && object=$$(Packaging/scripts/generate-release.sh) && \
	    for program in leasectl feltd; do \
	        $(SWIFT_OPTIMISED) -Xlinker $$object --product $$program || exit; \
	    done

# Runs the tests of container runtimes with what Debian lacks, or has in an old version: Nomad, and a podman of
# this year. conda-forge has them (micromamba).
newest-runtimes-test: test-deps build build-tests runtimes ## Nomad and the newest podman
	FELT_RUNTIME_KIND=podman FELT_RUNTIMES=$(CURDIR)/.build/runtimes/bin $(call TESTS,$@)

# The suites of Docker with Debian 12's own, 20.10. All other targets use that of Debian 13.
old-docker-test: test-deps build build-tests ## Docker 20.10
	mkdir -p .build/old-docker
	ln -sf /usr/sbin/dockerd $(CURDIR)/.build/docker/bin/docker-compose .build/old-docker/
	FELT_RUNTIME_KIND=docker FELT_RUNTIMES=$(CURDIR)/.build/old-docker $(call TESTS,test-all,/RuntimeTests /ComposeTests \
	    /DockerSurpriseTests /NameWatcherTests /AccessTests /Firewall\w*Tests /DeviceRuntimeTests /SecondNetwork)

# Real applications through a power cut, with Debian's Docker and with Docker 28, and Kubernetes with its pods on Felt.
# Also the guide's recipes, and all tests of runtimes with the newest podman.
APPLICATION_PACKAGES = mariadb-server-core mariadb-client-core redis-server nginx-light libnginx-mod-stream openssl \
    caddy bind9-dnsutils
DOCKER_SUITE = forky
application-deps: test-deps runtimes
	@$(call APT_INSTALL,$(APPLICATION_PACKAGES))
	[ -x .build/kubernetes/bin/kubelet ] || \
	    micromamba create --yes --quiet --prefix $(CURDIR)/.build/kubernetes --channel conda-forge kubernetes=1.34 etcd
	Integration/Containers/unpack-debian $(DOCKER_SUITE) .build/new-docker docker
	ln -sf $(CURDIR)/.build/runtimes/bin/docker-compose .build/new-docker/bin/

applications-test: application-deps build build-tests ## databases through a power cut, Compose, Kubernetes, and the guide's recipes
	FELT_RUNTIMES=$(CURDIR)/.build/runtimes/bin $(call TESTS,,ApplicationTests RecipeTests /RuntimeTests \
	    /DeviceRuntimeTests SubdomainTests)
	FELT_RUNTIMES=$(CURDIR)/.build/runtimes/bin Integration/with-wireguard $(call TESTS,,RecipeTests.*proxy)
	FELT_RUNTIMES=$(CURDIR)/.build/new-docker/bin $(call TESTS,,ApplicationTests ComposeTests)
	FELT_RUNTIMES=$(CURDIR)/.build/kubernetes/bin $(call TESTS,,KubernetesTests)

# An RTSP camera, a BACnet controller and CUPS as devices.
DEVICE_PACKAGES = cups cups-client gstreamer1.0-tools gstreamer1.0-plugins-good gir1.2-gst-rtsp-server-1.0 python3-gi \
    python3-pip
device-programs-test: test-deps build build-tests ## a camera, BACnet and CUPS as devices
	@$(call APT_INSTALL,$(DEVICE_PACKAGES))
	[ -d .build/bacnet/bacpypes3 ] || python3 -m pip install --quiet --target .build/bacnet bacpypes3==0.0.110
	FELT_BACNET=$(CURDIR)/.build/bacnet $(call TESTS,$@)

# fail2ban and Shorewall beside Docker.
firewall-programs-test: test-deps build build-tests ## fail2ban and Shorewall
	@$(call APT_INSTALL,bc ipset)
	[ -d .build/firewalls/usr ] || .ci/unpack-firewalls .build/firewalls
	FELT_FIREWALL_PROGRAMS=$(CURDIR)/.build/firewalls $(call TESTS,$@)

# Who reaches what with every firewall and backend, with Docker, firewalld and Incus of a later Debian.
SUITE = trixie
newer-firewalls-test: test-deps build build-tests ## a later Debian's Docker, firewalld and Incus
	Integration/Containers/unpack-debian $(SUITE) .build/$(SUITE)
	FELT_RUNTIMES=$(CURDIR)/.build/$(SUITE)/bin $(call TESTS,integration-test test-all,/AccessTests /Firewall\w*Tests \
	    /RuntimeTests /Device\w*Tests /Name\w+Tests)

# The filter, names, CNI and the runtimes with the oldest programs that can be had (micromamba). .ci/run takes a sample
# with the old nft. The suites with the old firewalld use five times the processor time, so fewer run at once.
oldest-programs-test: JOBS ?= 3
oldest-programs-test: test-deps build build-tests ## the oldest supported programs
	Integration/Containers/unpack-oldest .build/oldest
	FELT_RUNTIMES=$(CURDIR)/.build/oldest/bin $(call TESTS,integration-test test-all,/FilterTests /AllowRuleTests \
	    /Name\w*Tests /CNITests /RuntimeTests /AccessTests /Firewall\w*Tests /Device\w*Tests /SecondNetwork)

# $(call WITH_NFT,FOLDER) has the tests use the nft and iptables in that folder of .build.
WITH_NFT = FELT_RUNTIMES=$(CURDIR)/.build/$(1)/bin PATH="$(CURDIR)/.build/$(1)/bin:$$PATH"
old-nft-sample: test-deps build build-tests ## some tests with the oldest nft
	Integration/Containers/unpack-oldest .build/old-nft nft iptables
	$(call WITH_NFT,old-nft) $(call TESTS,,SavedRulesetTests)
	$(call WITH_NFT,old-nft) $(call TESTS,$@)

# The filter, the allow rules, names and saved rulesets with nft and iptables of Debian 13, and of Debian unstable.
new-nft-test: NFT_SUITE = trixie
newest-nft-test: NFT_SUITE = sid
new-nft-test newest-nft-test: test-deps build build-tests ## the nft of Debian 13; that of unstable
	.ci/unpack-netfilter $(NFT_SUITE) .build/nft-$(NFT_SUITE)
	$(call WITH_NFT,nft-$(NFT_SUITE)) $(call TESTS,unit-test integration-test test-all,SavedRulesetTests \
	    /FilterTests /AllowRuleTests /Name\w*Tests)

# Builds for arm64, and runs the unit tests, the simulator, two daemons and the package in emulation.
arm64-test: programs machine-deps ## the unit tests, two daemons and the package, in emulation
	Integration/arm64/run

runtimes:
	[ -x .build/runtimes/bin/nomad -a -x .build/runtimes/bin/podman -a -x .build/runtimes/bin/docker-compose ] || \
	    micromamba create --yes --quiet --prefix $(CURDIR)/.build/runtimes --channel conda-forge \
	        nomad podman docker-compose

# Cuts the store off at CRASHES of its writes, and kills real daemons at as many of theirs: before a write, in the middle
# of it, or with the loss of everything that was not synced. `make test-all` does 150 of each.
CRASHES = 1200
crash-test: test-deps build build-tests ## kills daemons at many of their writes, and checks the database
	FELT_CRASHES=$(CRASHES) $(call TESTS,unit-test integration-test,CrashTests) --slow

# Runs the tests under the address and the thread sanitizer, in separate build folders: first the unit tests, then those
# of `test-main` with sanitized daemons. Tests that load a library before the sanitizer's (LD_PRELOAD) are left out. Every
# report of a sanitizer, even from a daemon that a test kills, stays in .build-SANITIZER/found and fails the run.
SANITIZERS = address thread
# The argument parser leaks a few bytes if arguments are wrong.
SANITIZED = FELT_SANITIZER=$* FELT_BIN_DIR=.build-$*/debug \
    ASAN_OPTIONS=detect_leaks=0:log_path=$(CURDIR)/.build-$*/found/report \
    TSAN_OPTIONS=suppressions=$(CURDIR)/Tests/thread-sanitizer.supp:log_path=$(CURDIR)/.build-$*/found/report
sanitize: $(addprefix sanitize-,$(SANITIZERS)) ## the address and thread sanitizers; only by hand
sanitize-%: JOBS ?= 2
sanitize-%: lab-deps build-tests
	$(SWIFT_BUILD) --build-tests --sanitize=$* --scratch-path .build-$*
	rm -rf .build-$*/found && mkdir -p .build-$*/found
	$(SANITIZED) $(call TESTS,unit-test) --slow --build .build-$*/debug
	$(SANITIZED) $(call TESTS,integration-test) --slow
	@! cat .build-$*/found/* 2>/dev/null | grep .
