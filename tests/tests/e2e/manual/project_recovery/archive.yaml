# A second database for the shop, whose files have the cluster's backup policy
services:
  archive:
    image: skein-postgres:v1
    pull_policy: never
    restart: always
    stop_signal: SIGINT
    environment: { POSTGRES_DB: archive }
    volumes: ["archive:/var/lib/postgresql/data"]
    healthcheck: { test: [CMD, pg_isready, -h, 127.0.0.1], interval: 2s, start_period: 2m }
volumes:
  archive:
