#!/usr/bin/env bash
# Plays the scenarios of felt-sim with fixed seeds and a random one: scenarios.sh FELT-SIM quick|full
set -euo pipefail
program=$1
size=$2
failed=0
# A whole node walks through sets, so their order is part of a run.
export SWIFT_DETERMINISTIC_HASHING=1

play() {
    "$program" run "$@" || failed=1
    echo
}

random=$(od -An -N4 -tu4 /dev/urandom | tr -d ' ')
scenarios="join joiner idle change kill crash restart churn partition flap asymmetric pause clone restore move full-pool pressure years removal theft"
# The quick run must pass each time, so it uses only fixed seeds: a failure is then caused by the change under test.
if [ "$size" = quick ]; then
    for scenario in $scenarios; do
        for seed in 1 2; do play --scenario "$scenario" --nodes 16 --seed "$seed" --loss 0.05; done
    done
    play --scenario join --nodes 64 --seed 1
    play --scenario idle --nodes 256 --seed 1
    for scenario in idle joiner crash restart partition theft; do
        play --scenario "$scenario" --nodes 64 --seed 1 --loss 0.05 --nat 0.5
    done
    for seed in 1 2 3 4; do play --scenario routers --nodes 10 --seed $seed --minutes 10 --loss 0.02; done
    "$program" paths --runs 1 || failed=1
    "$program" paths --scenario stopped-neighbour --seed 2 --runs 10 || failed=1
    "$program" paths --scenario mixed --runs 20 || failed=1
    "$program" paths --scenario mixed --runs 2 --check-goals || failed=1
    "$program" paths --scenario metered-failover --check-goals || failed=1
    "$program" paths --scenario power-cuts --seed 2 --runs 24 || failed=1
    "$program" paths --scenario managed-power-cuts --seed 2 --runs 12 || failed=1
    "$program" paths --mutants || failed=1
    for scenario in $scenarios; do play --scenario "$scenario" --nodes 16 --seed 1 --loss 0.05 --nat 0.5 --metered 0.4; done
    for seed in 1 2; do play --scenario routers --nodes 10 --seed $seed --minutes 10 --loss 0.02 --metered 0.5; done
    "$program" paths --scenario mixed --runs 5 --metered || failed=1
    "$program" uplink --machines 3 --round-trip 700 --limit 5 || failed=1
    "$program" uplink --machines 32 --public 3 --minutes 14 --round-trip 700 --limit 9 || failed=1
    "$program" uplink --metered 9 --limit 1 || failed=1
    "$program" uplink --machines 4 --metered 2 --case pages --limit 1 || failed=1
    "$program" uplink --machines 4 --metered 1 --case public-off --limit 3 || failed=1
else
    # About an hour of one processor. The cost of a run grows with the square of its nodes, and more behind NAT.
    "$program" paths --runs 2 --seed "$random" || failed=1
    "$program" paths --scenario mixed --runs 60 --seed "$random" || failed=1
    "$program" paths --scenario power-cuts --runs 60 --seed "$random" || failed=1
    "$program" paths --scenario managed-power-cuts --runs 40 --seed "$random" || failed=1
    "$program" paths --check-goals || failed=1
    "$program" paths --scenario mixed --runs 4 --seed "$random" --check-goals || failed=1
    "$program" paths --seed "$random" --metered || failed=1
    "$program" paths --scenario mixed --runs 20 --seed "$random" --metered || failed=1
    "$program" uplink --machines 50 --public 3 --minutes 30 --round-trip 700 --limit 15 || failed=1
    "$program" uplink --machines 50 --public 3 --metered 47 --limit 1 || failed=1
    "$program" uplink --machines 50 --public 3 --metered 47 --reboots 4 --limit 3 || failed=1
    for case in pages own-page doctors; do
        "$program" uplink --machines 5 --metered 2 --case "$case" --minutes 1440 --limit 1 || failed=1
    done
    for scenario in $scenarios; do
        play --scenario "$scenario" --nodes 64 --seed "$random" --loss 0.05 --duplication 0.01 --minutes 2
        play --scenario "$scenario" --nodes 48 --seed "$random" --loss 0.05 --nat 0.5
        play --scenario "$scenario" --nodes 32 --seed "$random" --loss 0.05 --nat 0.5 --metered 0.4 --minutes 5
    done
    play --scenario routers --nodes 32 --seed "$random" --loss 0.05 --nat 0.5 --metered 0.4 --minutes 10
    for seed in $(seq "$random" $((random + 19))); do
        play --scenario routers --nodes 12 --seed "$seed" --minutes 30 --loss 0.02
    done
    play --scenario idle --nodes 256 --minutes 10
    play --scenario idle --nodes 128 --seed "$random" --nat 0.9 --minutes 2
    for loss in 0.1 0.2; do play --scenario pause --nodes 64 --seed "$random" --loss $loss --minutes 4; done
    for scenario in join change; do play --scenario $scenario --nodes 256 --seed "$random" --loss 0.05; done
    for scenario in partition removal; do play --scenario $scenario --nodes 128 --seed "$random" --latency 5-25; done
    for scenario in idle joiner crash; do play --scenario $scenario --nodes 1000 --seed "$random"; done
    play --scenario churn --nodes 1000 --minutes 0.25 --seed "$random"
fi
exit $failed
