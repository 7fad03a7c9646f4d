# Felt on a machine that runs containers but installs no packages. See Documentation/guide/container-image.md.
# Settings are variables: in the file .env beside this one, in the shell, or in a web interface such as Portainer.
# Each service does the job of one of the package's systemd units.
name: felt

x-service: &service
  image: ${FELT_IMAGE:-localhost/felt}
  restart: unless-stopped
  network_mode: host
  read_only: true
  tmpfs: [/run, /tmp]
  cap_drop: [ALL]
  # SELinux would deny the services Docker's socket, and the host's /run/felt.
  security_opt: ["no-new-privileges:true", "label:disable"]
  stop_grace_period: 5s
  logging:
    driver: json-file
    options: {max-size: 5m, max-file: "2"}

# In the short form, Docker would create a folder in place of a missing file.
x-docker-socket: &docker-socket
  type: bind
  source: /var/run/docker.sock
  target: /run/docker.sock
  bind: {create_host_path: false}

x-machine-id: &machine-id
  type: bind
  source: ${FELT_MACHINE_ID:-/etc/machine-id}
  target: /etc/machine-id
  read_only: true
  bind: {create_host_path: false}

services:
  feltd:
    <<: *service
    container_name: felt
    entrypoint: [felt-service, feltd]
    # Without values, so that only the variables that you have set reach feltd.
    environment:
      [FELTD_CONFIG, FELTD_INSTANCE, FELTD_STATE_DIR, FELTD_NETWORK, FELTD_SUBNET_LEN, FELTD_SUBNET_MIN,
       FELTD_SUBNET_MAX, FELTD_IPV6_NETWORK, FELTD_IPV6, FELTD_SUBNET, FELTD_OBSERVER, FELTD_RECLAIM_AFTER,
       FELTD_NET_CONF, FELTD_BACKEND, FELTD_VNI, FELTD_VXLAN_PORT, FELTD_DIRECT_ROUTING, FELTD_WIREGUARD_PORT,
       FELTD_REQUIRE_ENCRYPTION, FELTD_NO_PLAIN_ROUTES, FELTD_NO_RELAY, FELTD_METERED,
       FELTD_CLIENT_PORT, FELTD_DEVICE, FELTD_MTU, FELTD_GBP, FELTD_LEARNING, FELTD_NO_UDP_CHECKSUM, FELTD_BLACKHOLE,
       FELTD_IP_FORWARD, FELTD_JOIN, FELTD_JOIN_TIMEOUT, FELTD_NAME, FELTD_IFACE, FELTD_IFACE_REGEX,
       FELTD_IFACE_CAN_REACH, FELTD_PUBLIC_IP, FELTD_BIND, FELTD_DISCOVER, FELTD_NO_DISCOVER, FELTD_KEY_FILE,
       FELTD_INSECURE, FELTD_RUN_DIR, FELTD_SUBNET_FILE, FELTD_IP_MASQ, FELTD_NO_RUNTIME_RULES, FELTD_ALLOW_FROM,
       FELTD_NO_TUNNEL_FILTER, FELTD_TRACK_TUNNEL, FELTD_FORWARD_CONTAINERS, FELTD_NO_NAMES, FELTD_DNS_PORT,
       FELTD_CNI_CONF, FELTD_HOOKS, FELTD_CONTROL_GROUP, FELTD_LOG_LEVEL, FELTD_LOG_FORMAT]
    # iptables needs a raw socket.
    cap_add: [NET_ADMIN, NET_RAW]
    # feltd looks up the ports on which containers listen, to test whether a firewall cuts them off.
    pid: host
    # With the group root, feltd could open other containers' files through /proc, and Docker's socket among them.
    user: root:felt
    volumes:
      - state:/var/lib/felt
      - token:/etc/felt
      - /run/felt:/run/felt
      - /run/flannel:/run/flannel
      # The container's own /proc/sys is read-only.
      - /proc/sys/net:/host/proc/sys/net
      # With iptables-legacy, feltd and Docker must take the same lock.
      - ${FELT_XTABLES_LOCK:-/dev/null}:/run/xtables.lock
      # Tells this machine from a copy of its disk.
      - *machine-id
    healthcheck:
      test: [CMD, felt-health]
      # One check takes almost as much processor time as a minute of feltd.
      interval: 60s
      retries: 2
      start_period: 30s

  # Answers queries for Felt's names, also while feltd is down.
  dns:
    <<: *service
    entrypoint: [felt-service, dns]
    # dnsmasq becomes the user nobody.
    cap_add: [SETUID, SETGID]
    volumes:
      - /run/felt:/run/felt:ro

  # Publishes the names of Docker's containers.
  names:
    <<: *service
    entrypoint: [felt-service, names]
    # A container loses its name when its process ends, even if Docker does not answer.
    pid: host
    volumes:
      - /run/felt:/run/felt
      - *docker-socket

  # Creates the Docker network `felt`, again if it is removed, and moves it when the subnet changes. Also installs
  # the Docker plugin felt-guard, which loads Felt's rules at a boot before Docker starts any container.
  network:
    <<: *service
    entrypoint: [felt-service, network]
    # Removes a bridge that Docker has left behind.
    cap_add: [NET_ADMIN]
    volumes:
      - state:/var/lib/felt
      - /run/felt:/run/felt:ro
      - /run/flannel:/run/flannel:ro
      # Shows whether Docker has created a folder in place of the lock.
      - ${FELT_XTABLES_LOCK:-/dev/null}:/run/xtables.lock:ro
      - *docker-socket

  # The status page and the metrics. COMPOSE_PROFILES=web turns them on.
  web:
    <<: *service
    profiles: [web]
    entrypoint: [felt-web]
    user: nobody:felt
    environment:
      FELT_WEB_LISTEN: ${FELT_WEB_LISTEN:-127.0.0.1:8474}
    volumes:
      - /run/felt:/run/felt:ro

  # Sends a message when a fault begins or ends. COMPOSE_PROFILES=alert turns it on.
  alert:
    <<: *service
    profiles: [alert]
    entrypoint: [felt-service, alert]
    user: nobody:felt
    environment:
      FELT_ALERT_RUN: ${FELT_ALERT_RUN:-}
      FELT_ALERT_HEARTBEAT: ${FELT_ALERT_HEARTBEAT:-}
      FELT_ALERT_OPTIONS: ${FELT_ALERT_OPTIONS:-}
    volumes:
      - /run/felt:/run/felt:ro
      - alerts:/var/lib/leasectl-alert

  # For `docker compose run --rm leasectl doctor --root /host`, and for commands that need feltd stopped.
  leasectl: &tool
    <<: *service
    profiles: [tools]
    entrypoint: [leasectl]
    restart: "no"
    # doctor enters the containers' networks, and reads their resolv.conf.
    cap_add: [NET_ADMIN, NET_RAW, SYS_ADMIN, SYS_PTRACE, DAC_READ_SEARCH]
    security_opt: ["no-new-privileges:true", "label:disable", "apparmor:unconfined"]
    pid: host
    # The output may contain a token.
    logging: {driver: none}
    volumes:
      - state:/var/lib/felt
      - /run/felt:/run/felt
      - /run/flannel:/run/flannel
      - *docker-socket
      - /:/host:ro
      - /proc/sys/net:/host/proc/sys/net
      - ${FELT_XTABLES_LOCK:-/dev/null}:/run/xtables.lock
      - *machine-id

  # Tests the kernel before an installation, and uninstalls.
  host:
    <<: *tool
    entrypoint: [felt-host]

volumes:
  # The machine's identity, its keys and its subnet. `docker compose down --volumes` destroys them.
  state:
    name: felt
  token:
  alerts:
