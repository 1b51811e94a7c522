# A review stack uses anonymous volumes. They outlast its updates, and skein volume prune deletes those of all
# removed stacks at once. Backups would remain, so it has none.
services:
  web:
    volumes: ["/site/uploads"]
    x-skein: { backup: false }
