# A web shop that keeps its stock and orders in PostgreSQL and its carts in Redis. It is an ordinary Compose project;
# docs/start/tutorial.md adds HTTPS, autoscaling and backups. In a copy of this directory:
#
#   openssl rand -hex 24 > db_password.txt
#   skein compose up -d
#   curl http://localhost:8080
x-app: &app
  image: shop-web
  environment: { PGHOST: db, PGUSER: postgres, PGDATABASE: shop, REDIS_HOST: carts }
  secrets: [db-password]
  networks: [default, data]
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]

services:
  web:
    <<: *app
    build: ./web
    ports: ["8080:8000"]
    depends_on:
      migrate: { condition: service_completed_successfully }
      carts: { condition: service_started }

  migrate:
    <<: *app
    command: python -m flask migrate
    depends_on:
      db: { condition: service_healthy }

  db:
    image: postgres:16
    environment: { POSTGRES_DB: shop, POSTGRES_PASSWORD_FILE: /run/secrets/db-password }
    secrets: [db-password]
    networks: [data]
    volumes: ["db:/var/lib/postgresql/data"]
    healthcheck:
      # Over TCP, because the image initializes the database with a temporary server on the Unix socket.
      test: [CMD, pg_isready, -h, 127.0.0.1, -U, postgres]
      interval: 5s
      retries: 24

  # Carts are kept only in memory, so Redis can move to any node. It has no password: only containers in the network
  # `data` reach it.
  carts:
    image: redis:7
    restart: unless-stopped
    command: [redis-server, --save, "", --maxmemory, 64mb, --maxmemory-policy, allkeys-lru, --protected-mode, "no"]
    networks: [data]

networks:
  data: { internal: true }
volumes:
  db:
secrets:
  db-password: { file: ./db_password.txt }
