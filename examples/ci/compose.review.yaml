# Only an operator can delete a named volume, so a review stack uses anonymous ones. They outlast its updates, and
# expire 7 days after it is removed. Backups would remain, so it has none.
services:
  web:
    volumes: ["/site/uploads"]
    x-skein: { backup: false }
