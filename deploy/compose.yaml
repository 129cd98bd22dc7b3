# Three nodes with TLS and passwords on one machine, for development. See docs/operations/deployment.md.
name: quorate

x-container: &container
  image: quorate:0.7.0
  pull_policy: never
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *container
  restart: unless-stopped
  stop_grace_period: 10m  # a large PostgreSQL writes its pages first
  ulimits: {nofile: 16384}
  healthcheck: {test: [CMD, quorate, cluster, health]}
  depends_on:
    init: {condition: service_completed_successfully}

services:
  init:
    <<: *container
    entrypoint: [sh, -c, "test -e /etc/quorate/env || quorate init /etc/quorate --hosts node-1,node-2,node-3 --backups none"]
    healthcheck: {disable: true}
    volumes: ["config:/etc/quorate"]
  node-1:
    <<: *node
    environment: {QUORATE_CONFIG: /etc/quorate/node-1.toml}
    ports: ["127.0.0.1:6380:6380", "127.0.0.1:7180:7180"]
    volumes: ["config:/etc/quorate:ro", "data-1:/var/lib/quorate", "notes:/var/cache/quorate"]
  node-2:
    <<: *node
    environment: {QUORATE_CONFIG: /etc/quorate/node-2.toml}
    ports: ["127.0.0.1:6381:6380", "127.0.0.1:7181:7180"]
    volumes: ["config:/etc/quorate:ro", "data-2:/var/lib/quorate", "notes:/var/cache/quorate"]
  node-3:
    <<: *node
    environment: {QUORATE_CONFIG: /etc/quorate/node-3.toml}
    ports: ["127.0.0.1:6382:6380", "127.0.0.1:7182:7180"]
    volumes: ["config:/etc/quorate:ro", "data-3:/var/lib/quorate", "notes:/var/cache/quorate"]
  cli:
    <<: *container
    profiles: [cli]
    entrypoint: [sh, -c, '. /etc/quorate/env && exec quorate "$$@"', quorate]
    command: [status]
    healthcheck: {disable: true}
    volumes: ["config:/etc/quorate:ro"]

volumes: {config: {}, notes: {}, data-1: {}, data-2: {}, data-3: {}}
