services:
  db:
    image: skein-postgres:v1
    pull_policy: never
    restart: always
    stop_signal: SIGINT
    environment: { POSTGRES_DB: shop }
    volumes:
      - data:/var/lib/postgresql/data
      - ./banner.txt:/etc/banner.txt:ro
    healthcheck: { test: [CMD, pg_isready, -h, 127.0.0.1], interval: 2s, start_period: 2m }
    x-skein:
      backup:
        schedule: 'off'
        dump: pg_dump -U postgres --clean --if-exists shop
        # The pause gives the worker time to find the empty database.
        load: psql -U postgres -1 -v ON_ERROR_STOP=1 -c 'SELECT pg_sleep(5)' -f - shop
  web:
    build: app
    restart: always
    init: true
    command: busybox httpd -f -p 8080 -h /www
    ports: ["8080:8080"]
    depends_on: { db: { condition: service_healthy } }
    volumes:
      - ./uploads:/uploads
      - ./banner.txt:/etc/banner.txt:ro
    x-skein: { backup: { schedule: 'off' } }
  # Declares neither a dependency nor a volume, so nothing delays its start.
  worker:
    build: app
    restart: always
    init: true
    command: sh /worker.sh
volumes:
  data:
