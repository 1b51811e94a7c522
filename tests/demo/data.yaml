# A service without backup settings, whose volume records the node on which it first ran.
services:
  db:
    image: skein-sample:v1
    command: [keep, /data/note, NODE]
    environment: { NODE: '{{.Node.Hostname}}' }
    stop_grace_period: 1s
    volumes: ['notes:/data']
volumes:
  notes:
