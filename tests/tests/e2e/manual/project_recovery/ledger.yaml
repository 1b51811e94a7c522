name: ledger
services:
  db:
    image: skein-postgres:v1
    pull_policy: never
    restart: always
    stop_signal: SIGINT
    environment: { POSTGRES_DB: ledger }
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck: { test: [CMD, pg_isready, -h, 127.0.0.1], interval: 2s, start_period: 2m }
    deploy: { mode: global }
    x-skein:
      backup:
        schedule: 'off'
        dump: pg_dump -U postgres --clean --if-exists ledger
        load: psql -U postgres -1 -v ON_ERROR_STOP=1 -f - ledger
volumes:
  data:
