# shellcheck shell=bash disable=SC2034  # The other scripts use the variables.
# What the image's scripts share.
set -euo pipefail
state=/var/lib/felt token=/etc/felt/token
# The digest of a FELTD_JOIN whose token `felt-setup join` has replaced.
replaced_variable=/etc/felt/replaced-variable
# Exists once the image's feltd has started, and is locked while it runs. The package uses /run/felt too.
marker=/run/felt/image
# In feltd's container: the process ID of felt-supervisor, and a file that asks it to restart feltd.
supervisor=/run/supervisor.pid restart_request=/run/restart
# feltd writes the first file. Its copy outlasts a boot.
subnet_file=/run/felt/subnet.env saved_subnet=$state/subnet.env
other_feltd="another feltd runs on this host, probably the package's. Uninstall the image,"
other_feltd+=" or uninstall the package and run \`docker compose restart\`"

fail() { # status, message
    echo "${0##*/}: $2" >&2
    exit "$1"
}

feltd_answers() { leasectl status >/dev/null 2>&1 || [ $? != 3 ]; }
own_feltd_runs() { [ -e $marker ] && ! flock --nonblock --shared $marker true; }
other_feltd_runs() { [ -S /run/felt/feltd.sock ] && feltd_answers && ! own_feltd_runs; }

# Matches a regular expression against `leasectl status -o jsonl`, whether or not the machine is healthy.
status_has() { [[ $(leasectl status -o jsonl 2>/dev/null) =~ $1 ]]; }

has_join_variable() { [[ ${FELTD_JOIN:-} == *[![:space:],]* ]]; }
variable_has_token() { [[ ${FELTD_JOIN:-} == *[Ff]elt[0-9]-A* ]]; }
variable_digest() { sha256sum <<<"${FELTD_JOIN:-}"; }

# Fails and says why if feltd would refuse the settings. It changes nothing, and also works while feltd runs.
check_settings() { feltd up --dry-run --run-dir /tmp "$@" >/dev/null; }

# Prints a line once the watch is in place, and one for each event.
watch_files() { exec inotifywait --monitor --event "$@" 2>&1; }

# Replaces a file with standard input, atomically and durably, unless it has that text already.
update_file() { # path
    local text
    text=$(cat)
    cmp --silent - "$1" <<<"$text" || { echo "$text" >"$1.new" && sync "$1.new" && mv "$1.new" "$1" && sync "${1%/*}"; }
}

# Keeps a copy of one of feltd's files, passed through a filter. Only feltd's removal of the file removes the copy: after
# a boot, the file is missing as well.
mirror() { # file, copy, filter
    local event
    # The watch fails if the host's inotify instances are used up. Its error is a line too, so each attempt makes a copy.
    while :; do
        while read -r event; do
            if [ -s "$1" ]; then
                "${@:3}" <"$1" | update_file "$2" || echo "Cannot write $2" >&2
            elif [ "$event" = "${1%/*}/ DELETE ${1##*/}" ]; then
                rm -f "$2"
            fi
        done < <(watch_files moved_to,delete --include "/(${1##*/}|${2##*/})\$" "${1%/*}" "${2%/*}")
        sleep 2
    done
}

# Saves the subnet for felt-guard, until the container ends. The subshell keeps the watcher from becoming a child of feltd.
start_saving_subnet() { (mirror $subnet_file $saved_subnet cat &); }

# Whether felt-guard's plugin listens. It shares the host's network namespace.
has_guard() { grep -q '/felt-guard\.sock$' /proc/net/unix; }
no_guard="Docker's plugin felt-guard does not run, so containers are unprotected at a boot;"
no_guard+=" see \`docker compose logs network\`"

# Replaces this process with feltd, set up as in feltd.service.
exec_feltd() {
    export FELTD_CONTROL_GROUP=${FELTD_CONTROL_GROUP:-felt} FELTD_FORWARD_CONTAINERS=${FELTD_FORWARD_CONTAINERS:-true}
    # Under a service manager, feltd expects the services for names, and reports them even if they have never started.
    export NOTIFY_SOCKET=/dev/null
    exec flock --no-fork $marker feltd
}
