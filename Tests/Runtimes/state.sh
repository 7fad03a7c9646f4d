# shellcheck shell=sh
# The state of a fake runtime: one file for each setting, in the folder $FAKE_RUNTIME.
#
# The fakes answer as Docker 26.1.5, podman 3.4.4, podman 5.8.2 and Incus 6.0 do, without the fields that leasectl
# ignores. Their containers are web, which runs, db, which has the fixed address .77, and a stopped or third one.

# setting NAME [DEFAULT]
setting() { cat "$FAKE_RUNTIME/$1" 2>/dev/null || printf '%s' "${2:-}"; }

has_network() { [ -e "$FAKE_RUNTIME/label" ]; }

fail() { # status, message
    echo "$2" >&2
    exit "$1"
}

# Logs a command that changes something. It fails if its number is the setting `failing`.
change() {
    echo "$*" >>"$FAKE_RUNTIME/changes"
    [ "$(wc -l <"$FAKE_RUNTIME/changes")" != "$(setting failing)" ] || fail 1 "$(setting reason 'Error: busy')"
}

# Stores the label among the arguments of a command that creates or changes the network.
keep_label() {
    for word; do
        case $word in *felt.lease=*) printf '%s' "${word#*=}" >"$FAKE_RUNTIME/label" ;; esac
    done
}

# Answers a command that is the same for Docker and podman.
answer_like_docker() {
    case "$1 $2" in
    'ps --all') for name in $(setting containers); do echo "$name"; done ;;
    'container inspect') echo "[{\"Id\": \"$3-id\", \"State\": {\"Running\": true}}]" ;;
    'network create') change "$@" && keep_label "$@" ;;
    'network rm') change "$@" && rm "$FAKE_RUNTIME/label" ;;
    'network connect' | 'network disconnect' | stop* | start*) change "$@" ;;
    *) fail 2 "the fake does not know: $*" ;;
    esac
}
