#!/usr/bin/env bash
# Plays the scenarios of felt-sim with fixed seeds and a random one: scenarios.sh FELT-SIM quick|full
set -euo pipefail
program=$1
size=$2
failed=0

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
    "$program" paths --scenario mixed --runs 40 || failed=1
    "$program" paths --scenario mixed --runs 4 --check-goals || failed=1
    "$program" paths --scenario metered-failover --check-goals || failed=1
    "$program" paths --mutants || failed=1
    for scenario in $scenarios; do play --scenario "$scenario" --nodes 16 --seed 1 --loss 0.05 --nat 0.5 --metered 0.4; done
    for seed in 1 2; do play --scenario routers --nodes 10 --seed $seed --minutes 10 --loss 0.02 --metered 0.5; done
    "$program" paths --scenario mixed --runs 10 --metered || failed=1
    "$program" uplink --machines 3 --round-trip 700 --limit 5 || failed=1
    "$program" uplink --machines 32 --public 3 --minutes 14 --round-trip 700 --limit 9 || failed=1
    "$program" uplink --metered 9 --limit 1 || failed=1
    "$program" uplink --machines 4 --metered 2 --case pages --limit 1 || failed=1
    "$program" uplink --machines 4 --metered 1 --case public-off --limit 3 || failed=1
else
    "$program" paths --runs 3 --seed "$random" || failed=1
    "$program" paths --scenario mixed --runs 100 --seed "$random" || failed=1
    "$program" paths --check-goals || failed=1
    "$program" paths --scenario mixed --runs 10 --seed "$random" --check-goals || failed=1
    "$program" paths --seed "$random" --metered || failed=1
    "$program" paths --scenario mixed --runs 40 --seed "$random" --metered || failed=1
    "$program" uplink --machines 50 --public 3 --minutes 30 --round-trip 700 --limit 15 || failed=1
    "$program" uplink --machines 200 --public 3 --metered 197 --limit 1 || failed=1
    "$program" uplink --machines 200 --public 3 --metered 197 --reboots 1 --limit 3 || failed=1
    for case in pages own-page doctors; do
        "$program" uplink --machines 5 --metered 2 --case "$case" --minutes 1440 --limit 1 || failed=1
    done
    for scenario in $scenarios routers; do
        for seed in 1 2 "$random"; do
            play --scenario "$scenario" --nodes 32 --seed "$seed" --loss 0.05 --nat 0.5 --metered 0.4 --minutes 10
        done
    done
    for seed in $(seq 50) "$random"; do play --scenario routers --nodes 12 --seed "$seed" --minutes 30 --loss 0.02; done
    for scenario in $scenarios; do
        for seed in 1 2 "$random"; do
            play --scenario "$scenario" --nodes 64 --seed "$seed" --loss 0.05 --duplication 0.01 --minutes 2
        done
    done
    for nodes in 64 256 1000; do play --scenario idle --nodes $nodes --minutes 10; done
    for scenario in $scenarios; do play --scenario "$scenario" --nodes 64 --seed "$random" --loss 0.05 --nat 0.5; done
    for share in 0.5 0.9; do play --scenario idle --nodes 256 --seed "$random" --nat $share --minutes 10; done
    for loss in 0.1 0.2; do play --scenario pause --nodes 64 --seed "$random" --loss $loss --minutes 10; done
    # 300 nodes on 256 subnets.
    play --scenario full-pool --nodes 300 --seed 1 --minutes 0.25
    play --scenario join --nodes 256 --seed "$random"
    play --scenario joiner --nodes 1000 --seed "$random"
    play --scenario change --nodes 1000 --loss 0.05
    play --scenario crash --nodes 1000 --seed "$random"
    play --scenario joiner --nodes 5000 --minutes 0.1 --seed "$random"
    play --scenario churn --nodes 1000 --minutes 0.25 --seed "$random"
    play --scenario idle --nodes 20000 --minutes 0.25
    play --scenario partition --nodes 256 --seed "$random"
    play --scenario removal --nodes 250 --latency 5-25 --seed "$random"
fi
exit $failed
