# Alert rules for felt-web's metrics. List this file under `rule_files` in prometheus.yml, and scrape every machine.
# Each `for` outlasts a restart, a reboot or a search for a new path.
groups:
  - name: felt
    rules:
      - alert: FeltDaemonDown
        expr: felt_up == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "feltd on {{ $labels.instance }} does not answer"
          description: "Run `systemctl status feltd` there."

      # Without it, all other alerts of a machine would end silently.
      - alert: FeltMetricsMissing
        expr: up == 0 and on (job, instance) last_over_time(felt_up[1d])
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "felt-web on {{ $labels.instance }} cannot be scraped"
          description: "If the machine is running, run `systemctl status felt-web` there."

      - alert: FeltNotReady
        expr: felt_ready == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "feltd on {{ $labels.instance }} is not ready"
          description: "`leasectl status` there says why."

      - alert: FeltRulesUnenforced
        expr: felt_problem{problem="rules-unenforced"}
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot enforce the allow rules"
          description: "Run `leasectl doctor` there."

      - alert: FeltRoutesWrong
        expr: felt_dataplane_in_sync == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The routes or the firewall of {{ $labels.instance }} are not as planned"
          description: "Run `leasectl doctor` there."

      - alert: FeltStoreFailing
        expr: felt_store_healthy == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "feltd on {{ $labels.instance }} cannot write its store"
          description: "Check whether the disk is full or failing."

      # All problems without an alert of their own.
      - alert: FeltOtherProblem
        expr: felt_problem{problem!~"not-ready|no-subnet|rules-unenforced|dataplane|store|no-path"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has the problem {{ $labels.problem }}"
          description: "`leasectl status` there explains it."

      - alert: FeltNoPath
        expr: max by (job, instance, peer) (felt_machine_info{path="none", liveness=~"alive|suspect"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no path to the containers of {{ $labels.peer }}"
          description: "`leasectl status --all` names the cause and the fix."

      # A machine that is cut off considers all others down, so at least half of the scraped machines must agree.
      - alert: FeltMachineDown
        expr: >-
          count by (job, peer, peer_id) (felt_machine_info{health="down"})
          >= count by (job, peer, peer_id) (felt_machine_info) / 2
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} is off or cut off"
          description: "Check its power and its uplink."

      # A machine that has left the cluster for good holds no subnet.
      - alert: FeltMachineStopped
        expr: max by (job, peer, peer_id) (felt_machine_info{liveness="left", subnet!=""})
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} was shut down, or its feltd was stopped"
          description: "Start it again."

      - alert: FeltSubnetConflict
        expr: max by (job) (felt_lease_conflicts) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Two machines claim the same subnet"
          description: "`leasectl status --all` names them."

      - alert: FeltNetworkNearlyFull
        expr: max by (job) (felt_pool_subnets_used / felt_pool_subnets) > 0.95
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Fewer than 5% of the subnets are free"
          description: "`leasectl list` shows who holds them."

      - alert: FeltRosterBehind
        expr: max by (job, peer, peer_id) (felt_machine_problem{problem="roster-behind"})
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} has not applied the latest groups and rules"
          description: "Run `leasectl doctor` there."

      - alert: FeltMachineWaiting
        expr: felt_roster_machines_waiting > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "A machine waits for approval"
          description: "`leasectl access` on {{ $labels.instance }} shows it."
