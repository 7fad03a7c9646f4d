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

# Like felt-guard.service, but later: other containers start at the same time.
load_boot_rules() {
    # Once feltd has run, the kernel has newer rules.
    if [ ! -s $state/boot.nft ] || [ -e /run/felt/subnet.env ]; then return; fi
    timeout 6 nft --file $state/boot.nft || echo "nft has not loaded $state/boot.nft" >&2
}

# Replaces this process with feltd, set up as in feltd.service.
exec_feltd() {
    export FELTD_CONTROL_GROUP=${FELTD_CONTROL_GROUP:-felt} FELTD_FORWARD_CONTAINERS=${FELTD_FORWARD_CONTAINERS:-true}
    # Under a service manager, feltd expects the services for names, and reports them even if they have never started.
    export NOTIFY_SOCKET=/dev/null
    exec flock --no-fork $marker feltd
}
