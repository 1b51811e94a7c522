x-app: &app
  build:
    dockerfile_inline: |
      FROM skein-django:v1
      WORKDIR /app
      COPY shop shop
      ENV DJANGO_SETTINGS_MODULE=shop.settings PYTHONPATH=/app
      USER www-data
      ENTRYPOINT ["sh", "shop/entrypoint.sh"]
  restart: unless-stopped
  stop_grace_period: 1m
  depends_on:
    db: { condition: service_healthy }
    redis: { condition: service_started }

services:
  db:
    image: skein-django:v1
    restart: unless-stopped
    user: postgres
    command:
      - sh
      - -c
      - |
        [ -d $$PGDATA ] || initdb --no-sync --encoding UTF8
        echo "host all all all trust" >$$PGDATA/pg_hba.conf
        exec postgres -h '*' -k /tmp
    environment: &postgres
      PATH: /usr/lib/postgresql/15/bin:/usr/bin
      PGDATA: /var/lib/postgresql/data
    stop_signal: SIGINT
    healthcheck: { test: pg_isready -h db, interval: 5s, start_period: 2m }
    volumes: ["db:/var/lib/postgresql"]
  redis:
    image: skein-django:v1
    restart: unless-stopped
    command: redis-server --protected-mode no
  web:
    <<: *app
    ports: ["8000:8000"]
    command: serve
    deploy: { replicas: 2 }
  worker:
    <<: *app
    command: work
  seed:
    profiles: [setup]
    image: skein-django:v1
    environment: *postgres
    command: psql -h db -U postgres -c "INSERT INTO runs VALUES ('seed', 'catalog', 1)"
    depends_on:
      db: { condition: service_healthy }

volumes:
  db:
