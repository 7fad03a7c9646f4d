# For `promtool test rules`. In each test the first series has a fault that passes, and then one that lasts. The other
# series must raise no alert.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: 'felt_up{job="felt",instance="hq"}'
        values: 0x4 1 0x5
    alert_rule_test:
      - {alertname: FeltDaemonDown, eval_time: 4m}
      - {alertname: FeltDaemonDown, eval_time: 6m}
      - alertname: FeltDaemonDown
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: critical, job: felt, instance: hq}
            exp_annotations:
              summary: "feltd on hq does not answer"
              description: "Run `systemctl status feltd` there."

  - interval: 1m
    input_series:
      - series: 'up{job="felt",instance="hq"}'
        values: 0x14 1 0x15
      - series: 'felt_up{job="felt",instance="hq"}'
        values: 1 stale
      - series: 'up{job="other",instance="hq"}'
        values: 0x99
    alert_rule_test:
      - {alertname: FeltMetricsMissing, eval_time: 14m}
      - {alertname: FeltMetricsMissing, eval_time: 16m}
      - alertname: FeltMetricsMissing
        eval_time: 31m
        exp_alerts:
          - exp_labels: {severity: warning, job: felt, instance: hq}
            exp_annotations:
              summary: "felt-web on hq cannot be scraped"
              description: "If the machine is running, run `systemctl status felt-web` there."

  - interval: 1m
    input_series:
      - series: 'felt_ready{job="felt",instance="hq"}'
        values: 0x4 1 0x5
    alert_rule_test:
      - {alertname: FeltNotReady, eval_time: 4m}
      - {alertname: FeltNotReady, eval_time: 6m}
      - alertname: FeltNotReady
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: critical, job: felt, instance: hq}
            exp_annotations:
              summary: "feltd on hq is not ready"
              description: "`leasectl status` there says why."

  - interval: 1m
    input_series:
      - series: 'felt_problem{job="felt",instance="hq",problem="rules-unenforced"}'
        values: 1x1 stale 1x2
    alert_rule_test:
      - {alertname: FeltRulesUnenforced, eval_time: 1m}
      - {alertname: FeltRulesUnenforced, eval_time: 3m}
      - alertname: FeltRulesUnenforced
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, job: felt, instance: hq, problem: rules-unenforced}
            exp_annotations:
              summary: "hq cannot enforce the allow rules"
              description: "Run `leasectl doctor` there."

  - interval: 1m
    input_series:
      - series: 'felt_dataplane_in_sync{job="felt",instance="hq"}'
        values: 0x4 1 0x5
    alert_rule_test:
      - {alertname: FeltRoutesWrong, eval_time: 4m}
      - {alertname: FeltRoutesWrong, eval_time: 6m}
      - alertname: FeltRoutesWrong
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: critical, job: felt, instance: hq}
            exp_annotations:
              summary: "The routes or the firewall of hq are not as planned"
              description: "Run `leasectl doctor` there."

  - interval: 1m
    input_series:
      - series: 'felt_store_healthy{job="felt",instance="hq"}'
        values: 0x4 1 0x5
    alert_rule_test:
      - {alertname: FeltStoreFailing, eval_time: 4m}
      - {alertname: FeltStoreFailing, eval_time: 6m}
      - alertname: FeltStoreFailing
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: felt, instance: hq}
            exp_annotations:
              summary: "feltd on hq cannot write its store"
              description: "Check whether the disk is full or failing."

  - interval: 1m
    input_series:
      - series: 'felt_problem{job="felt",instance="hq",problem="trusts-removed"}'
        values: 1x9 stale 1x10
      - series: 'felt_problem{job="felt",instance="hq",problem="no-path"}'
        values: 1x99
    alert_rule_test:
      - {alertname: FeltOtherProblem, eval_time: 9m}
      - {alertname: FeltOtherProblem, eval_time: 11m}
      - alertname: FeltOtherProblem
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: warning, job: felt, instance: hq, problem: trusts-removed}
            exp_annotations:
              summary: "hq has the problem trusts-removed"
              description: "`leasectl status` there explains it."

  - interval: 1m
    input_series:
      - series: 'felt_machine_info{job="felt",instance="hq",peer="shop2",peer_id="b",path="none",liveness="alive"}'
        values: 1x4 stale 1x5
      - series: 'felt_machine_info{job="felt",instance="hq",peer="shop3",peer_id="c",path="none",liveness="unreachable"}'
        values: 1x99
    alert_rule_test:
      - {alertname: FeltNoPath, eval_time: 4m}
      - {alertname: FeltNoPath, eval_time: 6m}
      - alertname: FeltNoPath
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: critical, job: felt, instance: hq, peer: shop2}
            exp_annotations:
              summary: "hq has no path to the containers of shop2"
              description: "`leasectl status --all` names the cause and the fix."

  - interval: 1m
    input_series:
      - series: 'felt_machine_info{job="felt",instance="hq",peer="shop2",peer_id="b",health="down"}'
        values: 1x14 stale 1x15
      - series: 'felt_machine_info{job="felt",instance="shop2",peer="shop3",peer_id="c",health="down"}'
        values: 1x99
      - series: 'felt_machine_info{job="felt",instance="hq",peer="shop3",peer_id="c",health="working"}'
        values: 1x99
      - series: 'felt_machine_info{job="felt",instance="shop3",peer="shop3",peer_id="c",health="working"}'
        values: 1x99
    alert_rule_test:
      - {alertname: FeltMachineDown, eval_time: 14m}
      - {alertname: FeltMachineDown, eval_time: 16m}
      - alertname: FeltMachineDown
        eval_time: 31m
        exp_alerts:
          - exp_labels: {severity: warning, job: felt, peer: shop2, peer_id: b}
            exp_annotations:
              summary: "shop2 is off or cut off"
              description: "Check its power and its uplink."

  - interval: 1m
    input_series:
      - series: 'felt_machine_info{job="felt",instance="hq",peer="shop2",peer_id="b",liveness="left",subnet="10.244.2.0/24"}'
        values: 1x59 stale 1x60
      - series: 'felt_machine_info{job="felt",instance="hq",peer="shop3",peer_id="c",liveness="left"}'
        values: 1x199
    alert_rule_test:
      - {alertname: FeltMachineStopped, eval_time: 59m}
      - {alertname: FeltMachineStopped, eval_time: 61m}
      - alertname: FeltMachineStopped
        eval_time: 121m
        exp_alerts:
          - exp_labels: {severity: warning, job: felt, peer: shop2, peer_id: b}
            exp_annotations:
              summary: "shop2 was shut down, or its feltd was stopped"
              description: "Start it again."

  - interval: 1m
    input_series:
      - series: 'felt_lease_conflicts{job="felt",instance="hq"}'
        values: 2x4 0 2x5
    alert_rule_test:
      - {alertname: FeltSubnetConflict, eval_time: 4m}
      - {alertname: FeltSubnetConflict, eval_time: 6m}
      - alertname: FeltSubnetConflict
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: critical, job: felt}
            exp_annotations:
              summary: "Two machines claim the same subnet"
              description: "`leasectl status --all` names them."

  - interval: 1m
    input_series:
      - series: 'felt_pool_subnets_used{job="felt",instance="hq"}'
        values: 250x14 200 250x15
      - series: 'felt_pool_subnets{job="felt",instance="hq"}'
        values: 255x99
    alert_rule_test:
      - {alertname: FeltNetworkNearlyFull, eval_time: 14m}
      - {alertname: FeltNetworkNearlyFull, eval_time: 16m}
      - alertname: FeltNetworkNearlyFull
        eval_time: 31m
        exp_alerts:
          - exp_labels: {severity: warning, job: felt}
            exp_annotations:
              summary: "Fewer than 5% of the subnets are free"
              description: "`leasectl list` shows who holds them."

  - interval: 1m
    input_series:
      - series: 'felt_machine_problem{job="felt",instance="hq",peer="shop2",peer_id="b",problem="roster-behind"}'
        values: 1x14 stale 1x15
    alert_rule_test:
      - {alertname: FeltRosterBehind, eval_time: 14m}
      - {alertname: FeltRosterBehind, eval_time: 16m}
      - alertname: FeltRosterBehind
        eval_time: 31m
        exp_alerts:
          - exp_labels: {severity: warning, job: felt, peer: shop2, peer_id: b}
            exp_annotations:
              summary: "shop2 has not applied the latest groups and rules"
              description: "Run `leasectl doctor` there."

  - interval: 1m
    input_series:
      - series: 'felt_roster_machines_waiting{job="felt",instance="hq"}'
        values: 1x14 0 1x15
    alert_rule_test:
      - {alertname: FeltMachineWaiting, eval_time: 14m}
      - {alertname: FeltMachineWaiting, eval_time: 16m}
      - alertname: FeltMachineWaiting
        eval_time: 31m
        exp_alerts:
          - exp_labels: {severity: info, job: felt, instance: hq}
            exp_annotations:
              summary: "A machine waits for approval"
              description: "`leasectl access` on hq shows it."
