# Searches, simulations and labs that run outside the Swift tests.

.PHONY: deep check-ledger check-mutants check-restore sim sim-quick fuzz path-matrix fleet-paths former-paths \
    busy-machine-deps busy-machine busy-machine-quick chaos chaos-stories long-stories chaos-deps storm chaos-quick \
    former-verdicts outsider soak cold-demo debug-demo release-demo

# The long proofs, in three lanes: those that wait for real time-outs, those that can bear a busy machine, and those that
# only compute. All of them run, even if one fails, and a second run goes on where the first ended.
DEEP_TIMED = test-deb test-debian-13 newest-nft-test newer-firewalls-test oldest-programs-test applications-test \
    device-programs-test firewall-programs-test test-image test-kubernetes old-docker-test fresh-seeds crash-test \
    busy-machine outsider test-rolling
DEEP_PATIENT = chaos long-stories arm64-test former-release-test former-paths fleet-paths storm path-matrix \
    former-verdicts alert-week
DEEP_COMPUTED = sim fuzz check-restore check-mutants cold-demo
deep: ci-deps build build-tests former-programs ## the long tests, with new seeds: several hours on two idle cores
	@MAKEFLAGS="$$MAKEFLAGS MINUTES=10 FUZZ_SECONDS=20 SEEDS=200" .ci/deep '$(DEEP_TIMED)' '$(DEEP_PATIENT)' '$(DEEP_COMPUTED)'

# Searches every order of events in small clusters with the real LeaseLedger. `deep` takes longer.
check-ledger: build ## searches every order of events in small clusters
	$(RELEASE)/check-ledger quick

check-mutants: build ## injects faults that the search must find
	$(RELEASE)/check-ledger mutants

# Searches of the roster that take longer than all of `quick access` together.
check-restore: build ## searches the restore of an admin's disk, also beside a replacement
	$(RELEASE)/check-ledger deep "admin's disk is restored"
	$(RELEASE)/check-ledger deep "a replacement"

# Simulates whole clusters on virtual time, with fixed seeds and a random one. A failing run prints the command that
# repeats it.
sim: build ## simulates whole clusters
	Sources/Proof/felt-sim/scenarios.sh $(RELEASE)/felt-sim full

sim-quick: build ## smaller clusters, with fixed seeds
	Sources/Proof/felt-sim/scenarios.sh $(RELEASE)/felt-sim quick

# Runs every fuzz target for FUZZ_SECONDS, starting from its corpus. A crash fails and leaves its input in .build/fuzz.
# FUZZ_TARGETS="a b" selects targets. Inputs are at most as long as the longest one in the corpus, or 4,096 bytes.
FUZZ_SECONDS ?= 60
FUZZ_TARGETS ?= $(notdir $(wildcard Fuzz/Corpus/*))
FUZZ = .build/fuzz/release/felt-fuzz
# In MiB. If a row claims 4 GiB in a database of 512-byte pages, SQLite reserves a list of eight million pages without
# using it.
FUZZ_MALLOC = $$(case $$target in database) echo 80;; *) echo 16;; esac)
fuzz: deps ## libFuzzer for all parsers (FUZZ_SECONDS, FUZZ_TARGETS)
	FELT_FUZZ=1 $(SWIFT_BUILD) -c release --scratch-path .build/fuzz --product felt-fuzz
	@for target in $(FUZZ_TARGETS); do \
	    mkdir -p .build/fuzz/found/$$target; \
	    SWIFT_BACKTRACE=enable=no ASAN_OPTIONS=detect_leaks=0:quarantine_size_mb=16 FELT_FUZZ_TARGET=$$target \
	        $(FUZZ) -max_total_time=$(FUZZ_SECONDS) \
	        -rss_limit_mb=1024 -malloc_limit_mb=$(FUZZ_MALLOC) -timeout=10 -seed=1 -print_final_stats=1 -verbosity=0 -artifact_prefix=.build/fuzz/$$target- \
	        .build/fuzz/found/$$target Fuzz/Corpus/$$target >.build/fuzz/$$target.log 2>&1 \
	        || { tail -40 .build/fuzz/$$target.log; echo "$$target has crashed" >&2; exit 1; }; \
	    echo "$$target: $$(sed -n 's/^stat::number_of_executed_units: *//p' .build/fuzz/$$target.log) executions"; \
	done

# ROWS selects topologies, and OUTAGES outages.
MATRIX = Integration/PathMatrix/matrix.py --programs $(RELEASE)
ROWS = '^(?!former|fleet)'
KIBIBYTES = 1024
path-matrix: test-deps build ## real daemons in many topologies and outages (ROWS, OUTAGES)
	Integration/with-wireguard $(MATRIX) $(ROWS) --seed $(SEED) --kibibytes $(KIBIBYTES) --jobs 4 \
	    $(OUTAGES:%=--outages %)

# So many sites that their idle paths rest on relays.
fleet-paths: test-deps build ## the same for a fleet of sites
	Integration/with-wireguard $(MATRIX) ^fleet --outages restart,new-address

former-paths: OUTAGES = restart,upgrade,uplink
former-paths: test-deps build former-programs ## the same beside the last release
	$(call EACH_FORMER,Integration/with-wireguard $(MATRIX) ^former --former $$former --outages $(OUTAGES))

# Sends the same packets through the last release's firewall rules and the new ones, also at a boot. Only the changes in
# intended.py may show. The test kernel is several times slower, so it gets only the setups with WireGuard, and fewer packets.
VERDICTS = Integration/Verdicts/verdicts.py --programs $(RELEASE) --former $(lastword $(FORMER_FOLDERS)) --seed $(SEED)
former-verdicts: test-deps build $(lastword $(FORMER_FOLDERS))/feltd ## compares the firewall's verdicts with the last release's (SEED)
	$(VERDICTS) '^(?!auto|default|wireguard)'
	Integration/with-wireguard $(VERDICTS) '^(auto|default|wireguard)' --packets 2000

# Compares a busy machine before feltd, with it, and after `leasectl cleanup`: once for each of SEEDS seeds from SEED on.
# The test kernel is several times slower here, so it plays only a few, with WireGuard.
BUSY_MACHINE = Integration/BusyMachine/compare.py --programs $(RELEASE)
SEEDS = 300
busy-machine-deps: test-deps
	@$(call APT_INSTALL,python3-venv ipset)
	@[ -x .build/pycares/bin/pip ] || python3 -m venv .build/pycares
	@.build/pycares/bin/pip install --quiet --disable-pip-version-check pycares==5.2.1

busy-machine: busy-machine-deps build ## compares a busy machine with and without feltd (SEED, SEEDS)
	$(BUSY_MACHINE) --seed $(SEED) --seeds $(SEEDS) --jobs 8
	Integration/with-wireguard $(BUSY_MACHINE) --backends wireguard --seed $(SEED) --seeds $$(($(SEEDS) / 25 + 1)) --jobs 4

# Seed 12 has nftables policies, 24 an internal network with IPv6 and a reload like Shorewall's, 6075609 an owner's `-g`
# above Docker's rules with `ufw route` below them, 118588 a rule against only the containers' own calls, 118728 one
# against new UDP flows to them, and 3590477 and 3590574 an owner's ACCEPT above Docker's isolation. 10 and 21 have a
# list of ports, and 7 has peers on both ways. In 3580522 doctor's command must spare bridged virtual machines. Those that
# wait for `status` come first.
busy-machine-quick: busy-machine-deps build ## the same with fixed seeds
	$(BUSY_MACHINE) --seed 3 4 6 7 8 10 12 21 118588 118728 3580522 1 2 5 24 6075609 3590477 3590574 --jobs 8

# Plays the lives of FLEETS fleets, drawn from the seeds from SEED on, or the files in STORY. Some machines begin with the
# last release. A failure leaves its story in .build/logs/chaos.
FLEET = Integration/with-wireguard Integration/Chaos/Fleet/fleet.py --programs $(RELEASE)
FLEETS = 5
chaos: test-deps build $(lastword $(FORMER_FOLDERS))/feltd ## plays fleets' stories (SEED, FLEETS, STORY)
	$(FLEET) --former $(lastword $(FORMER_FOLDERS)) $(if $(STORY),--story $(STORY),--seed $(SEED) --seeds $(FLEETS))

# A week of twenty machines that `leasectl alert` watches. WEEK takes the script's options.
.PHONY: alert-week
alert-week: test-deps build $(lastword $(FORMER_FOLDERS))/feltd ## leasectl alert among twenty machines, through a week's faults
	Integration/with-wireguard Integration/Chaos/alert-week.py --programs $(RELEASE) \
	    --former $(lastword $(FORMER_FOLDERS)) $(WEEK)

long-stories: test-deps build ## the stories that are too long for CI
	$(FLEET) --story Integration/Chaos/LongStories/* --replays 0

# The stories that have found a fault, and two short ones from fixed seeds.
chaos-stories: test-deps build ## the stories that have found a fault
	printf '%s\n' Integration/Chaos/Stories/* | xargs --max-procs=2 --max-args=10 $(FLEET) --replays 0 --story
	printf '%s\n' 6 8 | xargs --max-procs=2 --max-args=1 $(FLEET) --steps 5 --replays 0 --seed

# Injects many faults at once into real daemons on one LAN, in real time. A failing run prints the command that repeats it
# and leaves .build/chaos/SEED.
CHAOS_PACKAGES = gcc libc6-dev
SEED = $(or $(FELT_SEED),$(shell od -An -N3 -tu4 /dev/urandom | tr -d ' '))
CHAOS = python3 Integration/Chaos/chaos.py --feltd $(RELEASE)/feltd --leasectl $(RELEASE)/leasectl

chaos-deps: deps
	@$(call APT_INSTALL,$(CHAOS_PACKAGES))

storm: MINUTES = 5
storm: NODES = 8
storm: chaos-deps build ## many faults at once on one LAN (SEED, MINUTES, NODES)
	$(CHAOS) --seed $(SEED) --minutes $(MINUTES) --nodes $(NODES)

# Runs fixed seeds for three and a half minutes. One of them has a pool that is just large enough.
chaos-quick: chaos-quick-4 chaos-quick-12 ## two short storms
chaos-quick-%: chaos-deps build
	$(CHAOS) --seed $* --minutes 1.5 --nodes 8 --round 20

# An attacker without a key sends floods, forgeries and a replay, as fast as this machine can.
outsider: chaos-deps build ## floods, forgeries and replays from a host without a key
	python3 Integration/Chaos/outsider.py --feltd $(RELEASE)/feltd --leasectl $(RELEASE)/leasectl

# Runs daemons under churn, and leaves half of them alone. No other target runs it. It uses Debian's python3, because that
# finds Debian's matplotlib.
soak: MINUTES = 60
soak: NODES = 32
soak: chaos-deps build ## an hour of churn, to find leaks; only by hand
	@$(call APT_INSTALL,python3-matplotlib)
	/usr/bin/python3 Integration/Chaos/soak.py --feltd $(RELEASE)/feltd --leasectl $(RELEASE)/leasectl \
	    --minutes $(MINUTES) --nodes $(NODES)

# Runs the README's two commands on the last commit, in a root that has only what Swift's image has.
cold-demo: rehearsal-deps ## the README's commands, on the last commit in a new root
	Packaging/rehearsal/rehearse.py readme $(REHEARSAL)

# The last step of `make test`, for a tree in which all tests are built.
debug-demo: debug-feltd debug-leasectl ## the demo, once all tests are built
	Integration/demo.py .build/debug

# The test kernel has WireGuard, so there the demo also shows the default.
release-demo: build ## the demo with release programs, on both kernels
	Integration/demo.py $(RELEASE)
	Integration/with-wireguard Integration/demo.py $(RELEASE)
