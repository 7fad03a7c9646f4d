# Selections of the Swift tests, and what they run with.

.PHONY: build-tests debug-feltd debug-leasectl unit-test integration-test fresh-seeds wireguard-test former-programs \
    former-release-test newest-runtimes-test application-deps applications-test device-programs-test \
    newer-firewalls-test oldest-programs-test old-nft-sample arm64-test runtimes crash-test sanitize

# The tests run the release programs, so this leaves out felt-web and its HTTP server.
build-tests: deps
	swift build --product feltPackageTests $(DEBUG_FLAGS)

# Runs the tests that match a list of regular expressions. ONLY='A B' replaces the list, and JOBS sets how many suites run
# at once.
PATTERNS = $(subst ',.,$(ONLY))
TESTS = Integration/side-by-side --logs .build/logs/$@ $(if $(JOBS),--jobs $(JOBS)) \
    $(foreach pattern,$(or $(PATTERNS),$(1)),'$(pattern)')

# The fast loop: debug programs, and no container runtimes, firewalls or browser.
debug-feltd debug-leasectl: debug-%: deps
	swift build --product $* $(DEBUG_FLAGS)

# Runs the tests in ONLY, or all, among those whose names begin with a regular expression.
DEBUG_TESTS = FELT_BIN_DIR=$(CURDIR)/.build/debug Integration/side-by-side --logs .build/logs/$@ \
    $(if $(JOBS),--jobs $(JOBS)) $(foreach pattern,$(or $(PATTERNS),.),'^$(1).*(?:$(pattern))')

unit-test: build-tests debug-leasectl
	$(call DEBUG_TESTS,(?!IntegrationTests))

ifdef ONLY
integration-test: build-tests debug-feltd debug-leasectl
	$(call DEBUG_TESTS,(?=IntegrationTests))
else
integration-test: test-deps build build-tests
	$(call TESTS,^IntegrationTests)
endif

# The unit tests, and the integration suites that draw from a seed.
SEEDED_TESTS = ^(?!IntegrationTests) /DatagramTests /StoreCrashTests
fresh-seeds: test-deps build build-tests
	FELT_SEED=$(SEED) $(call TESTS,$(SEEDED_TESTS))

# Runs the integration suites with WireGuard in their names, on the test kernel.
wireguard-test: JOBS ?= 2
wireguard-test: test-deps build build-tests
	Integration/with-wireguard $(call TESTS,^IntegrationTests[\w./]*WireGuard)

# Runs the integration suites with Former in their names, which mix the new programs with those of each release in
# FORMER. These are built from the git history, unless FELT_FORMER_BIN_DIR names one folder with a feltd and a leasectl.
FORMER = d6ac7d0 abc102d fe849b05 125b0dc7
FORMER_FOLDERS = $(or $(FELT_FORMER_BIN_DIR),$(FORMER:%=.build/former/%/.build/release))
# Runs a command for each folder, which is in $former. All of them run, even if one fails.
EACH_FORMER = for former in $(abspath $(FORMER_FOLDERS)); do echo "With $$former" && $(1) || failed="$$failed $$former"; \
    done; [ -z "$$failed" ] || { echo "Failed with:$$failed" >&2; exit 1; }
# Three tests are about what d6ac7d0 lacks: auto, names and access. A release with `leasectl access` has all three, and
# only such a release can take part in a managed cluster. Two more are about what came with `leasectl device`: metered
# machines, and the recovery of an admin.
SINCE_GUESTS = (?!.*(beside.a.metered|prepares.the.admin))
SINCE_ACCESS = (?!.*(a.cluster.with.auto|ignores.names|access.waits))
BEFORE_ACCESS = (?!.*managed.shops)
FORMER_TESTS = ^IntegrationTests[\w./]*Former'"$$except"'
former-programs: $(FORMER_FOLDERS:%=%/feltd)

former-release-test: JOBS ?= 2
former-release-test: test-deps build build-tests former-programs
	$(call EACH_FORMER,except=$$($$former/leasectl --help | grep -q '^  access ' && echo '$(SINCE_ACCESS)' || \
	    echo '$(BEFORE_ACCESS)'); \
	    if $$former/leasectl --help | grep -q '^  device '; then except=$$except'$(SINCE_GUESTS)'; fi; \
	    FELT_FORMER_BIN_DIR=$$former Integration/with-wireguard $(call TESTS,$(FORMER_TESTS)))

# The script of d6ac7d0 writes a header. Later ones print an object for the linker.
.build/former/%/.build/release/feltd: | deps
	rm -rf .build/former/$*
	git clone --quiet --no-checkout . .build/former/$*
	cd .build/former/$* && git checkout --quiet $* && object=$$(Packaging/scripts/generate-release.sh) && \
	    for program in leasectl feltd; do \
	        $(SWIFT_OPTIMISED) $${object:+-Xlinker $$object} --product $$program || exit; \
	    done

# Runs the tests of container runtimes with what Debian lacks, or has in an old version: Nomad, Compose, and a podman of
# this year. conda-forge has them (micromamba).
newest-runtimes-test: test-deps build build-tests runtimes
	FELT_RUNTIME_KIND=podman FELT_RUNTIMES=$(CURDIR)/.build/runtimes/bin $(call TESTS,NomadTests ComposeTests \
	    /NameWatcherTests on.a.network.of.leasectl keep.their.addresses.with.another.MTU)

# Real applications through a power cut, with Debian's Docker and with Docker 28, and Kubernetes with its pods on Felt.
# Also all tests of runtimes with the newest podman.
APPLICATION_PACKAGES = mariadb-server-core mariadb-client-core redis-server nginx-light openssl
DOCKER_SUITE = forky
application-deps: test-deps runtimes
	@{ $(call INSTALLED,$(APPLICATION_PACKAGES)); } || \
	    RUNLEVEL=1 DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $(APPLICATION_PACKAGES)
	[ -x .build/kubernetes/bin/kubelet ] || \
	    micromamba create --yes --quiet --prefix $(CURDIR)/.build/kubernetes --channel conda-forge kubernetes=1.34 etcd
	Integration/Containers/unpack-debian $(DOCKER_SUITE) .build/new-docker docker
	ln -sf $(CURDIR)/.build/runtimes/bin/docker-compose .build/new-docker/bin/

applications-test: application-deps build build-tests
	FELT_APPLICATIONS=1 FELT_RUNTIMES=$(CURDIR)/.build/runtimes/bin $(call TESTS,ApplicationTests /RuntimeTests /DeviceRuntimeTests)
	FELT_APPLICATIONS=1 FELT_RUNTIMES=$(CURDIR)/.build/new-docker/bin $(call TESTS,ApplicationTests ComposeTests)
	FELT_APPLICATIONS=1 FELT_RUNTIMES=$(CURDIR)/.build/kubernetes/bin $(call TESTS,KubernetesTests)

# An RTSP camera, a BACnet controller and CUPS as devices.
DEVICE_PACKAGES = cups cups-client gstreamer1.0-tools gstreamer1.0-plugins-good gir1.2-gst-rtsp-server-1.0 python3-gi \
    python3-pip
device-programs-test: test-deps build build-tests
	@{ $(call INSTALLED,$(DEVICE_PACKAGES)); } || \
	    RUNLEVEL=1 DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $(DEVICE_PACKAGES)
	[ -d .build/bacnet/bacpypes3 ] || python3 -m pip install --quiet --target .build/bacnet bacpypes3==0.0.110
	FELT_BACNET=$(CURDIR)/.build/bacnet $(call TESTS,DeviceProgramTests)

# Who reaches what with every firewall and backend, with Docker, firewalld and Incus of a later Debian.
SUITE = trixie
newer-firewalls-test: test-deps build build-tests
	Integration/Containers/unpack-debian $(SUITE) .build/$(SUITE)
	FELT_RUNTIMES=$(CURDIR)/.build/$(SUITE)/bin $(call TESTS,/AccessTests /Firewall\w*Tests /RuntimeTests /Device\w*Tests /Name\w+Tests)

# The filter, names, CNI and the runtimes with the oldest programs that can be had (micromamba). .ci/run takes a sample
# with the old nft.
OLD_NFT_SAMPLE = a.tunnel.takes.only.members a.shop.cannot.borrow a.saved.ruleset doctor.resolves.a.real.name \
    a.removal.ends.open.connections
oldest-programs-test: test-deps build build-tests
	Integration/Containers/unpack-oldest .build/oldest
	FELT_RUNTIMES=$(CURDIR)/.build/oldest/bin $(call TESTS,/FilterTests /AllowRuleTests /Name\w*Tests /CNITests \
	    /RuntimeTests /AccessTests /Firewall\w*Tests /Device\w*Tests)

old-nft-sample: test-deps build build-tests
	Integration/Containers/unpack-oldest .build/old-nft nft
	FELT_RUNTIMES=$(CURDIR)/.build/old-nft/bin $(call TESTS,$(OLD_NFT_SAMPLE))

# Builds for arm64, and runs the unit tests, the simulator and two daemons in emulation.
arm64-test:
	Integration/arm64/run

runtimes:
	[ -x .build/runtimes/bin/nomad -a -x .build/runtimes/bin/podman -a -x .build/runtimes/bin/docker-compose ] || \
	    micromamba create --yes --quiet --prefix $(CURDIR)/.build/runtimes --channel conda-forge \
	        nomad podman docker-compose

# Cuts the store off at CRASHES of its writes, and kills real daemons at as many of theirs: before a write, in the middle
# of it, or with the loss of everything that was not synced. `make test` does 150 of each.
CRASHES = 1200
crash-test: test-deps build build-tests
	FELT_CRASHES=$(CRASHES) swift test --skip-build --filter CrashTests

# Runs all tests under the address and the thread sanitizer, in separate build folders: first the unit tests, then the
# integration tests with sanitized daemons. Some integration tests are skipped: those that measure memory, and those
# that load a library before the sanitizer's (LD_PRELOAD) or use a tracer. Every report of a sanitizer, even from a
# daemon that a test kills, stays in .build-SANITIZER/found and fails the run.
SANITIZERS = address thread
TSAN_SUPPRESSIONS = suppressions=$(CURDIR)/Tests/thread-sanitizer.supp
UNSANITIZED = Former|LargeImportTests|an.idle.feltd.needs|StoreCrashTests|StoreDiskTests|AbsenceTests|ClockTests|makes.no.system.call|an.endless.stream.of
sanitize: test-deps build $(addprefix sanitize-,$(SANITIZERS))
# The argument parser leaks a few bytes if arguments are wrong.
sanitize-%: deps
	ASAN_OPTIONS=detect_leaks=0 TSAN_OPTIONS=$(TSAN_SUPPRESSIONS) swift test --sanitize=$* --scratch-path .build-$* --skip IntegrationTests
	for program in feltd leasectl felt-web; do \
	    swift build --sanitize=$* --scratch-path .build-$* --product $$program || exit 1; \
	done
	rm -rf .build-$*/found && mkdir -p .build-$*/found
	FELT_BIN_DIR=$(CURDIR)/.build-$*/debug ASAN_OPTIONS=detect_leaks=0:log_path=$(CURDIR)/.build-$*/found/report \
	    TSAN_OPTIONS=$(TSAN_SUPPRESSIONS):log_path=$(CURDIR)/.build-$*/found/report \
	    swift test --no-parallel --filter IntegrationTests --skip '$(UNSANITIZED)'
	@! cat .build-$*/found/* 2>/dev/null | grep .
