name: shop
x-idle: &idle { image: "skein-databases:v1", command: sleep infinity, restart: unless-stopped }
services:
  postgres:
    image: skein-postgres:v1
    restart: unless-stopped
    volumes: ["postgres:/var/lib/postgresql/data"]
    healthcheck: { test: [CMD, pg_isready, -h, 127.0.0.1], interval: 5s, start_period: 2m }
  mariadb:
    <<: *idle
    command: sh -c 'install -d -o mysql /run/mysqld; exec mariadbd --user=mysql --innodb-log-file-size=8M'
    volumes: ["mariadb:/var/lib/mysql"]
  # Two containers write to one database in a directory of the project.
  sqlite: { <<: *idle, volumes: ["./data:/data"] }
  worker: { <<: *idle, volumes: ["./data:/data"] }
volumes:
  postgres:
  mariadb:
