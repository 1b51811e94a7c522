services:
  db:
    image: forge:1
    pull_policy: never
    restart: always
    command: [bash, /usr/bin/entrypoint, postgres]
    stop_signal: SIGINT
    environment: [PASSWORD]
    volumes: ["./postgres:/var/lib/postgresql/data"]
    healthcheck: { test: pg_isready -h 127.0.0.1, interval: 2s, start_period: 3m }
  server:
    image: forge:1
    pull_policy: never
    restart: always
    command: [bash, /usr/bin/entrypoint, gitea]
    environment: [PASSWORD, GITEA_WORK_DIR=/data, GITEA_CUSTOM=/data, HOME=/data, USER=www-data]
    volumes: ["./gitea:/data"]
    depends_on: { db: { condition: service_healthy } }
    healthcheck: { test: curl -fs http://127.0.0.1:3000/api/healthz, interval: 2s, start_period: 3m }
  proxy:
    image: skein-gitea:v1
    pull_policy: never
    restart: always
    command: [nginx, -g, daemon off;]
    ports: ["8080:8080"]
    volumes: ["./nginx:/etc/nginx/conf.d:ro"]
    depends_on: [server]
