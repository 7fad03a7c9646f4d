# Needs the Swift toolchain, and root for deps, test and demo.
$(if $(word 2,$(CURDIR)),$(error The path "$(CURDIR)" contains a space; move the clone to a folder without one))
PACKAGES = libmnl-dev libsqlite3-dev pkg-config iproute2 iputils-ping nftables sqlite3 util-linux coreutils gcc python3 \
    dnsmasq-base socat
# The container runtimes whose setup is documented, and the firewalls that affect them.
CONTAINER_PACKAGES = containernetworking-plugins iptables podman netavark runc docker.io systemd-container busybox-static \
    aardvark-dns lxd lxd-client dnsmasq-base ufw firewalld dbus
# A browser for felt-web's page, and promtool for its metrics. man and mandoc for the manual pages.
TEST_PACKAGES = $(PACKAGES) curl ethtool procps chromium fonts-dejavu-core prometheus man-db mandoc strace systemd \
    wireguard-tools kmod conntrack musl-tools \
    $(CONTAINER_PACKAGES)
# Nothing links against the programs. Without exported symbols they are 1.6 MB smaller, and the linker removes another
# 1.4 MB of functions that nothing calls or that equal others.
SWIFT_OPTIMISED = PKG_CONFIG_PATH=$(STATIC) swift build -c release --static-swift-stdlib -debug-info-format $(DEBUG_INFO) \
    -Xswiftc -Xfrontend -Xswiftc -function-sections -Xcc -ffunction-sections -Xcc -fdata-sections \
    -Xlinker --no-export-dynamic -Xlinker --icf=safe
SWIFT_RELEASE = $(SWIFT_OPTIMISED) -Xlinker "$$(Packaging/scripts/generate-release.sh)"
# Installed programs are stripped anyway. DEBUG_INFO=dwarf gives line numbers to a debugger or a profiler.
DEBUG_INFO = none
# The linker looks here first, finds SQLite's archive and no shared library, and links SQLite statically. `deps` fills
# the folder if the archive is installed, as on Debian and Ubuntu.
STATIC = $(CURDIR)/.build/static
RELEASE = .build/release
PROGRAMS = $(addprefix $(RELEASE)/,feltd leasectl felt-web)
SOURCES = Sources Tests Integration Benchmarks Fuzz Package.swift
DESTDIR =
DEB_OUTPUT = .build/deb

.PHONY: bench-dataplane bench-gossip bench-gossip-scale build chaos chaos-deps chaos-quick check-ledger \
    clean deb deb-deps demo deps fuzz idle-writes install integration-test lint newest-runtimes-test outsider release \
    sanitize sbom sim sim-quick size soak test test-deb test-deps unit-test wireguard-test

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
.PHONY: ci-deps lint-deps runtimes
ci-deps: deps test-deps chaos-deps lint-deps busy-machine-deps
	[ "$$(uname -m)" != x86_64 ] || .ci/kernel/build

build: deps
	$(SWIFT_RELEASE)
	@touch $(PROGRAMS)

# Only what is installed: no simulator, and no support for tests.
.PHONY: programs
programs: deps
	for program in $(notdir $(PROGRAMS)); do $(SWIFT_RELEASE) --product $$program || exit; done
	@touch $(PROGRAMS)

# The tests run the release programs, so this leaves out felt-web and its HTTP server.
.PHONY: build-tests
build-tests: deps
	swift build --product feltPackageTests $(DEBUG_FLAGS)

# Runs the tests that match a list of regular expressions. ONLY='A B' replaces the list, and JOBS sets how many suites run
# at once.
PATTERNS = $(subst ',.,$(ONLY))
TESTS = Integration/side-by-side --logs .build/logs/$@ $(if $(JOBS),--jobs $(JOBS)) \
    $(foreach pattern,$(or $(PATTERNS),$(1)),'$(pattern)')

test: test-deps build build-tests
	$(call TESTS,)

# The fast loop: debug programs, and no container runtimes, firewalls or browser.
.PHONY: debug-feltd debug-leasectl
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

# The long proofs, in three lanes: those that wait for real time-outs, those that can bear a busy machine, and those that
# only compute. All of them run, even if one fails, and a second run goes on where the first ended.
DEEP_TIMED = test-deb newer-firewalls-test oldest-programs-test applications-test device-programs-test fresh-seeds \
    crash-test busy-machine
DEEP_PATIENT = chaos arm64-test former-release-test former-paths fleet-paths storm path-matrix
DEEP_COMPUTED = sim fuzz check-restore check-mutants cold-demo
.PHONY: deep fresh-seeds
deep: ci-deps build build-tests former-programs
	@MAKEFLAGS="$$MAKEFLAGS MINUTES=10 FUZZ_SECONDS=20 SEEDS=200" .ci/deep '$(DEEP_TIMED)' '$(DEEP_PATIENT)' '$(DEEP_COMPUTED)'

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
FORMER = d6ac7d0 abc102d fe849b05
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
.PHONY: former-programs former-release-test
former-programs: $(FORMER_FOLDERS:%=%/feltd)

former-release-test: JOBS ?= 2
former-release-test: test-deps build build-tests former-programs
	$(call EACH_FORMER,except=$$($$former/leasectl --help | grep -q '^  access ' && echo '$(SINCE_ACCESS)' || \
	    echo '$(BEFORE_ACCESS)'); \
	    if $$former/leasectl --help | grep -q '^  device '; then except=$$except'$(SINCE_GUESTS)'; fi; \
	    FELT_FORMER_BIN_DIR=$$former Integration/with-wireguard $(call TESTS,$(FORMER_TESTS)))

# Real daemons in many topologies, through many outages. ROWS selects topologies.
MATRIX = Integration/PathMatrix/matrix.py --programs $(RELEASE)
ROWS = '^(?!former|fleet)'
KIBIBYTES = 1024
.PHONY: path-matrix fleet-paths former-paths
path-matrix: test-deps build
	Integration/with-wireguard $(MATRIX) $(ROWS) --seed $(SEED) --kibibytes $(KIBIBYTES) --jobs 4

# So many sites that their idle paths rest on relays.
fleet-paths: test-deps build
	Integration/with-wireguard $(MATRIX) ^fleet --outages restart,new-address

former-paths: OUTAGES = restart,upgrade,uplink
former-paths: test-deps build former-programs
	$(call EACH_FORMER,Integration/with-wireguard $(MATRIX) ^former --former $$former --outages $(OUTAGES))

# Compares a busy machine before feltd, with it, and after `leasectl cleanup`: once for each of SEEDS seeds from SEED on.
# The test kernel is several times slower here, so it plays only a few, with WireGuard.
BUSY_MACHINE = Integration/BusyMachine/compare.py --programs $(RELEASE)
SEEDS = 300
.PHONY: busy-machine busy-machine-quick busy-machine-deps
busy-machine-deps: test-deps
	@{ $(call INSTALLED,python3-venv); } || apt-get install -y -qq --no-install-recommends python3-venv
	@[ -x .build/pycares/bin/pip ] || python3 -m venv .build/pycares
	@.build/pycares/bin/pip install --quiet --disable-pip-version-check pycares==5.2.1

busy-machine: busy-machine-deps build
	$(BUSY_MACHINE) --seed $(SEED) --seeds $(SEEDS) --jobs 4
	Integration/with-wireguard $(BUSY_MACHINE) --backends wireguard --seed $(SEED) --seeds $$(($(SEEDS) / 25 + 1)) --jobs 4

# The last seed has an owner's `-g` above Docker's rules, and `ufw route` below them.
busy-machine-quick: busy-machine-deps build
	$(BUSY_MACHINE) --seed 1 --seeds 8 --jobs 2
	$(BUSY_MACHINE) --seed 6075609 --seeds 1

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
.PHONY: applications-test application-deps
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
.PHONY: device-programs-test
device-programs-test: test-deps build build-tests
	@{ $(call INSTALLED,$(DEVICE_PACKAGES)); } || \
	    RUNLEVEL=1 DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $(DEVICE_PACKAGES)
	[ -d .build/bacnet/bacpypes3 ] || python3 -m pip install --quiet --target .build/bacnet bacpypes3==0.0.110
	FELT_BACNET=$(CURDIR)/.build/bacnet $(call TESTS,DeviceProgramTests)

# Who reaches what with every firewall and backend, with Docker, firewalld and Incus of a later Debian.
SUITE = trixie
.PHONY: newer-firewalls-test
newer-firewalls-test: test-deps build build-tests
	Integration/Containers/unpack-debian $(SUITE) .build/$(SUITE)
	FELT_RUNTIMES=$(CURDIR)/.build/$(SUITE)/bin $(call TESTS,/AccessTests /Firewall\w*Tests /RuntimeTests /Device\w*Tests /Name\w+Tests)

# The filter, names, CNI and the runtimes with the oldest programs that can be had (micromamba). .ci/run takes a sample
# with the old nft.
OLD_NFT_SAMPLE = a.tunnel.takes.only.members a.shop.cannot.borrow a.saved.ruleset doctor.resolves.a.real.name \
    a.removal.ends.open.connections
.PHONY: oldest-programs-test old-nft-sample
oldest-programs-test: test-deps build build-tests
	Integration/Containers/unpack-oldest .build/oldest
	FELT_RUNTIMES=$(CURDIR)/.build/oldest/bin $(call TESTS,/FilterTests /AllowRuleTests /Name\w*Tests /CNITests \
	    /RuntimeTests /AccessTests /Firewall\w*Tests /Device\w*Tests)

old-nft-sample: test-deps build build-tests
	Integration/Containers/unpack-oldest .build/old-nft nft
	FELT_RUNTIMES=$(CURDIR)/.build/old-nft/bin $(call TESTS,$(OLD_NFT_SAMPLE))

# Builds for arm64, and runs the unit tests, the simulator and two daemons in emulation.
.PHONY: arm64-test
arm64-test:
	Integration/arm64/run

runtimes:
	[ -x .build/runtimes/bin/nomad -a -x .build/runtimes/bin/podman -a -x .build/runtimes/bin/docker-compose ] || \
	    micromamba create --yes --quiet --prefix $(CURDIR)/.build/runtimes --channel conda-forge \
	        nomad podman docker-compose

# Searches every order of events in small clusters with the real LeaseLedger. `deep` takes longer.
check-ledger: build
	$(RELEASE)/check-ledger quick

# Injects faults that the search must find.
.PHONY: check-mutants
check-mutants: build
	$(RELEASE)/check-ledger mutants

# A search of the roster that takes longer than all of `quick access` together.
.PHONY: check-restore
check-restore: build
	$(RELEASE)/check-ledger deep "admin's disk is restored"

# Cuts the store off at CRASHES of its writes, and kills real daemons at as many of theirs: before a write, in the middle
# of it, or with the loss of everything that was not synced. `make test` does 150 of each.
CRASHES = 1200
.PHONY: crash-test
crash-test: test-deps build build-tests
	FELT_CRASHES=$(CRASHES) swift test --skip-build --filter CrashTests

# Simulates whole clusters on virtual time, with fixed seeds and a random one. A failing run prints the command that
# repeats it.
sim: build
	Sources/Proof/felt-sim/scenarios.sh $(RELEASE)/felt-sim full

sim-quick: build
	Sources/Proof/felt-sim/scenarios.sh $(RELEASE)/felt-sim quick

LINTERS = ruff==0.17.8 mypy==2.5.0
lint-deps:
	@{ $(call INSTALLED,shellcheck python3-venv); } || { apt-get update -qq && \
	    apt-get install -y -qq --no-install-recommends shellcheck python3-venv; }
	@[ -x .build/linters/bin/pip ] || python3 -m venv .build/linters
	@.build/linters/bin/pip install --quiet --disable-pip-version-check $(LINTERS)

.PHONY: lint-swift lint-scripts
lint: lint-swift lint-scripts

lint-swift:
	swift format lint --strict --recursive $(SOURCES)

lint-scripts: lint-deps
	.ci/lint-scripts

# The full Foundation would add 44 MB of ICU to small machines. felt-web is larger because of its HTTP server.
size: build
	Packaging/scripts/check-libraries.sh $(PROGRAMS)
	@for limit in feltd:30000000 leasectl:28000000 felt-web:34000000; do \
	    program=$${limit%:*}; limit=$${limit#*:}; \
	    strip -o $(RELEASE)/$$program.stripped $(RELEASE)/$$program; \
	    bytes=$$(stat -c %s $(RELEASE)/$$program.stripped); \
	    echo "$$program: $$bytes bytes stripped"; \
	    [ $$bytes -le $$limit ] || { echo "$$program is larger than $$limit bytes" >&2; exit 1; }; \
	    if grep -qa icudt $(RELEASE)/$$program.stripped; then echo "$$program has ICU linked in" >&2; exit 1; fi; \
	done

# Runs in its own network namespaces for about five minutes. Prints the results and writes them as JSON.
BENCH_PACKAGES = iperf3 iptables conntrack wireguard-tools systemd dnsmasq-base
bench-dataplane: build
	@{ $(call INSTALLED,$(BENCH_PACKAGES)); } || apt-get install -y -qq --no-install-recommends $(BENCH_PACKAGES)
	mkdir -p .build/bench
	Benchmarks/packets.py --feltd $(RELEASE)/feltd --json .build/bench/packets.json
	Benchmarks/packets.py --feltd $(RELEASE)/feltd --ipv6 --json .build/bench/packets-ipv6.json
	Benchmarks/rules.py --feltd $(RELEASE)/feltd
	Benchmarks/devices.py --feltd $(RELEASE)/feltd
	Benchmarks/dataplane.py --programs $(RELEASE) --json .build/bench/dataplane.json

# Measures how soon a new machine's containers are reachable. Measures flannel too if flanneld and etcd are in PATH.
.PHONY: bench-join
bench-join: build
	Benchmarks/join.py --feltd $(RELEASE)/feltd --json .build/bench-join.json

# Compares this build with the last release, and its gossip also with an earlier one, in turns. Fails if a figure is worse
# than noise. Takes about 15 minutes.
BENCH_FORMER = $(lastword $(FORMER))
BENCH_GOSSIP_FORMER = d6ac7d0
BENCH_ROUNDS = 5
.PHONY: bench-release
bench-release: build $(foreach commit,$(BENCH_FORMER) $(BENCH_GOSSIP_FORMER),.build/former/$(commit)/.build/release/feltd)
	@{ $(call INSTALLED,$(BENCH_PACKAGES) gcc libc6-dev serf python3-msgpack); } || { apt-get update -qq && \
	    apt-get install -y -qq --no-install-recommends $(BENCH_PACKAGES) gcc libc6-dev serf python3-msgpack; }
	/usr/bin/python3 Benchmarks/release.py --programs $(RELEASE) --rounds $(BENCH_ROUNDS) \
	    --former $(BENCH_FORMER)=.build/former/$(BENCH_FORMER)/.build/release \
	    --gossip-former $(BENCH_GOSSIP_FORMER)=.build/former/$(BENCH_GOSSIP_FORMER)/.build/release

# Measures what containers' names cost and how fast they spread, on 30 machines.
.PHONY: bench-names
bench-names: build
	Benchmarks/names.py --programs $(RELEASE)

# Counts an idle site's bytes at its router, in 15 minutes. UPLINK takes the options of Benchmarks/uplink.py.
.PHONY: bench-uplink
bench-uplink: test-deps build
	@{ $(call INSTALLED,python3-cryptography); } || { apt-get update -qq && \
	    apt-get install -y -qq --no-install-recommends python3-cryptography; }
	Integration/with-wireguard /usr/bin/python3 Benchmarks/uplink.py $(RELEASE) $(UPLINK)

# Runs every fuzz target for FUZZ_SECONDS, starting from its corpus. A crash fails and leaves its input in .build/fuzz.
# FUZZ_TARGETS="a b" selects targets. Inputs are at most as long as the longest one in the corpus, or 4,096 bytes.
FUZZ_SECONDS ?= 60
FUZZ_TARGETS ?= $(notdir $(wildcard Fuzz/Corpus/*))
FUZZ = .build/fuzz/release/felt-fuzz
# In MiB. If a row claims 4 GiB in a database of 512-byte pages, SQLite reserves a list of eight million pages without
# using it.
FUZZ_MALLOC = $$(case $$target in database) echo 80;; *) echo 16;; esac)
fuzz: deps
	FELT_FUZZ=1 swift build -c release --scratch-path .build/fuzz --product felt-fuzz
	@for target in $(FUZZ_TARGETS); do \
	    mkdir -p .build/fuzz/found/$$target; \
	    SWIFT_BACKTRACE=enable=no ASAN_OPTIONS=detect_leaks=0:quarantine_size_mb=16 FELT_FUZZ_TARGET=$$target \
	        $(FUZZ) -max_total_time=$(FUZZ_SECONDS) \
	        -rss_limit_mb=1024 -malloc_limit_mb=$(FUZZ_MALLOC) -timeout=10 -seed=1 -print_final_stats=1 -verbosity=0 -artifact_prefix=.build/fuzz/$$target- \
	        .build/fuzz/found/$$target Fuzz/Corpus/$$target >.build/fuzz/$$target.log 2>&1 \
	        || { tail -40 .build/fuzz/$$target.log; echo "$$target has crashed" >&2; exit 1; }; \
	    echo "$$target: $$(sed -n 's/^stat::number_of_executed_units: *//p' .build/fuzz/$$target.log) executions"; \
	done

# Builds only what it shows, without optimising it and without what debuggers and editors need. Most of the time goes into
# 330 C++ files of swift-crypto, which include the same headers. Compiling those once halves the time.
DEMO = $(CURDIR)/.build/demo
HEADERS = algorithm array functional memory string string_view type_traits utility vector
demo: deps
	@echo "Building feltd and leasectl. On two cores this takes about two minutes."
	@mkdir -p $(DEMO) && printf '#include <%s>\n' $(HEADERS) >$(DEMO)/headers.h
	@$(dir $(realpath $(shell command -v swift)))clang -x c++-header -std=c++17 -O0 -fPIC -fblocks -DSWIFT_PACKAGE=1 -DDEBUG=1 \
	    $(DEMO)/headers.h -o $(DEMO)/headers.pch
	@FELT_DEMO=1 swift build --scratch-path $(DEMO) --disable-index-store -debug-info-format none \
	    -Xcxx -include-pch -Xcxx $(DEMO)/headers.pch
	Integration/demo.py $(DEMO)/debug

.PHONY: cold-demo release-demo
cold-demo:
	rm -rf $(DEMO)
	$(MAKE) demo

release-demo: build
	Integration/demo.py $(RELEASE)

# Measures what 64 daemons write to disk while they are idle for ten minutes, and then under churn.
idle-writes: build
	Benchmarks/idle-writes

install: programs
	Packaging/scripts/install.sh $(RELEASE) "$(DESTDIR)"

deb-deps:
	@command -v dpkg-shlibdeps >/dev/null || apt-get install -y -qq --no-install-recommends dpkg-dev

.PHONY: rpm-deps
rpm-deps:
	@command -v rpmbuild >/dev/null || { apt-get update -qq && apt-get install -y -qq --no-install-recommends rpm; }

deb: programs deb-deps
	Packaging/scripts/deb.sh $(RELEASE) $(DEB_OUTPUT)

# Leaves a Debian package, an rpm, an archive for other distributions and their checksums in .build/files.
release: programs deb-deps rpm-deps
	Packaging/scripts/check-libraries.sh $(PROGRAMS)
	Packaging/scripts/release.sh $(RELEASE) .build/files

# Installs, runs, upgrades, removes and purges the package in a separate Debian root, and sets up two machines with it.
# Then tests the units' sandbox, their order at boot, that they hold up no boot, and the rpm.
test-deb: programs deb-deps rpm-deps
	@{ $(call INSTALLED,debootstrap systemd-container procps); } || \
	    apt-get install -y -qq --no-install-recommends debootstrap systemd-container procps
	Packaging/scripts/test-deb.sh $(RELEASE)
	Packaging/scripts/deb.sh $(RELEASE) $(DEB_OUTPUT)
	for part in up service boot names rpm; do \
	    Packaging/scripts/test-$$part.sh $(DEB_OUTPUT)/felt_"$$($(RELEASE)/leasectl --version)"_*.deb || exit; \
	done

# Lists the components of Felt with versions and licences (CycloneDX). Fails if one is missing.
sbom: build
	swift package resolve
	Packaging/scripts/sbom.py "$$(Packaging/scripts/version.sh)" $(PROGRAMS) >.build/felt.cdx.json
	@echo .build/felt.cdx.json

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
# Compares felt with serf (about 20 minutes). ROUNDS, NODES and QUIET are the options of Benchmarks/gossip/bench.py.
ROUNDS = 3
NODES = 16 64
QUIET = 60

bench-gossip: build
	@{ $(call INSTALLED,serf python3-msgpack); } || { apt-get update -qq && \
	    apt-get install -y -qq --no-install-recommends serf python3-msgpack; }
	/usr/bin/python3 Benchmarks/gossip/bench.py --feltd $(RELEASE)/feltd --nodes $(NODES) --rounds $(ROUNDS) --quiet $(QUIET) \
	    --json .build/bench-gossip.json

bench-gossip-scale: build
	python3 Benchmarks/gossip/bench.py --feltd $(RELEASE)/feltd --alone --nodes 16 64 100 150 --rounds 1 --changes 10 \
	    --kills 1 --cut 0 --quiet 0 --busy 0 --json .build/bench-gossip-scale.json

# Plays the lives of FLEETS fleets, drawn from the seeds from SEED on, or the files in STORY. Some machines begin with the
# last release. A failure leaves its story in .build/logs/chaos.
FLEET = Integration/with-wireguard Integration/Chaos/Fleet/fleet.py --programs $(RELEASE)
FLEETS = 5
.PHONY: chaos chaos-stories
chaos: test-deps build $(lastword $(FORMER_FOLDERS))/feltd
	$(FLEET) --former $(lastword $(FORMER_FOLDERS)) $(if $(STORY),--story $(STORY),--seed $(SEED) --seeds $(FLEETS))

# The stories that have found a fault, and two short ones from fixed seeds.
chaos-stories: test-deps build
	$(FLEET) --story Integration/Chaos/Stories/* --replays 0
	for seed in 6 8; do $(FLEET) --seed $$seed --steps 5 --replays 0 || exit; done

# Injects many faults at once into real daemons on one LAN, in real time. A failing run prints the command that repeats it
# and leaves .build/chaos/SEED.
CHAOS_PACKAGES = gcc libc6-dev
SEED = $(or $(FELT_SEED),$(shell od -An -N3 -tu4 /dev/urandom | tr -d ' '))
CHAOS = python3 Integration/Chaos/chaos.py --feltd $(RELEASE)/feltd --leasectl $(RELEASE)/leasectl

.PHONY: chaos-deps storm chaos-quick outsider soak
chaos-deps: deps
	@{ $(call INSTALLED,$(CHAOS_PACKAGES)); } || { apt-get update -qq && \
	    apt-get install -y -qq --no-install-recommends $(CHAOS_PACKAGES); }

storm: MINUTES = 5
storm: NODES = 8
storm: chaos-deps build
	$(CHAOS) --seed $(SEED) --minutes $(MINUTES) --nodes $(NODES)

# Runs fixed seeds for three and a half minutes. One of them has a pool that is just large enough.
chaos-quick: chaos-quick-4 chaos-quick-12
chaos-quick-%: chaos-deps build
	$(CHAOS) --seed $* --minutes 1.5 --nodes 8 --round 20

# An attacker without a key sends floods, forgeries and a replay, as fast as this machine can.
outsider: chaos-deps build
	python3 Integration/Chaos/outsider.py --feltd $(RELEASE)/feltd --leasectl $(RELEASE)/leasectl

# Runs daemons under churn. Half of them are left alone. Uses Debian's python3, because it finds Debian's matplotlib.
soak: MINUTES = 60
soak: NODES = 32
soak: chaos-deps build
	@{ $(call INSTALLED,python3-matplotlib); } || { apt-get update -qq && \
	    apt-get install -y -qq --no-install-recommends python3-matplotlib; }
	/usr/bin/python3 Integration/Chaos/soak.py --feltd $(RELEASE)/feltd --leasectl $(RELEASE)/leasectl \
	    --minutes $(MINUTES) --nodes $(NODES)

clean:
	rm -rf .build
