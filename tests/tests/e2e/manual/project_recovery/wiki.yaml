# One service for each kind of data. In the container, all of it is below /data.
x-idle: &idle
  image: wiki:1
  pull_policy: never
  restart: always
  init: true
  command: /busybox sleep 9999
  deploy: { update_config: { monitor: 0s } }
services:
  db: { <<: *idle, volumes: ['rows:/data/rows', './notes:/data/notes/file'] }
  web: { <<: *idle, volumes: ['./uploads:/data/uploads'] }
  media: { <<: *idle, volumes: ['/srv/media:/data/media'] }
volumes:
  rows:
