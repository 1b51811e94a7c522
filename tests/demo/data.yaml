# A service with a volume, and no backup settings.
services:
  db:
    image: skein-sample:v1
    stop_grace_period: 1s
    volumes: ['notes:/data']
volumes:
  notes:
