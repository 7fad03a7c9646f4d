# The measurements of Documentation/performance.md.

.PHONY: bench-dataplane bench-join bench-release bench-names bench-uplink bench-gossip bench-gossip-scale idle-writes
.PHONY: bench-relay bench-rivals bench-growth

# Runs in its own network namespaces for about twenty minutes. Prints the results and writes them as JSON.
BENCH_PACKAGES = gcc libc6-dev iptables wireguard-tools systemd dnsmasq-base
bench-dataplane: build ## the cost of a packet, and of changes to the kernel
	@$(call APT_INSTALL,$(BENCH_PACKAGES))
	mkdir -p .build/bench
	Benchmarks/packets.py --feltd $(RELEASE)/feltd --json .build/bench/packets.json
	Benchmarks/packets.py --feltd $(RELEASE)/feltd --ipv6 --json .build/bench/packets-ipv6.json
	FELT_KERNEL=real-time Integration/with-wireguard Benchmarks/packets.py --feltd $(RELEASE)/feltd \
	    --only 'Felt, wireguard' --turn 0.01
	Benchmarks/forgeries.py --feltd $(RELEASE)/feltd
	Benchmarks/rules.py --feltd $(RELEASE)/feltd
	Benchmarks/devices.py --feltd $(RELEASE)/feltd
	Benchmarks/dataplane.py --programs $(RELEASE) --json .build/bench/dataplane.json

# Measures how soon a new machine's containers are reachable. Measures flannel too if flanneld and etcd are in PATH.
bench-join: build ## how soon a new machine's containers are reachable
	Benchmarks/join.py --feltd $(RELEASE)/feltd --json .build/bench-join.json

# Compares this build with the last release, and its gossip with serf, in turns. Fails if a figure is worse than the
# release's by more than noise. Takes about 30 minutes.
BENCH_ROUNDS = 5
bench-release: build $(lastword $(FORMER_FOLDERS))/feltd ## compares with the last release and with serf
	@$(call APT_INSTALL,$(BENCH_PACKAGES) serf python3-msgpack)
	/usr/bin/python3 Benchmarks/release.py --programs $(RELEASE) --rounds $(BENCH_ROUNDS) \
	    --former $(lastword $(FORMER))=$(lastword $(FORMER_FOLDERS))

# Nebula and wireguard-go of Debian testing. Remove .build/rivals to get newer ones.
RIVALS = .build/rivals/usr/bin/nebula
$(RIVALS):
	Benchmarks/unpack-rivals .build/rivals

# Measures the relayed path of this build, the last release and Nebula, in turns. Takes about two minutes.
bench-relay: build $(RIVALS) $(lastword $(FORMER_FOLDERS))/feltd ## what a relay costs, beside Nebula's
	@$(call APT_INSTALL,gcc libc6-dev ethtool linux-perf)
	Benchmarks/relay.py --feltd $(RELEASE)/feltd --former $(lastword $(FORMER_FOLDERS))/feltd --system-calls \
	    --json .build/bench-relay.json

# Compares Felt with Nebula, wireguard-go and Swarm in a LAN, and a dead relay with Nebula's. Takes about three minutes.
bench-rivals: build $(RIVALS) ## compares with Nebula, wireguard-go and Swarm
	@$(call APT_INSTALL,gcc libc6-dev ethtool wireguard-tools docker.io busybox-static)
	Benchmarks/rivals.py --feltd $(RELEASE)/feltd --json .build/bench-rivals.json

# Uses Debian's python3, because that finds Debian's cryptography. Takes about four minutes.
bench-growth: build ## each command, at a usual size and at ten times that
	@$(call APT_INSTALL,python3-cryptography)
	/usr/bin/python3 Benchmarks/growth.py --programs $(RELEASE)

# Measures what containers' names cost and how fast they spread, on 30 machines.
bench-names: build ## what names cost, and how fast they spread
	Benchmarks/names.py --programs $(RELEASE)

# Counts an idle site's bytes at its router, in 15 minutes. UPLINK takes the options of Benchmarks/uplink.py.
bench-uplink: test-deps build ## an idle site's bytes
	@$(call APT_INSTALL,python3-cryptography)
	Integration/with-wireguard /usr/bin/python3 Benchmarks/uplink.py $(RELEASE) $(UPLINK)

# Compares felt with serf (about 20 minutes). ROUNDS, NODES and QUIET are the options of Benchmarks/gossip/bench.py.
ROUNDS = 3
NODES = 16 64
QUIET = 60

bench-gossip: build ## gossip beside serf
	@$(call APT_INSTALL,serf python3-msgpack)
	/usr/bin/python3 Benchmarks/gossip/bench.py --feltd $(RELEASE)/feltd --nodes $(NODES) --rounds $(ROUNDS) --quiet $(QUIET) \
	    --json .build/bench-gossip.json

bench-gossip-scale: build ## gossip among up to 150 daemons
	python3 Benchmarks/gossip/bench.py --feltd $(RELEASE)/feltd --alone --nodes 16 64 100 150 --rounds 1 --changes 10 \
	    --kills 1 --cut 0 --quiet 0 --busy 0 --json .build/bench-gossip-scale.json

# Measures what 64 daemons write to disk while they are idle for ten minutes, and then under churn.
idle-writes: build ## what idle daemons write to disk
	Benchmarks/idle-writes
