# One service in place of `postgres` and `redis`, for development and CI. See docs/operations/containers.md.
#
#   docker compose up --detach --wait
#   export SHOP_POSTGRESQL=postgresql://app:development@127.0.0.1:5432/app
#   export SHOP_CLUSTER=quorate://default:development@127.0.0.1:6379/shop
services:
  db:
    image: quorate:0.7.0
    pull_policy: never
    environment:
      QUORATE_CONFIG: /opt/quorate/development.toml
      QUORATE_PASSWORD: &password development
      QUORATE_ADMIN_PASSWORD: *password  # this and the next are for `docker compose exec db quorate …`
      QUORATE_AT: 127.0.0.1:6379
      CACHE_DIRECTORY: /tmp
    ports: ["127.0.0.1:5432:5432", "127.0.0.1:6379:6379"]
    healthcheck:
      test: [CMD, quorate, cluster, health, "http://127.0.0.1:7180", --check, postgresql/primary]
      interval: 5s
      start_period: 2m
    volumes: ["db:/var/lib/quorate"]
    stop_grace_period: 1m
    shm_size: 1gb
    read_only: true
    tmpfs: [/tmp]
    cap_drop: [ALL]

volumes: {db: {}}
